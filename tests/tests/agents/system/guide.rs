//! Runs the commands in the guide exactly as written.
//!
//! A topic's `sh` code blocks run in order in one shell, and its `sh other` blocks run against a
//! second host. Commands that need root, a terminal or a network are in `text` blocks.

use std::fs;
use std::process::Command;

use peerage_tests::ports::ReservedPorts;
use peerage_tests::{Agent, ProcessOutput, binary};

/// Timeout for the commands of one topic, in seconds.
const TOPIC_TIMEOUT: &str = "120";

/// Starts two hosts for a topic of the guide and forms a cluster from them. The topics
/// `first-steps` and `joining` do part or all of that setup themselves.
fn hosts_for_topic(topic: &str) -> [Agent; 2] {
    let hosts = ["pve-1", "pve-2"].map(Agent::start);
    if topic != "first-steps" {
        hosts[0].create_cluster("Home Lab");
    }
    if !["first-steps", "joining"].contains(&topic) {
        hosts[1].join(&hosts[0].create_join_token(serde_json::json!({}))).expect("it joins");
    }
    hosts
}

/// Returns the runnable code blocks of a Markdown text. Each is a pair of a flag, which is true if
/// the block runs on the second host, and the commands.
fn shell_blocks(text: &str) -> Vec<(bool, String)> {
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some(fence) = line.strip_prefix("```") else { continue };
        let body: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        if fence == "sh" || fence == "sh other" {
            blocks.push((fence == "sh other", body.join("\n")));
        }
    }
    blocks
}

#[test]
fn guide_commands_succeed() {
    let folder = binary::workspace_root().join("agent/guide");
    let mut topics: Vec<_> =
        fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    topics.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    topics.sort();
    let mut ran = 0;
    for file in topics {
        let topic = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let blocks = shell_blocks(&fs::read_to_string(&file).unwrap());
        if blocks.is_empty() {
            continue;
        }
        let hosts = hosts_for_topic(&topic);
        // No topic may listen on a fixed port.
        let ports = ReservedPorts::reserve_any();
        let port = format!("proxmox_api_port={}", ports.port() + 1);
        if topic == "proxmox-api" {
            assert_eq!(hosts[0].run_cli(&["settings", "set", "options", &port]).code, 0);
        }
        let block = |(is_other, commands): &(bool, String)| {
            let socket = hosts[usize::from(*is_other)].socket();
            format!("export PEERAGE_SOCKET={}\n{commands}\n", socket.display())
        };
        let script: String = blocks.iter().map(block).collect();
        let home = tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap();
        let programs = binary::peerage_binary().parent().unwrap().display().to_string();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("timeout");
        bash.args([TOPIC_TIMEOUT, "bash", "-euo", "pipefail", "-c", &script]);
        bash.current_dir(home.path()).env("PATH", path);
        let done = ProcessOutput::run(&mut bash, "");
        assert_eq!(done.code, 0, "{topic}: {script}\n{}\n{}", done.stdout, done.stderr);
        ran += blocks.len();
    }
    assert!(ran > 20, "{ran} blocks");
}
