//! Tests of trials (`settings try`): changes that are reverted unless confirmed.

use std::time::Duration;

use peerage_api::Exit;
use serde_json::json;

use crate::tests::DEADLINE;
use crate::tests::agent::Agent;

async fn wait_for_value(agent: &Agent, path: &str, field: &str, value: &str) {
    let polling = async {
        while agent.run_cli(&format!("settings get {path} {field}")).await.out.trim_end() != value {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(DEADLINE, polling).await;
    assert!(
        result.is_ok(),
        "{path} {field} is not {value}: {:?}",
        agent.run_cli("settings list").await
    );
}

#[tokio::test]
async fn trial_is_reverted_even_if_the_writing_node_stops() {
    let first = Agent::start_with_cluster_in_virtual_time().await;
    let second = first.add_member("pve-2").await;
    first.run_cli_ok("settings set app/web port=80 name=shop --wait all").await;
    let output =
        first.run_cli_ok("settings try app/web port=81 --unset name --for 3s --wait all").await;
    assert!(output.err.contains("settings confirm app/web"), "{output:?}");
    let tried = second.run_cli_ok("settings get app/web --json").await.json();
    assert_eq!(tried["fields"], json!({"port": 81}));
    assert_eq!(tried["tried"][0]["before"], json!({"name": "shop", "port": 80}));
    assert_eq!(tried["tried"][0]["fields"], json!(["name", "port"]));
    first.stop().await;
    wait_for_value(&second, "app/web", "port", "80").await;
    let after = second.run_cli_ok("settings get app/web --json").await.json();
    assert_eq!((&after["fields"], after.get("tried")), (&tried["tried"][0]["before"], None));
    assert_ne!(after["etag"], tried["etag"]);
    let events = second.run_cli_ok("events").await.out;
    assert!(events.contains("was reverted, because the trial"), "{events}");
    let history = second.run_cli_ok("settings history app/web").await.out;
    assert!(history.contains("(trial until "), "{history}");
}

#[tokio::test]
async fn confirmed_trial_is_kept() {
    let agent = Agent::start_with_cluster_in_virtual_time().await;
    agent.run_cli_ok("settings try app/web port=81 --for 2s").await;
    agent.run_cli_ok("settings try app/db port=5432 --for 2s").await;
    agent.run_cli_ok("settings confirm app/web").await;
    let polling = async {
        while agent.run_cli("settings get app/db").await.exit != Exit::NotFound {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, polling).await.expect("the trial ends");
    assert_eq!(agent.run_cli_ok("settings get app/web port").await.out, "81\n");
    for (words, exit) in [
        ("settings confirm app/web", Exit::NotFound),
        ("settings try app/web port=82 --for 2d", Exit::Usage),
        ("settings try app/web port=82 --for 0s", Exit::Usage),
    ] {
        let output = agent.run_cli(words).await;
        assert_eq!(output.exit, exit, "{words}: {output:?}");
    }
}

#[tokio::test]
async fn lag_report_shows_start_time_and_missing_changes() {
    let (first, second) = Agent::start_pair().await;
    first.run_cli_ok("settings set a x=0 --wait all").await;
    second.stop().await;
    for n in 1..=3 {
        first.run_cli_ok(&format!("settings set a x={n}")).await;
    }
    let polling = async {
        loop {
            let lag = first.run_cli_ok("settings lag --json").await.json();
            let late = &lag[1];
            // The lag can exceed three changes, because the stopped member might not have reported
            // its last state before it stopped.
            if late["since"].is_string() && late["behind"].as_u64() >= Some(3) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let result = tokio::time::timeout(DEADLINE, polling).await;
    assert!(result.is_ok(), "{:?}", first.run_cli("settings lag").await);
    assert!(first.run_cli_ok("settings lag").await.out.contains(" changes "));
}

#[tokio::test]
async fn revert_of_nothing_waits_for_no_node() {
    let (first, _second) = Agent::start_pair().await;
    for scope in ["--by pve-2 --since 1h", "--all --at 0s"] {
        let line = format!("settings revert {scope} --wait all --json");
        let outcome = first.run_cli_ok(&line).await.json();
        assert_eq!(outcome["commits"], 0, "{outcome}");
    }
}
