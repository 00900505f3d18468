//! Tests of the audit log: a member's signed changes are listed, and reverted from another node.

use peerage_proto::api::Exit;
use serde_json::{Value, json};

use super::agent::Agent;

/// Starts two members, and makes malicious changes on the second, compromised one.
async fn owned() -> (Agent, Agent) {
    let (honest, owned) = Agent::pair().await;
    for words in ["dns/lan server=10.0.0.1 port=53", "dns/wan server=10.0.0.2"] {
        honest.do_it(&format!("settings set {words} --wait all")).await;
    }
    for words in [
        "invite --uses any",
        "user add mallory",
        "settings set dns/lan server=6.6.6.6 mirror=6.6.6.7 --wait all",
        "settings unset dns/wan --wait all",
        "settings set evil/plan x=1 --wait all",
    ] {
        owned.do_it(words).await;
    }
    honest.do_it("settings set dns/lan port=5353").await;
    (honest, owned)
}

fn all(list: &Value, name: &str) -> Vec<String> {
    let items = list.as_array().unwrap().iter();
    items.filter_map(|item| item[name].as_str().map(str::to_owned)).collect()
}

#[tokio::test]
async fn what_a_member_did_is_listed_and_taken_back_after_its_removal() {
    let (honest, _owned) = owned().await;
    honest.do_it("remove pve-2 --force").await;

    let deeds = honest.do_it("settings history --by pve-2 --json").await.json();
    let paths: Vec<_> = all(&deeds, "path").into_iter().filter(|path| !path.is_empty()).collect();
    assert_eq!(paths, ["evil/plan", "dns/wan", "dns/lan"], "the newest first");
    let commands = all(&deeds, "command");
    assert!(commands.contains(&"peerage user remove mallory".to_owned()), "{commands:?}");
    assert!(commands.iter().any(|c| c.starts_with("peerage invite revoke ")), "{commands:?}");

    let dry = "settings revert --by pve-2 --since 1h --dry-run --json";
    let would = honest.do_it(dry).await.json();
    assert_eq!(all(&would["documents"], "path"), ["dns/lan", "dns/wan", "evil/plan"]);
    assert_eq!(honest.do_it("settings get dns/lan server").await.out, "6.6.6.6\n");

    let said = honest.do_it("settings revert --by pve-2 --since 1h").await;
    assert!(said.err.contains("dns/lan: server restored; mirror unset"), "{said:?}");
    let left = honest.do_it("settings list --json").await.json();
    let expected = json!([
        {"path": "dns/lan", "fields": {"port": 5353, "server": "10.0.0.1"}},
        {"path": "dns/wan", "fields": {"server": "10.0.0.2"}},
    ]);
    assert_eq!(left, expected);
    let invites = honest.do_it("invite list --json").await.json();
    assert!(!all(&invites, "state").contains(&"open".to_owned()), "{invites}");
    let again = honest.do_it("settings revert --by pve-2 --since ever --json").await.json();
    assert_eq!((&again["documents"], &again["commits"]), (&json!([]), &json!(0)));
}

#[tokio::test]
async fn a_value_that_is_not_kept_is_named_and_the_rest_is_taken_back() {
    let (honest, _owned) = owned().await;
    honest.do_it("settings compact").await;
    let said = honest.run("settings revert --by pve-2 --since ever").await;
    assert_eq!(said.exit, Exit::Failed, "{said:?}");
    assert!(said.err.contains("dns/lan: server stays as pve-2 wrote it"), "{said:?}");
    assert_eq!(honest.run("settings get evil/plan").await.exit, Exit::NotFound);
}

#[tokio::test]
async fn who_may_not_write_a_document_takes_nothing_of_it_back() {
    let (honest, _owned) = owned().await;
    honest.do_it("user add eddy").await;
    honest.do_it("grant add --to user:eddy --role SettingsEditor --path /settings/evil").await;
    let eddy = honest.bearer("t", "eddy", "SettingsEditor@/settings/evil").await;
    let take_back =
        async |body: &str| honest.ask_with("POST /api/v1/deeds/pve-2", &eddy, body).await;
    let refused = take_back(r#"{"since": "1h"}"#).await;
    assert!(refused.status == 403 && !refused.body.contains("dns/lan"), "{refused:?}");
    let done = take_back(r#"{"since": "1h", "path": "evil"}"#).await;
    assert_eq!(done.status, 200, "{done:?}");
    assert_eq!(all(&done.json()["documents"], "path"), ["evil/plan"]);
    let seen = honest.ask_with("GET /api/v1/deeds/pve-2", &eddy, "").await.json();
    assert_eq!(all(&seen, "path"), ["evil/plan"], "nothing else is shown");
}

#[tokio::test]
async fn the_page_of_a_node_shows_what_it_did_and_takes_it_back() {
    let (honest, _owned) = owned().await;
    let who = honest.signed_in().await;
    let page = honest.browse("GET /nodes/pve-2/deeds", &[&who], "").await.body;
    for text in ["6.6.6.6", "peerage user remove mallory", "Revert its changes"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    let form = "content-type: application/x-www-form-urlencoded";
    let done = honest.browse("POST /nodes/pve-2/deeds", &[form, &who], "since=1h").await;
    assert!(done.status == 200 && done.body.contains("were reverted"), "{done:?}");
    assert_eq!(honest.do_it("settings get dns/lan server").await.out, "10.0.0.1\n");
}
