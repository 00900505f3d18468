//! Tests of the limits on API tokens and sessions, and that the names of documents do not leak to
//! users who cannot read them.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::tests::agent::Agent;
use crate::tests::{DEADLINE, Reply, build_http_request, wait_until};

const PASSWORD: &str = "violet tram under cheese";
const NEW_PASSWORD: &str = "quiet harbour with 3 boats";
const FORM: &str = "content-type: application/x-www-form-urlencoded";

/// The name of the documents that the restricted user cannot read. It must not appear in any
/// response to that user.
const HIDDEN: &str = "payroll";

/// Adds the user `ada` with a password and a role on `/`.
async fn add_test_user(agent: &Agent, role: &str) {
    agent.run_cli_with_input("user add ada --password-stdin", PASSWORD, Default::default()).await;
    agent.run_cli_ok(&format!("grant add --to user:ada --role {role} --path /")).await;
}

async fn sign_in_test_user(agent: &Agent, password: &str) -> String {
    let form = format!("name=ada&password={}", password.replace(' ', "+"));
    agent.sign_in(&form).await.unwrap()
}

async fn http_status_with_auth(agent: &Agent, auth_header: &str) -> u16 {
    agent.request_with_auth("GET /api/v1/status", auth_header, "").await.status
}

#[tokio::test]
async fn read_scope_reveals_no_secrets_and_secrets_scope_does() {
    let agent = Agent::start_with_cluster().await;
    add_test_user(&agent, "Administrator").await;
    agent.run_cli_ok("ca init").await;
    let reveal = async |auth_header: &str| {
        agent.request_with_auth("GET /api/v1/settings/ca?reveal=true", auth_header, "").await
    };

    let token = agent.run_cli_ok("token create default --user ada").await.out;
    let refused = reveal(&format!("authorization: Bearer {}", token.trim())).await;
    assert_eq!(refused.status, 403, "{refused:?}");
    assert!(refused.body.contains("--scope secrets"), "{refused:?}");

    let auth_header = agent.create_bearer_header("reveal", "ada", "secrets").await;
    assert!(reveal(&auth_header).await.body.contains("PRIVATE KEY"));
    let write = agent
        .request_with_auth("PATCH /api/v1/settings/a", &auth_header, r#"{"set":{"x":1}}"#)
        .await;
    assert_eq!((write.status, http_status_with_auth(&agent, &auth_header).await), (403, 403));
}

#[tokio::test]
async fn password_change_lists_the_tokens_and_revokes_them_on_request() {
    let agent = Agent::start_with_cluster().await;
    add_test_user(&agent, "Auditor").await;
    agent.run_cli_ok("user add bob").await;
    let own = agent.create_bearer_header("ci", "ada", "read").await;
    let other = agent.create_bearer_header("b", "bob", "all").await;
    let passwd = async |flags: &str| {
        let command_line = format!("user passwd ada --password-stdin {flags}");
        agent.run_cli_with_input(&command_line, NEW_PASSWORD, Default::default()).await
    };

    let kept = passwd("").await;
    assert!(kept.err.contains("ci") && kept.err.contains("--revoke-tokens"), "{kept:?}");
    assert_eq!(http_status_with_auth(&agent, &own).await, 200);

    let revoked = passwd("--revoke-tokens --json").await.json();
    assert_eq!(
        (&revoked["name"], &revoked["revoked_tokens"][0]["name"]),
        (&json!("ada"), &json!("ci"))
    );
    assert_eq!(http_status_with_auth(&agent, &own).await, 401);
    assert_ne!(http_status_with_auth(&agent, &other).await, 401);
}

#[tokio::test]
async fn password_change_on_a_terminal_revokes_the_tokens_by_default() {
    let agent = Agent::start_with_cluster().await;
    add_test_user(&agent, "Auditor").await;
    let token = agent.create_bearer_header("ci", "ada", "read").await;
    for (answer, status) in [("y", 200), ("", 401)] {
        let input = format!("{NEW_PASSWORD}\n{answer}\n");
        let command = "user passwd ada --password-stdin";
        agent.run_cli_with_input(command, &input, crate::tests::commands::TERMINAL).await;
        assert_eq!(http_status_with_auth(&agent, &token).await, status);
    }
}

#[tokio::test]
async fn password_forms_offer_to_revoke_the_tokens() {
    let agent = Agent::start_with_cluster().await;
    add_test_user(&agent, "Auditor").await;
    let token = agent.create_bearer_header("ci", "ada", "read").await;
    let ada = sign_in_test_user(&agent, PASSWORD).await;
    let offer = "name=\"revoke_tokens\" value=\"true\" checked";
    assert!(agent.request_https("GET /account", &[&ada], "").await.body.contains(offer));
    let form = |current: &str| {
        format!("current={current}&password={NEW_PASSWORD}&revoke_tokens=true").replace(' ', "+")
    };

    agent.request_https("POST /account", &[&ada, FORM], &form("wrong")).await;
    assert_eq!(
        http_status_with_auth(&agent, &token).await,
        200,
        "a refused change revokes nothing"
    );
    agent.request_https("POST /account", &[&ada, FORM], &form(PASSWORD)).await;
    assert_eq!(http_status_with_auth(&agent, &token).await, 401);

    let token = agent.create_bearer_header("ci2", "ada", "read").await;
    let root = agent.sign_in_as_root().await;
    assert!(agent.request_https("GET /users/ada", &[&root], "").await.body.contains(offer));
    let id =
        agent.run_cli_ok("user show ada --json").await.json()["id"].as_str().unwrap().to_owned();
    let form = format!("from=user:{id}&{}", form(""));
    let reset = agent.request_https("POST /permissions/password", &[&root, FORM], &form).await;
    assert_eq!(
        (reset.status, http_status_with_auth(&agent, &token).await),
        (303, 401),
        "{reset:?}"
    );
}

#[tokio::test]
async fn ended_session_stays_ended_after_user_is_reenabled() {
    let agent = Agent::start_with_cluster().await;
    add_test_user(&agent, "Auditor").await;
    let session = sign_in_test_user(&agent, PASSWORD).await;
    agent.run_cli_ok("user enable ada").await;
    agent.run_cli_ok("user set ada --expires 30d").await;
    assert_eq!(http_status_with_auth(&agent, &session).await, 200, "it was never interrupted");

    agent.run_cli_ok("user disable ada").await;
    agent.run_cli_ok("user enable ada").await;
    assert_eq!(http_status_with_auth(&agent, &session).await, 401);

    let session = sign_in_test_user(&agent, PASSWORD).await;
    agent.run_cli_ok("user set ada --expires 1s").await;
    let expires = async {
        while http_status_with_auth(&agent, &session).await == 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(DEADLINE, expires).await.unwrap();
    agent.run_cli_ok("user set ada --expires 0").await;
    assert_eq!(http_status_with_auth(&agent, &session).await, 401);
}

#[tokio::test]
async fn forwarded_stream_stops_when_its_session_ends() {
    let (first, second) = Agent::start_pair().await;
    add_test_user(&first, "Auditor").await;
    second.wait_for_access_sync(&first).await;
    // End the session on the forwarding node, then on the target node.
    for (ender, path) in [(&first, "after-a"), (&second, "after-b")] {
        let session = sign_in_test_user(&first, PASSWORD).await;
        let mut stream = first.connect_https().await;
        let watch = build_http_request("GET /api/v1/nodes/pve-2/watch", &[&session], "");
        stream.write_all(&watch).await.unwrap();
        second.wait_for_watchers(1).await;

        ender.run_cli_ok("user sign-out ada").await;
        second.run_cli_ok(&format!("settings set {path} x=1")).await;

        let mut received = Vec::new();
        let _ = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut received)).await.unwrap();
        let received = String::from_utf8_lossy(&received);
        assert!(received.starts_with("HTTP/1.1 200") && !received.contains(path), "{received}");
        second.wait_for_watchers(0).await;
        second.wait_for_access_sync(&first).await;
    }
}

/// Starts two nodes. Returns them with the `Authorization` header of an operator who is denied
/// access to the documents named [`HIDDEN`].
async fn start_pair_with_hidden_documents() -> (Agent, Agent, String) {
    let (first, second) = Agent::start_pair().await;
    add_test_user(&first, "Operator").await;
    first.run_cli_ok("role add Secretive settings.audit settings.modify cert.audit").await;
    for path in
        ["settings/app/", "settings/templates/", "settings/notify/", "settings/certs/", "certs/"]
    {
        let forbid = format!("--to user:ada --role Secretive --path /{path}{HIDDEN} --deny");
        first.run_cli_ok(&format!("grant add {forbid}")).await;
    }
    let auth_header = first.create_bearer_header("limited", "ada", "all").await;
    second.wait_for_access_sync(&first).await;
    (first, second, auth_header)
}

async fn api_request(agent: &Agent, auth_header: &str, line: &str, body: Value) -> Reply {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    agent.request_with_auth(&line.replacen(' ', " /api/v1/", 1), auth_header, &body).await
}

#[tokio::test]
async fn refusals_and_dry_runs_name_no_hidden_document() {
    let (agent, _second, auth_header) = start_pair_with_hidden_documents().await;
    agent.run_cli_ok("settings set notify/ops type=sendmail mailto=a@example.org").await;
    let at = agent.run_cli_ok("settings history notify/ops --json").await.json()[0]["at"].clone();
    let written = agent.node.now().wall_ms;
    wait_until("the clock has moved on", || agent.node.now().wall_ms > written + 1).await;
    agent.run_cli_ok(&format!("settings set notify/{HIDDEN} type=matcher target=ops")).await;
    agent.run_cli_ok(&format!("settings set app/{HIDDEN} salary=4711")).await;
    let web = json!({"documents": [{"path": "app/web", "fields": {"x": 1}}]});
    let bulk = [
        ("POST revert", json!({"at": at, "dry_run": true})),
        ("POST deeds/pve-1", json!({"since": at, "dry_run": true})),
        ("POST apply?prune=app&dry_run=true", web.clone()),
        ("POST apply?prune=app", web),
        ("DELETE settings/notify/ops?force=true", Value::Null),
    ];
    for (line, body) in bulk.clone() {
        let reply = api_request(&agent, &auth_header, line, body).await;
        assert!(reply.status == 403 && !reply.body.contains(HIDDEN), "{line}: {reply:?}");
    }

    // A user who has write permission but no read permission must not see document names or values
    // in the responses.
    agent.run_cli_ok("role add Writer settings.modify").await;
    agent.run_cli_ok("user add bob").await;
    agent.run_cli_ok("grant add --to user:bob --role Writer --path /").await;
    let writer = agent.create_bearer_header("writer", "bob", "all").await;
    let guess = json!({"documents": [{"path": format!("app/{HIDDEN}"), "fields": {"salary": 1}}]});
    let reply = api_request(&agent, &writer, "POST apply?dry_run=true", guess).await;
    assert!(reply.status == 200 && !reply.body.contains("4711"), "{reply:?}");
    for (line, body) in bulk {
        let reply = api_request(&agent, &writer, line, body).await;
        assert!(reply.status == 200 && !reply.body.contains(HIDDEN), "{line}: {reply:?}");
    }
}

#[tokio::test]
async fn events_and_notices_name_no_hidden_document() {
    let (first, second, auth_header) = start_pair_with_hidden_documents().await;
    for command_line in [
        format!("settings set app/{HIDDEN} key=x --secret"),
        format!("settings get app/{HIDDEN} --reveal"),
        "ca init".to_owned(),
        format!("cert add {HIDDEN} db.internal --ca internal"),
        format!("settings set notify/{HIDDEN} type=sendmail mailto=a@example.org"),
        format!("settings set notify/route type=matcher target={HIDDEN}"),
        // The hook and templates below fail to apply, because no privileged helper is running. That
        // raises notices that name them.
        "settings set hooks/all run=none paths=app wait=0".to_owned(),
        format!("settings set templates/{HIDDEN} text=x file=/no/such/file wait=0"),
        "settings set templates/web text=y file=/no/such/file wait=0".to_owned(),
        "settings set app/web x=1".to_owned(),
    ] {
        first.run_cli_ok(&command_line).await;
    }
    let all_fail = async {
        loop {
            let statuses = [first.run_cli_ok("status").await, second.run_cli_ok("status").await];
            let count = |section: &str| {
                let name = format!("{section}/{HIDDEN}");
                statuses
                    .iter()
                    .filter(|output| output.out.contains(&name) || output.err.contains(&name))
                    .count()
            };
            // Expect the template to fail on both nodes, but the notification on as few as one,
            // because only one node at a time tries to send it.
            if count("templates") == 2 && count("notify") >= 1 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, all_fail).await.expect("root sees the names");

    let mut leaks = Vec::new();
    for path in ["status", "members", "lag", "events?follow=false", "effects/templates/web"] {
        for line in [format!("GET {path}"), format!("GET nodes/pve-2/{path}")] {
            let reply = api_request(&first, &auth_header, &line, Value::Null).await;
            assert_eq!(reply.status, 200, "{line}: {reply:?}");
            // Ignore access-control events. They contain the paths of the deny rules, which
            // operators are allowed to list anyway.
            let lines = reply.body.lines().filter(|line| !line.contains("\"kind\":\"access\""));
            leaks.extend(
                lines.filter(|leak| leak.contains(HIDDEN)).map(|leak| format!("{line}: {leak}")),
            );
        }
    }
    let session = sign_in_test_user(&first, PASSWORD).await;
    for page in ["/", "/nodes", "/nodes/pve-2", "/apply-status/templates/web"] {
        let reply = first.request_https(&format!("GET {page}"), &[&session], "").await;
        assert_eq!(reply.status, 200, "{page}");
        let named = ["templates", "notify", "app"].map(|section| format!("{section}/{HIDDEN} "));
        leaks.extend(named.into_iter().filter(|name| reply.body.contains(name)));
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
    let status = api_request(&first, &auth_header, "GET status", Value::Null).await.body;
    assert!(status.contains("\"consumers\""), "the notice itself stays: {status}");
}

#[tokio::test]
async fn other_local_users_see_only_the_state_of_the_nodes_by_default() {
    for command in ["create lab", "create lab --private"] {
        let agent = Agent::start().await;
        agent.run_cli_ok(command).await;
        let grants = agent.run_cli_ok("grant list --json").await.json();
        let of_others =
            grants.as_array().unwrap().iter().filter(|grant| grant["to"] == "local:others");
        let of_others: Vec<_> = of_others.map(|grant| (&grant["role"], &grant["path"])).collect();
        assert_eq!(of_others, [(&json!("StatusViewer"), &json!("/nodes"))]);

        agent.run_cli_ok("grant remove default:others").await;
        assert!(!agent.run_cli_ok("grant list").await.out.contains("local:others"));
    }
}
