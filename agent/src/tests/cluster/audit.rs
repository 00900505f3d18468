//! Tests of the audit log: a member's signed changes are listed, and reverted from another node.

use peerage_api::Exit;
use serde_json::{Value, json};

use crate::tests::agent::Agent;

/// Starts a cluster of two members, and makes malicious changes on the second one as if it were
/// compromised.
async fn start_pair_with_compromised_member() -> (Agent, Agent) {
    let (honest, compromised) = Agent::start_pair().await;
    for command_line in ["dns/lan server=10.0.0.1 port=53", "dns/wan server=10.0.0.2"] {
        honest.run_cli_ok(&format!("settings set {command_line} --wait all")).await;
    }
    for command_line in [
        "invite --uses any",
        "user add mallory",
        "settings set dns/lan server=6.6.6.6 mirror=6.6.6.7 --wait all",
        "settings unset dns/wan --wait all",
        "settings set evil/plan x=1 --wait all",
    ] {
        compromised.run_cli_ok(command_line).await;
    }
    honest.run_cli_ok("settings set dns/lan port=5353").await;
    (honest, compromised)
}

fn field_values(list: &Value, name: &str) -> Vec<String> {
    let items = list.as_array().unwrap().iter();
    items.filter_map(|item| item[name].as_str().map(str::to_owned)).collect()
}

#[tokio::test]
async fn removed_members_changes_are_listed_and_reverted() {
    let (honest, _compromised) = start_pair_with_compromised_member().await;
    honest.run_cli_ok("node remove pve-2 --force").await;

    let entries = honest.run_cli_ok("settings history --by pve-2 --json").await.json();
    let paths: Vec<_> =
        field_values(&entries, "path").into_iter().filter(|path| !path.is_empty()).collect();
    assert_eq!(paths, ["evil/plan", "dns/wan", "dns/lan"], "the newest first");
    let commands = field_values(&entries, "command");
    assert!(commands.contains(&"peerage user remove mallory".to_owned()), "{commands:?}");
    assert!(commands.iter().any(|c| c.starts_with("peerage invite remove ")), "{commands:?}");

    let dry = "settings revert --by pve-2 --since 1h --dry-run --json";
    let would = honest.run_cli_ok(dry).await.json();
    assert_eq!(field_values(&would["documents"], "path"), ["dns/lan", "dns/wan", "evil/plan"]);
    assert_eq!(honest.run_cli_ok("settings get dns/lan server").await.out, "6.6.6.6\n");

    let output = honest.run_cli_ok("settings revert --by pve-2 --since 1h").await;
    assert!(output.err.contains("dns/lan: server restored; mirror unset"), "{output:?}");
    let left = honest.run_cli_ok("settings list --json").await.json();
    let expected = json!([
        {"path": "dns/lan", "fields": {"port": 5353, "server": "10.0.0.1"}},
        {"path": "dns/wan", "fields": {"server": "10.0.0.2"}},
    ]);
    assert_eq!(left, expected);
    let invites = honest.run_cli_ok("invite list --json").await.json();
    assert!(!field_values(&invites, "state").contains(&"open".to_owned()), "{invites}");
    let again = honest.run_cli_ok("settings revert --by pve-2 --since ever --json").await.json();
    assert_eq!((&again["documents"], &again["commits"]), (&json!([]), &json!(0)));
}

#[tokio::test]
async fn revert_reports_lost_values_and_reverts_the_rest() {
    let (honest, _compromised) = start_pair_with_compromised_member().await;
    honest.run_cli_ok("settings compact").await;
    let output = honest.run_cli("settings revert --by pve-2 --since ever").await;
    assert_eq!(output.exit, Exit::Failed, "{output:?}");
    assert!(output.err.contains("dns/lan: server stays as pve-2 wrote it"), "{output:?}");
    assert_eq!(honest.run_cli("settings get evil/plan").await.exit, Exit::NotFound);
}

#[tokio::test]
async fn revert_requires_write_permission_on_each_document() {
    let (honest, _compromised) = start_pair_with_compromised_member().await;
    honest.run_cli_ok("user add eddy").await;
    honest.run_cli_ok("grant add --to user:eddy --role SettingsEditor --path /settings/evil").await;
    let eddy = honest.create_bearer_header("t", "eddy", "SettingsEditor@/settings/evil").await;
    let revert =
        async |body: &str| honest.request_with_auth("POST /api/v1/deeds/pve-2", &eddy, body).await;
    let refused = revert(r#"{"since": "1h"}"#).await;
    assert!(refused.status == 403 && !refused.body.contains("dns/lan"), "{refused:?}");
    let done = revert(r#"{"since": "1h", "path": "evil"}"#).await;
    assert_eq!(done.status, 200, "{done:?}");
    assert_eq!(field_values(&done.json()["documents"], "path"), ["evil/plan"]);
    let seen = honest.request_with_auth("GET /api/v1/deeds/pve-2", &eddy, "").await.json();
    assert_eq!(field_values(&seen, "path"), ["evil/plan"], "nothing else is shown");
}

#[tokio::test]
async fn audit_page_lists_and_reverts_changes() {
    let (honest, _compromised) = start_pair_with_compromised_member().await;
    let who = honest.sign_in_as_root().await;
    let page = honest.request_https("GET /nodes/pve-2/audit", &[&who], "").await.body;
    for text in ["6.6.6.6", "peerage user remove mallory", "Revert its changes"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    let form = "content-type: application/x-www-form-urlencoded";
    let done = honest.request_https("POST /nodes/pve-2/audit", &[form, &who], "since=1h").await;
    assert!(done.status == 200 && done.body.contains("were reverted"), "{done:?}");
    assert_eq!(honest.run_cli_ok("settings get dns/lan server").await.out, "10.0.0.1\n");
}
