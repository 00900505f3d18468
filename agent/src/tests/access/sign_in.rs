//! Tests of signing in by link, password and token, across nodes, and of what ends a session.

use std::collections::BTreeMap;

use peerage_api::Exit;
use peerage_cli::Terminal;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::tests::agent::Agent;
use crate::tests::{DEADLINE, build_http_request};

const PASSWORD: &str = "violet tram under cheese";

#[tokio::test]
async fn sign_in_link_works_only_once() {
    let agent = Agent::start().await;
    let output = agent.run_cli_ok("ui").await;
    let secret =
        output.out.trim().split('#').nth(1).expect("the secret is in no request").to_owned();
    assert!(output.out.starts_with("https://127.0.0.1:"), "{output:?}");
    let page = agent.request_https("GET /sign-in", &[], "").await;
    assert!(page.status == 200 && page.body.contains("name=\"link\""), "{page:?}");
    let form = format!("link={secret}");
    let cookie = agent.sign_in(&form).await.unwrap();
    let home = agent.request_with_auth("GET /account", &cookie, "").await;
    assert!(
        home.body.contains(&format!("You are {}", crate::tests::current_username()))
            && home.body.contains("You have all privileges"),
        "{home:?}"
    );
    let again = agent.sign_in(&form).await.unwrap_err();
    assert!(again.status == 401 && again.body.contains("already used"), "{again:?}");

    // The session survives creating a cluster.
    let created =
        agent.request_with_auth("POST /api/v1/create", &cookie, r#"{"name": "lab"}"#).await;
    assert_eq!(created.status, 200, "{created:?}");
    let set =
        agent.request_with_auth("PATCH /api/v1/settings/a", &cookie, r#"{"set": {"x": 1}}"#).await;
    assert_eq!(set.status, 200, "{set:?}");
    let out = agent.request_with_auth("POST /sign-out", &cookie, "").await;
    assert_eq!(out.status, 303);
    let gone = agent.request_with_auth("GET /api/v1/status", &cookie, "").await;
    assert!(gone.status == 401 && gone.body.contains("this session was ended"), "{gone:?}");
}

#[tokio::test]
async fn password_session_is_valid_on_all_nodes_until_ended() {
    let (first, second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    first.run_cli_ok("grant add --to user:ada --role Auditor --path /").await;
    let right = format!("name=ADA&password={}", PASSWORD.replace(' ', "+"));
    for wrong in ["name=ada&password=wrong", "name=nobody&password=wrong"] {
        let refused = first.sign_in(wrong).await.unwrap_err();
        assert!(refused.status == 401, "{refused:?}");
        assert!(
            refused.body.contains("The user name, the password or the TOTP code is wrong"),
            "{refused:?}"
        );
    }
    let cookie = first.sign_in(&right).await.unwrap();
    second.wait_for_access_sync(&first).await;
    for agent in [&first, &second] {
        let status = agent.request_with_auth("GET /api/v1/status", &cookie, "").await;
        assert_eq!(status.status, 200, "{status:?}");
    }
    let events = first.run_cli_ok("events --json").await.out;
    for expected in ["signed-in", "sign-in-failed", "user:ada has the role Auditor on /"] {
        assert!(events.contains(expected), "{expected}: {events}");
    }
    // Every node records an event for a permission change.
    let added = format!("the user ada was added, by {} on pve-1", crate::tests::current_username());
    assert!(second.run_cli_ok("events").await.out.contains(&added));

    let sessions = first.run_cli_ok("user sessions ada --json").await.json();
    assert_eq!(sessions[0]["name"], "ada");
    first.run_cli_ok("user sign-out ada").await;
    second.wait_for_access_sync(&first).await;
    for agent in [&first, &second] {
        assert_eq!(agent.request_with_auth("GET /api/v1/status", &cookie, "").await.status, 401);
    }
}

#[tokio::test]
async fn sessions_can_be_listed_and_ended_from_any_node() {
    let (first, second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    second.wait_for_access_sync(&first).await;
    let form = format!("name=ada&password={}", PASSWORD.replace(' ', "+"));
    let there = second.sign_in(&form).await.unwrap();
    let here = first.sign_in(&form).await.unwrap();
    let own = first.request_with_auth("GET /api/v1/access/sessions", &here, "").await.json();
    let own = own.as_array().unwrap();
    assert_eq!(own.len(), 2, "{own:?}");
    let other = own.iter().find(|session| session["current"] == false).unwrap();
    assert_eq!(other["node"], "pve-2");

    let line = format!("DELETE /api/v1/access/sessions/{}", other["id"].as_str().unwrap());
    assert_eq!(first.request_with_auth(&line, &here, "").await.status, 200);
    second.wait_for_access_sync(&first).await;
    let gone = second.request_with_auth("GET /api/v1/self", &there, "").await;
    assert!(gone.status == 401 && gone.body.contains("was ended"), "{gone:?}");
    assert_eq!(first.request_with_auth("GET /api/v1/self", &here, "").await.status, 200);

    // A session created with a sign-in link belongs to a local user of one host, so it is not valid
    // on other nodes.
    let secret = second.run_cli_ok("ui").await.out.trim().split('#').nth(1).unwrap().to_owned();
    let root = second.sign_in(&format!("link={secret}")).await.unwrap();
    assert_eq!(second.request_with_auth("GET /api/v1/self", &root, "").await.status, 200);
    let elsewhere = first.request_with_auth("GET /api/v1/self", &root, "").await;
    assert!(elsewhere.status == 401 && elsewhere.body.contains("the host pve-2"), "{elsewhere:?}");
    assert_eq!(first.run_cli_ok("user sessions --json").await.json().as_array().unwrap().len(), 0);
    let sessions = second.run_cli_ok("user sessions --json").await.json();
    let id = sessions[0]["id"].as_str().unwrap();
    second.run_cli_ok(&format!("user sessions --end {id}")).await;
    assert_eq!(second.request_with_auth("GET /api/v1/self", &root, "").await.status, 401);
}

#[tokio::test]
async fn user_manager_cannot_escalate_privileges() {
    let agent = Agent::start_with_cluster().await;
    for command_line in [
        "user add ada",
        "user add help",
        "user add eve",
        "group add admins",
        "user set ada --join admins",
        "grant add --to group:admins --role Administrator --path /",
        "grant add --to user:help --role Administrator --path /access",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let run = "user passwd help --password-stdin";
    agent.run_cli_with_input(run, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let form = format!("name=help&password={}", PASSWORD.replace(' ', "+"));
    let cookie = agent.sign_in(&form).await.unwrap();
    for (line, body, status) in [
        ("PATCH /api/v1/access/users/help", json!({"join": ["admins"]}), 403),
        ("PATCH /api/v1/access/groups/admins", json!({"comment": "x"}), 403),
        ("POST /api/v1/access/roles", json!({"name": "x", "rights": ["dc.audit"]}), 403),
        ("POST /api/v1/access/users", json!({"name": "x", "groups": ["admins"]}), 403),
        ("POST /api/v1/access/tokens", json!({"name": "x", "user": "ada", "scopes": ["all"]}), 403),
        ("POST /api/v1/access/users/ada/password", json!({"password": PASSWORD}), 403),
        ("PATCH /api/v1/access/users/ada", json!({"enabled": false}), 403),
        ("DELETE /api/v1/access/users/ada", json!({}), 403),
        ("POST /api/v1/access/users", json!({"name": "x"}), 200),
        ("PATCH /api/v1/access/users/eve", json!({"enabled": false}), 200),
        ("POST /api/v1/access/users", json!({"name": "Root"}), 409),
    ] {
        let reply = agent.request_with_auth(line, &cookie, &body.to_string()).await;
        assert_eq!(reply.status, status, "{line} {body}: {reply:?}");
    }
}

#[tokio::test]
async fn deny_rule_does_not_prevent_signing_out() {
    let (first, second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    first.run_cli_ok("role add keys access.keys").await;
    first.run_cli_ok("grant add --to user:ada --role keys --path / --deny").await;
    let cookie =
        first.sign_in(&format!("name=ada&password={}", PASSWORD.replace(' ', "+"))).await.unwrap();
    second.wait_for_access_sync(&first).await;
    assert_eq!(second.request_with_auth("GET /api/v1/self", &cookie, "").await.status, 200);
    assert_eq!(first.request_with_auth("POST /sign-out", &cookie, "").await.status, 303);
    second.wait_for_access_sync(&first).await;
    assert_eq!(second.request_with_auth("GET /api/v1/self", &cookie, "").await.status, 401);
}

/// Renames the user while a token request is checking the password, so that the name in the request
/// then matches another user's id. The token must still be created for the original user.
#[tokio::test]
async fn concurrent_rename_does_not_change_the_target_user() {
    let agent = Agent::start_with_cluster().await;
    let ada = agent.run_cli_ok("user add ada --json").await.json();
    agent.run_cli_ok("grant add --to user:ada --role Administrator --path /").await;
    agent.run_cli_ok("user add help").await;
    agent.run_cli_ok("grant add --to user:help --role Administrator --path /access").await;
    let run = "user passwd help --password-stdin";
    agent.run_cli_with_input(run, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let form = format!("name=help&password={}", PASSWORD.replace(' ', "+"));
    let cookie = agent.sign_in(&form).await.unwrap();
    let digits = &ada["id"].as_str().unwrap()[..8];
    let rename = async |from: &str, to: &str| {
        let line = format!("PATCH /api/v1/access/users/{from}");
        agent.request_with_auth(&line, &cookie, &json!({"name": to}).to_string()).await
    };
    assert_eq!(rename("help", digits).await.status, 200);
    let token = json!({"name": "t", "user": digits, "scopes": ["all"], "current": PASSWORD});
    let token = token.to_string();
    let making = agent.request_with_auth("POST /api/v1/access/tokens", &cookie, &token);
    let (made, renamed) = tokio::join!(making, rename(digits, "help"));
    assert_eq!((made.status, renamed.status), (200, 200), "{made:?} {renamed:?}");
    assert_eq!(made.json()["about"]["user"], "help", "{made:?}");
}

#[tokio::test]
async fn revoked_token_is_rejected_on_all_nodes() {
    let (first, second) = Agent::start_pair().await;
    first.run_cli_ok("user add ci").await;
    first.run_cli_ok("grant add --to user:ci --role SettingsEditor --path /").await;
    let bearer = first.create_bearer_header("build", "ci", "SettingsEditor@/settings/build").await;
    second.wait_for_access_sync(&first).await;
    let set = |path: &'static str| second.request_with_auth(path, &bearer, r#"{"set": {"x": 1}}"#);
    assert_eq!(set("PATCH /api/v1/settings/build/7").await.status, 200);
    let other = set("PATCH /api/v1/settings/dns").await;
    assert!(
        other.status == 403 && other.body.contains("outside the scopes of the token build"),
        "{other:?}"
    );
    let history = second.run_cli_ok("settings history build/7 --json").await.json();
    assert_eq!(history[0]["actor"], "ci");
    // The time of a token's last use is recorded, so that administrators can find unused tokens.
    crate::tests::wait_until("the use is recorded", || {
        let access = first.node.membership().unwrap().replica.views().borrow().access.clone();
        access.tokens().any(|token| token.used_ms.is_some())
    })
    .await;

    second.run_cli_ok("token remove build").await;
    first.wait_for_access_sync(&second).await;
    for agent in [&first, &second] {
        let refused = agent.request_with_auth("GET /api/v1/settings", &bearer, "").await;
        assert!(refused.status == 401 && refused.body.contains("revoked"), "{refused:?}");
    }
    let broken = &bearer[..bearer.len() - 1];
    let refused = first.request_with_auth("GET /api/v1/settings", broken, "").await;
    assert!(refused.body.contains("incomplete or mistyped"), "{refused:?}");
}

#[tokio::test]
async fn stream_ends_when_its_token_is_revoked() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("user add ada").await;
    agent.run_cli_ok("grant add --to user:ada --role SettingsEditor --path /").await;
    let bearer = agent.create_bearer_header("t", "ada", "read").await;
    let mut stream = agent.connect_https().await;
    stream.write_all(&build_http_request("GET /api/v1/watch", &[&bearer], "")).await.unwrap();
    let mut text = String::new();
    let mut piece = [0; 4096];
    let mut read_until = async |stream: &mut tokio_rustls::client::TlsStream<_>, what: &str| {
        while !text.contains(what) {
            let reading = tokio::time::timeout(DEADLINE, stream.read(&mut piece));
            let length = reading.await.expect("in time").unwrap_or(0);
            if length == 0 {
                return (text.clone(), false);
            }
            text.push_str(&String::from_utf8_lossy(&piece[..length]));
        }
        (text.clone(), true)
    };
    read_until(&mut stream, "id: ").await;
    agent.run_cli_ok("settings set first x=1").await;
    assert!(read_until(&mut stream, "\"path\":\"first\"").await.1);
    agent.run_cli_ok("token remove t").await;
    agent.run_cli_ok("settings set second x=1").await;
    let (received, found) = read_until(&mut stream, "\"path\":\"second\"").await;
    assert!(!found, "{received}");
}

#[tokio::test]
async fn forwarded_stream_ends_with_the_session() {
    let (first, _second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    first.run_cli_ok("grant add --to user:ada --role Auditor --path /").await;
    let cookie = first.sign_in(&format!("name=ada&password={}", PASSWORD.replace(' ', "+"))).await;
    let mut stream = first.connect_https().await;
    let follow = build_http_request("GET /api/v1/nodes/pve-2/events", &[&cookie.unwrap()], "");
    stream.write_all(&follow).await.unwrap();
    let mut piece = [0; 4096];
    assert!(stream.read(&mut piece).await.unwrap() > 0);
    first.run_cli_ok("user sign-out ada").await;
    let to_the_end =
        async { while stream.read(&mut piece).await.is_ok_and(|length| length > 0) {} };
    tokio::time::timeout(DEADLINE, to_the_end).await.expect("it ends");
}

#[tokio::test]
async fn unknown_user_name_is_not_logged() {
    let agent = Agent::start_with_cluster().await;
    agent.sign_in("name=hunter2+my+secret&password=x").await.unwrap_err();
    let events = agent.run_cli_ok("events --json").await.out;
    assert!(events.contains("an unknown name failed to sign in") && !events.contains("hunter2"));
}

#[tokio::test]
async fn only_root_can_remove_the_last_administrator() {
    let agent = Agent::start_with_cluster().await;
    let add = "user add ada --password-stdin";
    agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    agent.run_cli_ok("grant add --to user:ada --role Administrator --path /").await;
    let cookie = agent.sign_in(&format!("name=ada&password={}", PASSWORD.replace(' ', "+"))).await;
    let cookie = cookie.unwrap();
    let grants = agent.run_cli_ok("grant list --json").await.json();
    let grant = grants.as_array().unwrap().iter().find(|grant| grant["to"] == "user:ada").unwrap();
    let id = grant["id"].as_str().unwrap();
    let forbid = json!({"to": "user:ada", "role": "Administrator", "path": "/", "forbid": true});
    for (line, body) in [
        ("DELETE /api/v1/access/users/ada".to_owned(), String::new()),
        ("PATCH /api/v1/access/users/ada".to_owned(), r#"{"enabled": false}"#.to_owned()),
        (format!("DELETE /api/v1/access/grants/{id}"), String::new()),
        ("POST /api/v1/access/grants".to_owned(), forbid.to_string()),
    ] {
        let refused = agent.request_with_auth(&line, &cookie, &body).await;
        assert_eq!(refused.status, 409, "{line}: {refused:?}");
        assert!(refused.body.contains("no administrator would be left"), "{refused:?}");
    }
    agent.run_cli_ok("user remove ada").await;
    assert_eq!(agent.request_with_auth("GET /api/v1/status", &cookie, "").await.status, 401);
    agent.run_cli_ok("user add bob").await;
}

#[tokio::test]
async fn own_password_change_requires_the_current_password() {
    let agent = Agent::start_with_cluster_in_virtual_time().await;
    let add = "user add ada --password-stdin";
    agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let form = format!("name=ada&password={}", PASSWORD.replace(' ', "+"));
    let cookie = agent.sign_in(&form).await.unwrap();
    let line = "POST /api/v1/access/users/ada/password";
    let new = "nine grey kettles in a lift";
    for (body, status) in [
        (json!({"password": new}), 403),
        (json!({"password": new, "current": "wrong"}), 403),
        (json!({"password": "ada-ada-ada-ada-2026", "current": PASSWORD}), 400),
    ] {
        let reply = agent.request_with_auth(line, &cookie, &body.to_string()).await;
        assert_eq!(reply.status, status, "{body}: {reply:?}");
    }
    // Creating a token also requires the current password, because the token would outlive a stolen
    // session.
    let token = json!({"name": "t", "user": "ada", "scopes": ["all"], "ttl": "0s"});
    let refused =
        agent.request_with_auth("POST /api/v1/access/tokens", &cookie, &token.to_string()).await;
    assert!(refused.status == 403 && refused.body.contains("current password"), "{refused:?}");
    // Password attempts within a session are rate-limited, so a stolen session cannot be used to
    // guess the password.
    let guess = json!({"password": new, "current": "wrong"}).to_string();
    let mut statuses = Vec::new();
    for _ in 0..6 {
        statuses.push(agent.request_with_auth(line, &cookie, &guess).await.status);
    }
    assert_eq!(statuses, [403, 403, 403, 403, 503, 503]);
    assert!(agent.run_cli_ok("events --json").await.out.contains("in an open session"));

    let cookie = agent.sign_in(&form).await.unwrap();
    agent.run_cli_ok("user add bob").await;
    let body = json!({"password": new, "current": PASSWORD}).to_string();
    let late = agent.request_with_auth(line, &cookie, &body).await;
    assert!(late.status == 503 && late.body.contains("wait"), "{late:?}");
}

#[tokio::test]
async fn password_change_ends_sessions_and_old_password() {
    let agent = Agent::start_with_cluster().await;
    let add = "user add ada --password-stdin";
    agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let form = format!("name=ada&password={}", PASSWORD.replace(' ', "+"));
    let cookie = agent.sign_in(&form).await.unwrap();
    let body = json!({"password": "nine grey kettles in a lift", "current": PASSWORD}).to_string();
    let line = "POST /api/v1/access/users/ada/password";
    assert_eq!(agent.request_with_auth(line, &cookie, &body).await.status, 200);
    assert_eq!(agent.request_with_auth("GET /api/v1/self", &cookie, "").await.status, 401);
    assert!(agent.sign_in(&form).await.is_err());
}

#[tokio::test]
async fn forwarded_password_change_needs_the_current_one() {
    let (first, _second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let form = format!("name=ada&password={}", PASSWORD.replace(' ', "+"));
    let cookie = first.sign_in(&form).await.unwrap();
    let line = "POST /api/v1/nodes/pve-2/access/users/ada/password";
    let reply = first
        .request_with_auth(line, &cookie, r#"{"password": "nine grey kettles in a lift"}"#)
        .await;
    assert!(reply.status == 403 && reply.body.contains("current password"), "{reply:?}");
}

#[tokio::test]
async fn session_cannot_create_a_sign_in_link() {
    let agent = Agent::start_with_cluster().await;
    let secret = agent.run_cli_ok("ui").await.out.trim().split('#').nth(1).unwrap().to_owned();
    let cookie = agent.sign_in(&format!("link={secret}")).await.unwrap();
    let refused = agent.request_with_auth("POST /api/v1/ui", &cookie, "").await;
    assert!(refused.status == 409 && refused.body.contains("on the host"), "{refused:?}");
}

#[tokio::test]
async fn sign_in_accepts_the_name_but_not_the_id() {
    let agent = Agent::start_with_cluster().await;
    let add = "user add ada --password-stdin --json";
    let added =
        agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await.json();
    // Signing in by user id is rejected, because an attacker would otherwise get a separate rate
    // limit for each way of naming the user.
    let id = added["id"].as_str().unwrap();
    let form = format!("name={id}&password={}", PASSWORD.replace(' ', "+"));
    assert_eq!(agent.sign_in(&form).await.unwrap_err().status, 401);
}

#[tokio::test]
async fn permission_check_gives_a_reason_and_a_hint() {
    let agent = Agent::start_with_cluster().await;
    for command_line in [
        "user add ada",
        "group add ops",
        "group add all --comment everyone",
        "group set ops --join all",
        "user set ada --join ops",
        "grant add --to group:all --role Auditor --path / --expires 2h --comment training",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let can = agent.run_cli_ok("user can ada settings.audit /settings/storages/nas1").await;
    assert!(can.out.starts_with("yes: group:all has the role Auditor on /"), "{can:?}");
    assert!(can.out.contains("training"), "{can:?}");
    let cannot =
        agent.run_cli_ok("user can ada settings.modify /settings/storages/nas1 --json").await;
    let verdict = cannot.json();
    assert_eq!(verdict["allowed"], false);
    let reason = verdict["reason"].as_str().unwrap();
    assert!(
        reason.starts_with("permission denied for ada: this requires settings.modify"),
        "{reason}"
    );
    assert!(verdict["hint"].as_str().unwrap().contains("--role SettingsEditor"), "{verdict}");
    for (command_line, exit) in [
        ("user can ada settings.dance /settings", Exit::Usage),
        ("user can ada settings.audit nowhere", Exit::Usage),
        ("user can zoe settings.audit /", Exit::NotFound),
        ("user add Ada", Exit::Refused),
        ("group set all --join ops", Exit::Refused),
        ("role remove Auditor", Exit::Refused),
        ("grant add --to ada --role Auditor --path /", Exit::Usage),
        ("grant add --to user:ada --role Janitor --path /", Exit::NotFound),
    ] {
        let output = agent.run_cli(command_line).await;
        assert_eq!(output.exit, exit, "{command_line}: {output:?}");
    }
}

#[tokio::test]
async fn headers_of_other_programs_do_not_hide_a_session() {
    let agent = Agent::start().await;
    let cookie = agent.sign_in_as_root().await;
    let status = async |headers: &[&str]| {
        agent.request_https("GET /api/v1/status", headers, "").await.status
    };
    assert_eq!(status(&[&cookie, "authorization: Bearer eyJhbGciOi.of-a-proxy"]).await, 200);
    assert_eq!(status(&[&format!("{cookie}; greeting=grüezi")]).await, 200);
    assert_eq!(status(&[&cookie, "authorization: Bearer peerage_wrong"]).await, 401);
}

#[tokio::test]
async fn two_nodes_under_one_host_name_keep_their_sessions() {
    let (first, second) = Agent::start_pair().await;
    let form = "content-type: application/x-www-form-urlencoded";
    let mut jar = BTreeMap::new();
    let mut visit = async |agent: &Agent, line: &str, body: &str| {
        let cookies = Vec::from_iter(jar.iter().map(|(name, value)| format!("{name}={value}")));
        let reply = agent
            .request_https(line, &[form, &format!("cookie: {}", cookies.join("; "))], body)
            .await;
        let set = reply.head.lines().filter_map(|line| {
            line.strip_prefix("set-cookie: ")?.split(';').next()?.split_once('=')
        });
        jar.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
        jar.retain(|_, value: &mut String| !value.is_empty());
        reply.status
    };
    for agent in [&first, &second] {
        let link = agent.run_cli_ok("ui").await.out;
        assert_eq!(
            visit(
                agent,
                "POST /sign-in",
                &format!("link={}", link.trim().split('#').nth(1).unwrap())
            )
            .await,
            303
        );
    }
    let status = "GET /api/v1/status";
    assert_eq!([visit(&first, status, "").await, visit(&second, status, "").await], [200, 200]);
    visit(&second, "POST /sign-out", "").await;
    assert_eq!([visit(&first, status, "").await, visit(&second, status, "").await], [200, 401]);
}
