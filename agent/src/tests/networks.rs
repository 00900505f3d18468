//! Tests of the network pages, and of documents that lose what they refer to.

use std::time::Duration;

use peerage_api::Exit;
use serde_json::{Value, json};

use super::DEADLINE;
use super::agent::Agent;

/// Returns the state and the reason of a document on each of its nodes.
async fn states(agent: &Agent, path: &str) -> Value {
    let section = path.rsplit_once('/').unwrap().0;
    let all = agent.request(&format!("GET /api/v1/section-status/{section}"), "").await.json();
    all.as_array().unwrap().iter().find(|document| document["path"] == path).unwrap()["nodes"]
        .clone()
}

#[tokio::test]
async fn documents_fail_when_a_revert_takes_what_they_refer_to() {
    let agent = Agent::start_with_cluster_in_virtual_time().await;
    agent.run_cli_ok("settings try network/overlay type=vxlan --for 60s").await;
    agent
        .run_cli_ok("settings try notify/ops type=sendmail mailto=ops@example.org --for 60s")
        .await;
    agent.run_cli_ok("settings set network/lab type=vnet zone=overlay tag=7").await;
    agent.run_cli_ok("settings set notify/all type=matcher target=ops").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let reverted = async {
        while agent.run_cli("settings get notify/ops").await.exit != Exit::NotFound {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, reverted).await.expect("the trials end");

    for (path, lost) in [("network/lab", "overlay"), ("notify/all", "notify/ops")] {
        let state = &states(&agent, path).await[0];
        assert!(
            state["state"] == "failed" && state["reason"].to_string().contains(lost),
            "{state}"
        );
    }
    let page = agent.get_page("/network", &agent.sign_in_as_root().await).await.body;
    assert!(page.contains("The change to network/overlay was reverted"), "{page}");
    assert!(!page.contains("The change to notify/ops") && !page.contains("Active on 1"));
}

#[tokio::test]
async fn vnet_is_only_on_the_nodes_of_its_zone() {
    let (first, _second) = Agent::start_pair().await;
    first.run_cli_ok("settings set network/local type=simple nodes=pve-1").await;
    first.run_cli_ok("settings set network/lan type=vnet zone=local").await;
    assert_eq!(states(&first, "network/lan").await.as_array().unwrap().len(), 1);
    first.run_cli_ok("settings set network/local disable=true").await;
    assert_eq!(states(&first, "network/lan").await[0]["state"], json!("disabled"));
}

#[tokio::test]
async fn node_page_lists_the_interfaces_of_the_host() {
    let (first, _second) = Agent::start_pair().await;
    let page = first.get_page("/nodes/pve-2/network", &first.sign_in_as_root().await).await;
    assert!(page.status == 200 && page.body.contains("id=\"interfaces\""), "{page:?}");
    assert_eq!(first.run_cli("links pve-7 --interfaces").await.exit, Exit::NotFound);
}
