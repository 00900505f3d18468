//! Tests of `peerage helper allow`, `deny` and `list`, and of `--allow`.

use std::fs;

use peerage_api::Exit;
use peerage_cli::{Command, CommandLine};
use serde_json::json;

use super::agent::Agent;
use super::commands::{TERMINAL, to_argv};

#[tokio::test]
async fn allow_lists_the_documents_for_this_node_and_asks() {
    let (agent, _other) = Agent::start_pair().await;
    let file = agent.folder().join("allowed.toml");
    let documents = json!({"documents": [
        {"path": "storage/here", "fields": {"type": "dir", "path": "/mnt/a"}},
        {"path": "storage/off", "fields": {"type": "dir", "path": "/mnt/b", "disable": true}},
        {"path": "network/far", "fields": {"type": "simple", "nodes": ["pve-2"]}},
        {"path": "network/lan", "fields": {"type": "vnet", "zone": "far"}},
        {"path": "timetable", "fields": {"a": 1}},
    ]});
    assert_eq!(agent.request("POST /api/v1/apply", &documents.to_string()).await.status, 200);
    let allow = format!("helper allow storage network time --config {}", file.display());
    let declined = agent.run_cli_with_input(&allow, "n\n", TERMINAL).await;
    assert!(declined.err.contains("on this node: storage/here\n"), "{declined:?}");
    assert!(declined.exit == Exit::Refused && !file.exists(), "{declined:?}");
    assert_eq!(agent.run_cli_with_input(&allow, "y\n", TERMINAL).await.exit, Exit::Done);
    assert_eq!(agent.run_cli_ok(&format!("{allow} --json")).await.json()["changed"], false);

    agent.run_cli_ok(&format!("helper --config {} deny storage", file.display())).await;
    let list = format!("helper list --json --config {}", file.display());
    let listed = agent.run_cli_ok(&list).await.json();
    assert_eq!((&listed[0]["name"], &listed[0]["allowed"]), (&json!("storage"), &json!(false)));
    assert_eq!(listed[1]["allowed"], true);
    let again = agent.run_cli_with_input(&format!("{allow} --yes --json"), "", TERMINAL).await;
    assert_eq!(again.json()["documents"], json!(["storage/here"]));
}

#[tokio::test]
async fn allow_needs_neither_a_cluster_nor_an_agent() {
    let mut agent = Agent::start().await;
    let config = format!("--config {}", agent.folder().join("allowed.toml").display());
    let output = agent.run_cli_ok(&format!("helper allow hosts {config}")).await;
    assert!(output.err.contains("not in a cluster"), "{output:?}");
    agent.close_socket().await;
    let output = agent.run_cli_ok(&format!("helper allow guests {config}")).await;
    assert!(output.err.contains("cannot list") && output.err.contains("guests: allowed"));
}

#[tokio::test]
async fn create_and_join_check_the_allowlist_first_and_edit_it_last() {
    let first = Agent::start().await;
    let second = Agent::start().await;
    let file = first.folder().join("allowed.toml");
    let option = format!("--helper-config {}", file.display());
    let remote = first.run_cli(&format!("--node pve-2 create lab --allow hosts {option}")).await;
    assert!(remote.exit == Exit::Usage && remote.err.contains("--node"), "{remote:?}");
    let remote = format!("--node pve-2 helper allow hosts --config {}", file.display());
    assert_eq!(first.run_cli(&remote).await.exit, Exit::Usage);
    let folder = format!("create lab --allow hosts --helper-config {}", first.folder().display());
    assert_eq!(first.run_cli(&folder).await.exit, Exit::Failed);
    assert!(!file.exists() && first.node.membership().is_none());

    let created = first.run_cli_ok(&format!("create lab --json --allow network {option}")).await;
    assert_eq!(created.json()["datacenter"]["name"], "lab");
    first.run_cli_ok("settings set hosts domain=example.org").await;
    let token = first.run_cli_ok("invite").await.out;
    let join = format!("join {} --name pve-2 --allow hosts,http-01 {option}", token.trim());
    second.run_cli_ok(&format!("{join} --check")).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), "[network]\n");
    let joined = second.run_cli_ok(&join).await;
    assert!(joined.err.contains("on this node: hosts\n"), "{joined:?}");
    assert!(fs::read_to_string(&file).unwrap().contains("[follow.hosts]"));
}

#[test]
fn helper_without_a_subcommand_still_serves() {
    let read = |line| CommandLine::read(to_argv(line)).map(|line| line.command);
    assert!(matches!(read("helper --config a --listen b"), Ok(Some(Command::Helper(_)))));
    assert!(matches!(read("helper list"), Ok(Some(Command::Allowlist(_)))));
    for wrong in ["helper allow", "helper allow all", "helper --listen b list"] {
        assert_eq!(read(wrong).err(), Some(Exit::Usage), "{wrong}");
    }
}
