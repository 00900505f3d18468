//! Tests of API calls that one node forwards to another.

use peerage_api::Exit;
use tokio::time::{Duration, Instant};

use super::agent::Agent;

#[tokio::test]
async fn calls_are_forwarded_to_the_named_node() {
    let (first, second) = Agent::start_pair().await;
    let there = first.run_cli_ok("--node pve-2 status --json").await.json();
    assert_eq!(there["node"]["name"], "pve-2");
    assert_eq!(there["node"]["id"], second.node.id().to_string());
    let here = first.run_cli_ok("--node pve-1 status --json").await.json();
    assert_eq!(here["node"]["name"], "pve-1");
    let links = first.run_cli_ok("--node PVE-2 links --json").await.json();
    assert_eq!(links["peers"][0]["name"], "pve-1");

    // The target node performs the write, and records which node forwarded it.
    first.run_cli_ok("--node pve-2 settings set a x=1 --wait all").await;
    let history = first.run_cli_ok("settings history a --json").await.json();
    assert_eq!(history[0]["writer"], "pve-2");
    let actor = history[0]["actor"].as_str().unwrap();
    assert!(actor.ends_with(&format!(" via {}", first.node.id().short())), "{actor}");

    let reply = first.request("GET /api/v1/nodes/pve-2/members", "").await;
    assert!(reply.head.contains("x-peerage-node: pve-2"), "{reply:?}");
    assert_eq!(reply.json().as_array().unwrap().len(), 2);
    // The forwarding node must drop the target's `Connection` header, or each forwarded call would
    // close the caller's connection.
    let line = "GET /api/v1/nodes/pve-2/status HTTP/1.1\r\nhost: x\r\n\r\n";
    let last = "GET /api/v1/status HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let both = first.send_raw_request(format!("{line}{last}")).await;
    assert_eq!(both.body.matches("HTTP/1.1 200 OK").count(), 1, "a second answer: {both:?}");
    let events = first.run_cli_ok("--node pve-2 events --json").await.out;
    assert!(events.contains("pve-2"), "{events}");
}

#[tokio::test]
async fn target_errors_are_relayed_and_calls_are_forwarded_only_once() {
    let (first, _second) = Agent::start_pair().await;
    let missing = first.run_cli("--node pve-2 settings get nothing").await;
    assert_eq!(missing.exit, Exit::NotFound, "{missing:?}");
    assert_eq!(first.run_cli("--node pve-9 status").await.exit, Exit::NotFound);
    let twice = first.request("GET /api/v1/nodes/pve-2/nodes/pve-1/status", "").await;
    assert!(twice.status == 409 && twice.body.contains("cannot be forwarded again"), "{twice:?}");
    let unknown = first.request("GET /api/v1/nodes/pve-2/dance", "").await;
    assert!(unknown.status == 404 && unknown.body.contains("has no endpoint"), "{unknown:?}");
}

#[tokio::test]
async fn call_to_a_down_node_fails_fast_with_last_seen_time() {
    let first = Agent::start_with_cluster_in_virtual_time().await;
    let second = first.add_member("pve-2").await;
    second.stop().await;
    first.wait_for_members(1, "down").await;
    let begun = Instant::now();
    let output = first.run_cli("--node pve-2 status").await;
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    assert_eq!(output.exit, Exit::Unreachable, "{output:?}");
    assert!(output.err.contains("pve-2 does not answer; this node sees it as down"), "{output:?}");
    assert!(output.err.contains(" ago"), "{output:?}");
}
