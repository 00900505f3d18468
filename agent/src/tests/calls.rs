//! Tests of API calls that one node forwards to another.

use peerage_proto::api::Exit;
use tokio::time::{Duration, Instant};

use super::agent::Agent;

#[tokio::test]
async fn what_only_another_node_knows_is_told_through_this_one() {
    let (first, second) = Agent::pair().await;
    let there = first.do_it("--node pve-2 status --json").await.json();
    assert_eq!(there["node"]["name"], "pve-2");
    assert_eq!(there["node"]["id"], second.node.id().to_string());
    let here = first.do_it("--node pve-1 status --json").await.json();
    assert_eq!(here["node"]["name"], "pve-1");
    let links = first.do_it("--node PVE-2 links --json").await.json();
    assert_eq!(links["peers"][0]["name"], "pve-1");

    // The target node performs the write, and records which node forwarded it.
    first.do_it("--node pve-2 settings set a x=1 --wait all").await;
    let history = first.do_it("settings history a --json").await.json();
    assert_eq!(history[0]["writer"], "pve-2");
    let actor = history[0]["actor"].as_str().unwrap();
    assert!(actor.ends_with(&format!(" via {}", first.node.id().short())), "{actor}");

    let reply = first.ask("GET /api/v1/nodes/pve-2/members", "").await;
    assert!(reply.head.contains("x-peerage-node: pve-2"), "{reply:?}");
    assert_eq!(reply.json().as_array().unwrap().len(), 2);
    // The target's `Connection` header is not passed on, or each call would close the caller's
    // connection.
    let line = "GET /api/v1/nodes/pve-2/status HTTP/1.1\r\nhost: x\r\n\r\n";
    let last = "GET /api/v1/status HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let both = first.send(format!("{line}{last}")).await;
    assert_eq!(both.body.matches("HTTP/1.1 200 OK").count(), 1, "a second answer: {both:?}");
    let events = first.do_it("--node pve-2 events --json").await.out;
    assert!(events.contains("pve-2"), "{events}");
}

#[tokio::test]
async fn a_refusal_comes_from_the_node_that_acts_and_no_call_is_forwarded_twice() {
    let (first, _second) = Agent::pair().await;
    let missing = first.run("--node pve-2 settings get nothing").await;
    assert_eq!(missing.exit, Exit::NotFound, "{missing:?}");
    assert_eq!(first.run("--node pve-9 status").await.exit, Exit::NotFound);
    let twice = first.ask("GET /api/v1/nodes/pve-2/nodes/pve-1/status", "").await;
    assert!(twice.status == 409 && twice.body.contains("forwarded no further"), "{twice:?}");
    let unknown = first.ask("GET /api/v1/nodes/pve-2/dance", "").await;
    assert!(unknown.status == 404 && unknown.body.contains("in version "), "{unknown:?}");
}

#[tokio::test]
async fn an_older_node_that_knows_no_calls_is_said_to_be_so() {
    let first = Agent::founder().await;
    let _second = first.with_older_member("pve-2").await;
    let said = first.run("--node pve-2 status").await;
    assert_eq!(said.exit, Exit::Refused, "{said:?}");
    assert!(said.err.contains("pve-2 runs an older version"), "{said:?}");
    assert!(said.err.contains("update pve-2"), "{said:?}");
}

#[tokio::test]
async fn a_node_that_is_gone_delays_nobody_and_is_told_with_its_age() {
    let (first, second) = Agent::pair().await;
    second.stop().await;
    first.sees(1, "down").await;
    let begun = Instant::now();
    let said = first.run("--node pve-2 status").await;
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    assert_eq!(said.exit, Exit::Unreachable, "{said:?}");
    assert!(said.err.contains("pve-2 does not answer; this node sees it down"), "{said:?}");
    assert!(said.err.contains(" ago"), "{said:?}");
}
