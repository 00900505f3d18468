//! Behaviour of a store that has reached its quota.

use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Exit code for a refused command.
const REFUSED: i32 = 4;

/// Returns a value of 0.9 MB.
fn large_document_fields(number: usize) -> Value {
    json!({ "text": number.to_string().repeat(900_000 / number.to_string().len()) })
}

fn storage_usage(agent: &Agent) -> Value {
    agent.status()["settings"]["room"].clone()
}

fn usage_bytes(agent: &Agent, key: &str) -> u64 {
    storage_usage(agent)[key]
        .as_u64()
        .unwrap_or_else(|| panic!("{key} is no number: {}", storage_usage(agent)))
}

/// A change sets a large and a small value. Once the large one is superseded it must stop counting
/// against the quota, even though the small one is still visible.
#[test]
fn superseded_value_frees_quota_while_its_change_is_live() {
    let mut fleet = Fleet::create(2);
    let path = "settings/logs/0";
    for number in 0..5 {
        let mut fields = large_document_fields(number);
        fields[format!("kept-{number}")] = json!(number);
        fleet[0].client().patch(path, &json!({ "set": fields })).unwrap();
    }
    let before = storage_usage(&fleet[0]);
    assert!(usage_bytes(&fleet[0], "live_bytes") < 1_000_000, "one of five values shows: {before}");
    assert!(
        usage_bytes(&fleet[0], "history_bytes") > 3_000_000,
        "the others are history: {before}"
    );
    fleet.wait_converged();
    let shown = fleet[0].document_fields("logs/0");

    let compacted = fleet[0].run_cli(&["settings", "compact", "--json"]).assert_exit(0).json();
    assert!(compacted["after"]["history_bytes"].as_u64() < Some(10_000), "{compacted}");
    assert!(compacted["after"]["journal_bytes"].as_u64() < Some(1_500_000), "{compacted}");
    let history =
        fleet[0].run_cli(&["settings", "history", "logs/0", "--json"]).assert_exit(0).json();
    let first = history.as_array().unwrap().last().unwrap();
    assert_eq!(first["left_out"], json!(["text"]), "{first}");
    assert_eq!((&first["set"], &first["current"]), (&json!({"kept-0": 0}), &json!(true)));
    let stamp = first["stamp"].as_str().unwrap().to_owned();
    let reported = fleet[0].run_cli(&["settings", "history", "logs/0"]).assert_exit(0);
    let words = "kept-0=0 (and values of text, which are no longer stored)";
    assert!(reported.stdout.contains(words), "{}", reported.stdout);
    let refused = fleet[0].run_cli(&["settings", "revert", "logs/0", &stamp]).assert_exit(REFUSED);
    refused.assert_stderr_contains(&["the value of text in logs/0 at that time is no longer kept"]);

    // Restart the compacted node and add a new node that syncs from it. Both must show the same
    // fields as the node that still has the full history.
    fleet[0].stop();
    fleet[0].restart();
    let newcomer = Agent::start("pve-3");
    newcomer.join(&fleet[0].create_join_token(json!({}))).unwrap();
    fleet.push(newcomer);
    fleet.wait_all_alive();
    fleet.wait_converged();
    for agent in fleet.iter() {
        assert_eq!(agent.document_fields("logs/0"), shown);
    }
}

#[cfg(feature = "system")]
mod long {
    use peerage_tests::wait::{LATER, SOON, eventually, until};

    use super::*;

    /// Removing all documents from a full store must free the quota, or every later write would be
    /// refused forever.
    #[test]
    fn removals_free_quota_and_membership_works_while_full() {
        let mut fleet = Fleet::create(2);
        let documents = fill_store(&fleet[0]);
        assert!(documents > 100, "only {documents}");
        let more = json!([{"path": "logs/more", "fields": large_document_fields(0)}]).to_string();
        let refused = fleet[0]
            .run_cli_with_stdin(&["settings", "apply", "-f", "-"], &more)
            .assert_exit(REFUSED);
        refused.assert_stderr_contains(&["the settings are full", "peerage settings unset logs/"]);

        fill_remaining_quota(&fleet[0]);

        // The node reports the nearly full store in its notices and in `status`.
        let status = fleet[0].status();
        let notices = status["notices"].as_array().unwrap();
        assert!(notices.iter().any(|notice| notice["kind"] == "store"), "{status}");
        fleet[0]
            .run_cli(&["status"])
            .assert_exit(0)
            .assert_stderr_contains(&["the settings are nearly full", "settings remove"]);

        // Members can still join and be removed, and a newcomer receives everything.
        let newcomer = Agent::start("pve-3");
        newcomer.join(&fleet[0].create_join_token(json!({}))).unwrap();
        fleet.push(newcomer);
        fleet.wait_all_alive();
        fleet.wait_converged();
        let gone = fleet.take_agent(1);
        fleet[0].run_cli(&["node", "remove", gone.name()]).assert_exit(0);
        drop(gone);
        fleet.wait_converged();

        for number in 0..documents {
            remove_log_document(&fleet[0], number);
        }
        fleet[0].client().delete("settings/last").unwrap();
        assert!(usage_bytes(&fleet[0], "live_bytes") < 100_000);
        let notices = || fleet[0].status()["notices"].clone();
        until("it is over", SOON, notices, |notices| !notices.to_string().contains("nearly full"));
        fleet[0].stop();
        fleet[0].restart();
        assert_eq!(fill_store(&fleet[0]), documents, "as many fit again");
        let shown = fleet[0].run_cli(&["status"]).assert_exit(0).stdout;
        assert!(shown.contains(&format!("{documents} documents, 99.")), "{shown}");
        assert!(shown.contains(" of 100.0 MB"), "{shown}");
        // Removed and superseded data leaves memory and disk, on every node.
        fleet.wait_converged();
        for agent in fleet.iter() {
            assert!(usage_bytes(agent, "history_bytes") < 5_000_000, "{}", storage_usage(agent));
            eventually("the journal is rewritten", LATER, || {
                match usage_bytes(agent, "journal_bytes") {
                    small if small < 220_000_000 => Ok(()),
                    large => Err(large),
                }
            });
        }
    }

    /// Writes documents `logs/0`, `logs/1`, ... until one is refused. Returns how many were
    /// written.
    fn fill_store(agent: &Agent) -> usize {
        for number in 0..200 {
            let path = format!("settings/logs/{number}");
            if let Err(refused) =
                agent.client().patch(&path, &json!({ "set": large_document_fields(number) }))
            {
                assert_eq!(refused.code(), "full", "{refused:?}");
                refused.assert_contains(&[
                    "the settings are full",
                    "MB of 100.0 MB is in use",
                    "logs 99.",
                ]);
                refused
                    .assert_contains(&["peerage settings unset logs/", "peerage settings compact"]);
                return number;
            }
        }
        panic!("200 documents of 0.9 MB are no 100 MB");
    }

    /// Fills the remaining quota, so that not even an invitation would fit.
    fn fill_remaining_quota(agent: &Agent) {
        let left = || usage_bytes(agent, "limit_bytes") - usage_bytes(agent, "live_bytes");
        let text = "x".repeat(usize::try_from(left()).unwrap() - 600);
        agent.set_fields("last", json!({ "text": text }));
        assert!(left() < 500, "{}", storage_usage(agent));
    }

    /// Four documents of 0.9 MB that are updated many times and then removed must not exhaust the
    /// quota.
    #[test]
    fn superseded_data_frees_quota_and_compact_frees_disk() {
        let mut node = Agent::start("pve-1");
        node.create_cluster("north");
        for number in 0..4 * 29 + 20 {
            node.set_fields(&format!("logs/{}", number % 4), large_document_fields(number));
        }
        for number in 0..4 {
            remove_log_document(&node, number);
        }
        node.set_fields("a/b", json!({"x": 1}));
        let before = storage_usage(&node);
        assert!(
            before["history_bytes"].as_u64() > Some(90_000_000),
            "history uses the quota: {before}"
        );
        let kept =
            ["live_bytes", "history_bytes", "marker_bytes"].map(|key| usage_bytes(&node, key));
        assert!(kept.iter().sum::<u64>() <= usage_bytes(&node, "limit_bytes"), "{before}");

        let compacted = node.run_cli(&["settings", "compact", "--json"]).assert_exit(0).json();
        assert!(compacted["forgotten"].as_u64() > Some(90), "{compacted}");
        let after = &compacted["after"];
        assert!(after["history_bytes"].as_u64() < Some(10_000), "{compacted}");
        assert!(compacted["after"]["journal_bytes"].as_u64() < Some(1_000_000), "{compacted}");
        // Poll until the sizes match, because garbage collection of the removed documents might be
        // writing to the journal right now.
        let sizes = || {
            let on_disk = std::fs::metadata(node.data().join("journal")).unwrap().len();
            (on_disk, usage_bytes(&node, "journal_bytes"))
        };
        until("the status reports the journal's size", SOON, sizes, |(found, reported)| {
            found == reported
        });

        node.stop();
        node.restart();
        assert_eq!(node.document_fields("a/b"), json!({"x": 1}));
        assert_eq!(node.status()["settings"]["documents"], 1);
        node.set_fields("logs/0", large_document_fields(1));
    }

    fn remove_log_document(agent: &Agent, number: usize) {
        agent.client().delete(&format!("settings/logs/{number}")).unwrap();
    }
}
