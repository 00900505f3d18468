//! What the guide shows can be done as it is written there.
//!
//! The blocks of a topic that are fenced as `sh` run in their order in one shell, those fenced as
//! `sh other` on a second host. What needs root, a terminal or a network is fenced as `text`.

use std::fs;
use std::process::Command;

use peerage_tests::{Agent, Ran, binary};

/// How long the commands of a topic may take, in seconds.
const TOPIC_MAX: &str = "120";

/// The hosts before the commands of a topic: the first two topics begin earlier.
fn hosts(topic: &str) -> [Agent; 2] {
    let hosts = ["pve-1", "pve-2"].map(Agent::start);
    if topic != "first-steps" {
        hosts[0].create("Home Lab");
    }
    if !["first-steps", "joining"].contains(&topic) {
        hosts[1].join(&hosts[0].invite(serde_json::json!({}))).expect("it joins");
    }
    hosts
}

/// The blocks of a text that are to run: whether on the second host, and the commands.
fn blocks(text: &str) -> Vec<(bool, String)> {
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
fn the_commands_of_the_guide_do_what_it_says() {
    let folder = binary::workspace().join("agent/guide");
    let mut topics: Vec<_> =
        fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    topics.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    topics.sort();
    let mut ran = 0;
    for file in topics {
        let topic = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let blocks = blocks(&fs::read_to_string(&file).unwrap());
        if blocks.is_empty() {
            continue;
        }
        let hosts = hosts(&topic);
        let block = |(is_other, commands): &(bool, String)| {
            let socket = hosts[usize::from(*is_other)].socket();
            format!("export PEERAGE_SOCKET={}\n{commands}\n", socket.display())
        };
        let script: String = blocks.iter().map(block).collect();
        let home = tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap();
        let programs = binary::peerage().parent().unwrap().display().to_string();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("timeout");
        bash.args([TOPIC_MAX, "bash", "-euo", "pipefail", "-c", &script]);
        bash.current_dir(home.path()).env("PATH", path);
        let done = Ran::run(&mut bash, "");
        assert_eq!(done.code, 0, "{topic}: {script}\n{}\n{}", done.stdout, done.stderr);
        ran += blocks.len();
    }
    assert!(ran > 20, "{ran} blocks");
}
