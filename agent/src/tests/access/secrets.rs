//! Tests of secrets in the settings: encrypted at rest, and revealed only to authorized users.

use std::time::Duration;

use peerage_api::Exit;
use peerage_certs_proto::KeyType;
use peerage_crdt::{Actor, Edit};
use serde_json::{Value, json};

use crate::tests::DEADLINE;
use crate::tests::agent::Agent;
use crate::tests::certs::generate_self_signed_cert;

const CIFS: &str =
    "settings set storage/w1 type=cifs server=10.0.0.9 share=b path=/w username=u password=-";

async fn set_storage_password(agent: &Agent, password: &str) -> String {
    let output = agent
        .run_cli_with_input(&format!("{CIFS} --json --wait all"), password, Default::default())
        .await;
    assert_eq!(output.exit, Exit::Done, "{output:?}");
    output.json()["changed"].to_string()
}

/// Waits until a member can decrypt the password. This takes a moment, because members request the
/// decryption key only once the first secret exists.
async fn wait_until_password_is_readable(agent: &Agent, password: &str) {
    let command_line = "settings get storage/w1 password --reveal";
    let reads = async {
        while agent.run_cli(command_line).await.out.trim_end() != password {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let came = tokio::time::timeout(DEADLINE, reads).await;
    assert!(came.is_ok(), "{:?}", agent.run_cli(command_line).await);
}

#[tokio::test]
async fn secret_is_encrypted_and_revealed_on_each_member() {
    let (first, second) = Agent::start_pair().await;
    assert_eq!(set_storage_password(&first, "hunter2").await, "true");
    assert_eq!(
        set_storage_password(&first, "hunter2").await,
        "false",
        "the same value is not a change"
    );
    for command_line in [
        "settings list",
        "settings get storage/w1",
        "settings get storage/w1 --json",
        "settings history storage/w1",
        "settings history storage/w1 --json",
        "settings export",
        "events",
    ] {
        let output = second.run_cli_ok(command_line).await;
        assert!(
            !output.out.contains("hunter2") && !output.err.contains("hunter2"),
            "{command_line}: {output:?}"
        );
    }
    assert!(second.run_cli_ok("settings get storage/w1").await.out.contains("(secret)"));
    let refused = second.run_cli("settings get storage/w1 password").await;
    assert!(refused.exit == Exit::Refused && refused.err.contains("--reveal"), "{refused:?}");
    for agent in [&first, &second] {
        wait_until_password_is_readable(agent, "hunter2").await;
    }
    let events = second.run_cli_ok("events").await.out;
    let shown =
        format!("the secrets of storage/w1 were shown to {}", crate::tests::current_username());
    assert!(events.contains(&shown), "{events}");

    // The plaintext must not be anywhere on a node's disk.
    for agent in [&first, &second] {
        let mut folders = vec![agent.folder().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
                match entry.file_type().unwrap() {
                    kind if kind.is_dir() => folders.push(entry.path()),
                    kind if kind.is_file() => {
                        let bytes = std::fs::read(entry.path()).unwrap();
                        let found = bytes.windows(7).any(|word| word == b"hunter2");
                        assert!(!found, "{:?}", entry.path());
                    }
                    _ => {}
                }
            }
        }
    }

    // An exported secret can be imported again, but only at its original path.
    let export = first.run_cli_ok("settings export").await.out;
    let again =
        first.run_cli_with_input("settings apply -f - --json", &export, Default::default()).await;
    assert_eq!(again.json()["changed"], json!(0), "{again:?}");
    let elsewhere = export.replace("storage/w1", "storage/w2");
    let refused =
        first.run_cli_with_input("settings apply -f -", &elsewhere, Default::default()).await;
    assert!(refused.err.contains("encrypted for another document"), "{refused:?}");
}

#[tokio::test]
async fn settings_auditor_cannot_reveal_secrets() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set app/web key=hunter2 port=80 --secret").await;
    assert!(
        agent.run_cli_ok("settings set app/web key=hunter3").await.err.contains("key is a secret")
    );
    let sealed = agent.run_cli_ok("settings get app/web --json").await.json();
    assert!(sealed["fields"]["key"]["$sealed"].is_string(), "it stays a secret: {sealed}");
    agent.run_cli_ok("user add alice").await;
    agent.run_cli_ok("grant add --to user:alice --role Auditor --path /").await;
    let token = agent.run_cli_ok("token create ci --user alice").await.out;
    let who = format!("authorization: Bearer {}", token.trim());
    let plain = agent.request_with_auth("GET /api/v1/settings/app/web", &who, "").await;
    assert_eq!(plain.status, 200, "{plain:?}");
    let revealed =
        agent.request_with_auth("GET /api/v1/settings/app/web?reveal=true", &who, "").await;
    assert_eq!(revealed.status, 403, "{revealed:?}");
    assert!(!plain.body.contains("hunter3") && !revealed.body.contains("hunter3"));
    let revealed = agent.run_cli_ok("settings get app/web --reveal --json").await.json();
    assert_eq!(revealed["fields"], json!({"key": "hunter3", "port": 80}));
}

#[tokio::test]
async fn exposed_secret_is_listed_until_rotated() {
    let (first, second) = Agent::start_pair().await;
    set_storage_password(&first, "hunter2").await;
    wait_until_password_is_readable(&second, "hunter2").await;
    assert!(first.run_cli_ok("settings secrets").await.out.is_empty());
    let removed = first.run_cli_ok("node remove pve-2 --force").await;
    assert!(removed.err.contains("1 secret"), "{removed:?}");
    let exposed = first.run_cli_ok("settings secrets --json").await.json();
    let expected = json!([{"path": "storage/w1", "field": "password", "known_to": ["pve-2"]}]);
    assert_eq!(exposed, expected);
    let page =
        first.request_https("GET /settings", &[&first.sign_in_as_root().await], "").await.body;
    assert!(page.contains("storage/w1</a> <code>password</code>"), "{page}");
    assert_eq!(set_storage_password(&first, "hunter2").await, "false", "that one is known");
    assert_eq!(set_storage_password(&first, "hunter3").await, "true");
    assert_eq!(first.run_cli_ok("settings secrets --json").await.json(), json!([]));
    // Reverting to the old secret puts it back on the list.
    let history = first.run_cli_ok("settings history storage/w1 --json").await.json();
    let stamp = history[1]["stamp"].as_str().unwrap();
    first.run_cli_ok(&format!("settings revert storage/w1 {stamp}")).await;
    assert_eq!(first.run_cli_ok("settings secrets --json").await.json(), expected);
    assert_eq!(
        first.run_cli_ok("settings get storage/w1 password --reveal").await.out,
        "hunter2\n"
    );
    drop(second);
}

#[tokio::test]
async fn new_member_can_read_secrets_at_once() {
    let first = Agent::start_with_cluster().await;
    set_storage_password(&first, "hunter2").await;
    let second = first.add_member("pve-2").await;
    wait_until_password_is_readable(&second, "hunter2").await;
}

#[tokio::test]
async fn changing_a_secrets_destination_requires_the_secret() {
    let agent = Agent::start_with_cluster().await;
    for command_line in [
        "settings set notify/phone type=gotify server=http://127.0.0.1 token=hunter2",
        "user add alice",
        "role add writer settings.audit settings.modify",
        "grant add --to user:alice --role writer --path /",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let token = agent.run_cli_ok("token create ci --user alice --scope all").await.out;
    let who = format!("authorization: Bearer {}", token.trim());
    for (set, status) in [
        (json!({"server": "http://127.0.0.6"}), 403),
        (json!({"disable": true}), 200),
        (json!({"server": "http://127.0.0.6", "token": "her own"}), 200),
    ] {
        let body = json!({ "set": set }).to_string();
        let answer =
            agent.request_with_auth("PATCH /api/v1/settings/notify/phone", &who, &body).await;
        assert_eq!(answer.status, status, "{set}: {answer:?}");
    }
}

/// Adds the user `eve` with a role on `/`, and returns an `Authorization` header with her API
/// token.
async fn add_user_with_token(agent: &Agent, role: &str) -> String {
    agent.run_cli_ok("user add eve").await;
    agent.run_cli_ok(&format!("grant add --to user:eve --role {role} --path /")).await;
    agent.create_bearer_header("eve", "eve", "all").await
}

/// Writes a field directly to the replica, bypassing the API's check that a secret's destination is
/// approved.
async fn write_field_bypassing_approval(agent: &Agent, path: &str, field: &str, value: Value) {
    let edit = Edit { set: [(field.parse().unwrap(), value)].into(), ..Edit::default() };
    let replica = agent.node.membership().unwrap().replica.clone();
    replica.write(path.parse().unwrap(), edit, Actor::agent(), false).await.unwrap();
}

#[tokio::test]
async fn changing_an_imported_keys_owner_requires_the_key() {
    let agent = Agent::start_with_cluster().await;
    let eve = add_user_with_token(&agent, "Operator").await;
    let (chain, key) = generate_self_signed_cert();
    let import = async |fields: Value| {
        let body = json!({"chain": chain, "key": key, "fields": fields}).to_string();
        agent.request_with_auth("POST /api/v1/certs/shop/import", &eve, &body).await
    };
    let imported = import(json!({"folder": "/etc/ssl/shop"})).await;
    assert_eq!(imported.status, 200, "{imported:?}");

    for (line, body) in [
        ("PATCH /api/v1/settings/certs/shop", r#"{"set": {"owner": "nobody"}}"#),
        ("POST /api/v1/certs/shop", r#"{"fields": {"owner": "nobody"}}"#),
    ] {
        let refused = agent.request_with_auth(line, &eve, body).await;
        assert!(refused.status == 403 && refused.body.contains("import"), "{refused:?}");
    }
    assert_eq!(import(json!({"owner": "www-data"})).await.status, 200);
    assert_eq!(agent.run_cli_ok("settings approve --json").await.json(), json!([]));

    write_field_bypassing_approval(&agent, "certs/shop", "owner", json!("nobody")).await;
    let withheld = async {
        while !agent.run_cli_ok("cert show shop --json").await.out.contains("settings approve") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, withheld).await.expect("the deployment is refused");
}

#[tokio::test]
async fn acme_plugin_and_account_do_not_use_unapproved_secrets() {
    let agent = Agent::start_with_cluster().await;
    for command_line in [
        "settings set acme/plugins/dns type=rfc2136 server=127.0.0.1 key-name=k key=aHVudGVyMg==",
        "settings set acme/accounts/ca directory=https://127.0.0.1:1/ url=https://127.0.0.1:1/a",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let key = peerage_certs::x509::generate(KeyType::P256).unwrap();
    agent.run_cli_with_input("settings set acme/accounts/ca key=-", &key, Default::default()).await;
    write_field_bypassing_approval(&agent, "acme/plugins/dns", "server-port", json!(1)).await;
    write_field_bypassing_approval(
        &agent,
        "acme/accounts/ca",
        "directory",
        json!("https://127.0.0.1:2/"),
    )
    .await;

    for command_line in ["acme plugin test dns example.org", "acme account deactivate ca --yes"] {
        let failed = agent.run_cli(command_line).await;
        assert!(failed.err.contains("settings approve"), "{command_line}: {failed:?}");
    }
}

#[tokio::test]
async fn document_page_approves_only_the_shown_destination() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set credentials/db value=hunter2 units=db.service").await;
    write_field_bypassing_approval(&agent, "credentials/db", "units", json!(["<b>.service"])).await;
    let root = agent.sign_in_as_root().await;
    let eve = add_user_with_token(&agent, "SettingsEditor").await;
    let page = async |who: &str| {
        agent.request_https("GET /settings/credentials/db", &[who], "").await.body
    };
    let form = "/approve/credentials/db";
    let kind = "content-type: application/x-www-form-urlencoded";
    let etag = async || {
        let pending = agent.run_cli_ok("settings approve --json").await.json();
        format!("etag={}", pending[0]["etag"].as_str().unwrap())
    };
    let approve = async |etag: String| {
        agent.request_https(&format!("POST {form}"), &[&root, kind], &etag).await
    };

    assert!(page(&root).await.contains(form) && !page(&root).await.contains("<b>.service"));
    assert!(page(&eve).await.contains("withheld") && !page(&eve).await.contains(form));
    let unasked = agent.run_cli("settings approve credentials/db").await;
    assert!(unasked.exit != Exit::Done && unasked.err.contains("--yes"), "{unasked:?}");

    let stale = etag().await;
    write_field_bypassing_approval(&agent, "credentials/db", "units", json!(["other.service"]))
        .await;
    assert_eq!(approve(stale).await.status, 412);
    assert_eq!(approve(etag().await).await.status, 303);
    assert!(!page(&root).await.contains("withheld"));
    assert!(
        agent.run_cli_ok("settings approve credentials/db").await.err.contains("needs no approval")
    );
    assert_eq!(agent.run_cli("settings approve credentials/none").await.exit, Exit::NotFound);
}

#[tokio::test]
async fn restore_keeps_approvals_and_private_permissions() {
    let old = Agent::start().await;
    old.run_cli_ok("create lab --private").await;
    for name in ["good", "bad"] {
        old.run_cli_ok(&format!(
            "settings set templates/{name} text=x file=/{name} secrets=app/db"
        ))
        .await;
    }
    write_field_bypassing_approval(&old, "templates/bad", "owner", json!("nobody")).await;
    let backup = old.folder().join("backup.peerage");
    old.run_cli_ok(&format!("backup {}", backup.display())).await;

    let new = Agent::start().await;
    new.run_cli_ok(&format!("restore {} --yes", backup.display())).await;

    let pending = new.run_cli_ok("settings approve --json").await.json();
    assert_eq!((&pending[0]["path"], &pending[1]), (&json!("templates/bad"), &Value::Null));
    let grants = new.run_cli_ok("grant list").await.out;
    assert!(grants.contains("StatusViewer"), "{grants}");
}

#[tokio::test]
async fn applying_an_export_does_not_approve_an_editors_owner_change() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set templates/db text=x file=/db.conf secrets=app/db").await;
    let export = agent.run_cli_ok("settings export").await.out;
    let eve = add_user_with_token(&agent, "SettingsEditor").await;
    let plant = r#"{"unset": ["secrets"], "set": {"owner": "nobody"}}"#;
    assert_eq!(
        agent.request_with_auth("PATCH /api/v1/settings/templates/db", &eve, plant).await.status,
        200
    );

    let applied =
        agent.run_cli_with_input("settings apply -f -", &export, Default::default()).await;

    assert!(applied.err.contains("settings approve templates/db"), "{applied:?}");
    assert!(!agent.run_cli_ok("settings unset templates/db owner").await.err.contains("approve"));

    // An editor can draft a template without secrets. When root later adds secrets to it, no
    // approval is needed.
    let draft = r#"{"set": {"text": "y", "file": "/web.conf"}}"#;
    agent.request_with_auth("PATCH /api/v1/settings/templates/web", &eve, draft).await;
    agent.run_cli_ok("settings set templates/web secrets=app/db").await;
    assert_eq!(agent.run_cli_ok("settings approve --json").await.json(), json!([]));
}

#[tokio::test]
async fn notification_target_reports_a_withheld_secret_before_anything_is_sent() {
    let agent = Agent::start_with_cluster().await;
    agent
        .run_cli_ok("settings set notify/phone type=gotify server=http://127.0.0.1:1 token=x")
        .await;
    write_field_bypassing_approval(&agent, "notify/phone", "server", json!("http://127.0.0.1:2"))
        .await;
    let notices = || agent.node.notices().subscribe().borrow().active().count();
    crate::tests::wait_until("a notice is raised", || notices() == 1).await;
    agent.run_cli_ok("settings approve notify/phone --yes").await;
    crate::tests::wait_until("the notice ends", || notices() == 0).await;
}
