//! Secrets in the settings: sealed wherever they lie, and shown to those who may see them.

use std::time::Duration;

use peerage_proto::api::Exit;
use serde_json::json;

use super::agent::Agent;

/// How long a state may take to come.
const DEADLINE: Duration = Duration::from_secs(20);

const CIFS: &str =
    "settings set storage/w1 type=cifs server=10.0.0.9 share=b path=/w username=u password=-";

async fn set_password(agent: &Agent, password: &str) -> String {
    let said =
        agent.run_with(&format!("{CIFS} --json --wait all"), password, Default::default()).await;
    assert_eq!(said.exit, Exit::Done, "{said:?}");
    said.json()["changed"].to_string()
}

/// Waits until a member has the key. The first secret of all makes the members ask for it.
async fn reveals(agent: &Agent, password: &str) {
    let words = "settings get storage/w1 password --reveal";
    let reads = async {
        while agent.run(words).await.out.trim_end() != password {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let came = tokio::time::timeout(DEADLINE, reads).await;
    assert!(came.is_ok(), "{:?}", agent.run(words).await);
}

#[tokio::test]
async fn a_secret_is_sealed_everywhere_and_opened_on_each_member() {
    let (first, second) = Agent::pair().await;
    assert_eq!(set_password(&first, "hunter2").await, "true");
    assert_eq!(set_password(&first, "hunter2").await, "false", "the same says nothing new");
    for words in [
        "settings list",
        "settings get storage/w1",
        "settings get storage/w1 --json",
        "settings history storage/w1",
        "settings history storage/w1 --json",
        "settings export",
        "events",
    ] {
        let said = second.do_it(words).await;
        assert!(
            !said.out.contains("hunter2") && !said.err.contains("hunter2"),
            "{words}: {said:?}"
        );
    }
    assert!(second.do_it("settings get storage/w1").await.out.contains("(secret)"));
    let refused = second.run("settings get storage/w1 password").await;
    assert!(refused.exit == Exit::Refused && refused.err.contains("--reveal"), "{refused:?}");
    for agent in [&first, &second] {
        reveals(agent, "hunter2").await;
    }
    let events = second.do_it("events").await.out;
    let shown = format!("the secrets of storage/w1 were shown to {}", super::own_name());
    assert!(events.contains(&shown), "{events}");

    // Whoever finds the disk of a node without its key reads nothing.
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

    // What was exported comes back, and opens at its own place only.
    let export = first.do_it("settings export").await.out;
    let again = first.run_with("settings apply -f - --json", &export, Default::default()).await;
    assert_eq!(again.json()["changed"], json!(0), "{again:?}");
    let elsewhere = export.replace("storage/w1", "storage/w2");
    let refused = first.run_with("settings apply -f -", &elsewhere, Default::default()).await;
    assert!(refused.err.contains("sealed for another document"), "{refused:?}");
}

#[tokio::test]
async fn who_may_read_settings_may_not_see_secrets() {
    let agent = Agent::founder().await;
    agent.do_it("settings set app/web key=hunter2 port=80 --secret").await;
    assert!(agent.do_it("settings set app/web key=hunter3").await.err.contains("key is a secret"));
    let sealed = agent.do_it("settings get app/web --json").await.json();
    assert!(sealed["fields"]["key"]["$sealed"].is_string(), "it stays a secret: {sealed}");
    agent.do_it("user add alice").await;
    agent.do_it("grant add --to user:alice --role Auditor --path /").await;
    let token = agent.do_it("token create ci --user alice").await.out;
    let who = format!("authorization: Bearer {}", token.trim());
    let plain = agent.ask_with("GET /api/v1/settings/app/web", &who, "").await;
    assert_eq!(plain.status, 200, "{plain:?}");
    let revealed = agent.ask_with("GET /api/v1/settings/app/web?reveal=true", &who, "").await;
    assert_eq!(revealed.status, 403, "{revealed:?}");
    assert!(!plain.body.contains("hunter3") && !revealed.body.contains("hunter3"));
    let revealed = agent.do_it("settings get app/web --reveal --json").await.json();
    assert_eq!(revealed["fields"], json!({"key": "hunter3", "port": 80}));
}

#[tokio::test]
async fn what_a_removed_node_knew_is_listed_until_it_is_set_anew() {
    let (first, second) = Agent::pair().await;
    set_password(&first, "hunter2").await;
    reveals(&second, "hunter2").await;
    assert!(first.do_it("settings secrets").await.out.is_empty());
    let removed = first.do_it("remove pve-2 --force").await;
    assert!(removed.err.contains("1 secret"), "{removed:?}");
    let exposed = first.do_it("settings secrets --json").await.json();
    let expected = json!([{"path": "storage/w1", "field": "password", "known_to": ["pve-2"]}]);
    assert_eq!(exposed, expected);
    let page = first.browse("GET /settings", &[&first.signed_in().await], "").await.body;
    assert!(page.contains("storage/w1</a> <code>password</code>"), "{page}");
    assert_eq!(set_password(&first, "hunter2").await, "false", "that one is known");
    assert_eq!(set_password(&first, "hunter3").await, "true");
    assert_eq!(first.do_it("settings secrets --json").await.json(), json!([]));
    // To undo it is to have it on the list again.
    let history = first.do_it("settings history storage/w1 --json").await.json();
    let stamp = history[1]["stamp"].as_str().unwrap();
    first.do_it(&format!("settings revert storage/w1 {stamp}")).await;
    assert_eq!(first.do_it("settings secrets --json").await.json(), expected);
    assert_eq!(first.do_it("settings get storage/w1 password --reveal").await.out, "hunter2\n");
    drop(second);
}

#[tokio::test]
async fn who_joins_can_read_secrets_at_once() {
    let first = Agent::founder().await;
    set_password(&first, "hunter2").await;
    let second = first.with_member("pve-2").await;
    reveals(&second, "hunter2").await;
}

#[tokio::test]
async fn a_secret_goes_to_another_server_only_for_those_who_know_it() {
    let agent = Agent::founder().await;
    for words in [
        "settings set notify/phone type=gotify server=http://127.0.0.1 token=hunter2",
        "user add alice",
        "role add writer settings.audit settings.modify",
        "grant add --to user:alice --role writer --path /",
    ] {
        agent.do_it(words).await;
    }
    let token = agent.do_it("token create ci --user alice --scope all").await.out;
    let who = format!("authorization: Bearer {}", token.trim());
    for (set, status) in [
        (json!({"server": "http://127.0.0.6"}), 403),
        (json!({"disable": true}), 200),
        (json!({"server": "http://127.0.0.6", "token": "her own"}), 200),
    ] {
        let body = json!({ "set": set }).to_string();
        let answer = agent.ask_with("PATCH /api/v1/settings/notify/phone", &who, &body).await;
        assert_eq!(answer.status, status, "{set}: {answer:?}");
    }
}
