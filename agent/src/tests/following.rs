//! Tests of `settings watch` when the agent is temporarily unavailable, and when changes are
//! missed.

use std::cell::Cell;
use std::path::Path;

use futures_util::future::join_all;
use peerage_api::Exit;
use peerage_api::settings::SetFields;
use peerage_cli::{CommandLine, Console, Terminal};
use serde_json::{Value, json};

use super::agent::Agent;
use super::commands::{TERMINAL, to_argv};
use super::{SharedBuffer, wait_until};
use crate::daemon::BACKUPS;

/// A value size, in bytes, so large that only four such changes fit in the agent's buffer for
/// watchers.
const LARGE_BYTES: usize = 900_000;

#[tokio::test]
async fn watch_resumes_when_the_agent_comes_back() {
    let mut agent = Agent::start_with_cluster().await;
    let out = SharedBuffer::default();
    let err = SharedBuffer::default();
    let mut console = Console::new(
        true,
        Box::new(out.clone()),
        Box::new(err),
        Box::new(std::io::empty()),
        Terminal::default(),
    );
    let socket = agent.socket.clone();
    let scenario = async {
        agent.wait_for_watchers(1).await;
        agent.run_cli_ok("settings set a x=1").await;
        wait_until("the first change is printed", || out.text().lines().count() == 1).await;
        // Make a change while the agent's socket is closed.
        agent.close_socket().await;
        agent.call_as_root(set_field_request(json!(2))).await;
        agent.open_socket().await;
        wait_until("the second change is printed", || out.text().lines().count() == 2).await;
        agent.close_socket().await;
        agent.open_socket().await;
        agent.run_cli_ok("settings unset a").await;
        wait_until("the third change is printed", || out.text().lines().count() == 3).await;
    };
    let command = CommandLine::read(to_argv("settings watch --json")).unwrap().command.unwrap();
    tokio::select! {
        exit = peerage_cli::run_command(command, peerage_cli::Client::new(&socket).with_backups(BACKUPS), &mut console) => panic!("it ended with {exit:?}"),
        () = scenario => {}
    }
    let items: Vec<Value> =
        out.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let number = |item: &Value| -> u64 {
        let (_, number) = item["id"].as_str().unwrap().split_once('-').unwrap();
        number.parse().unwrap()
    };
    let first = number(&items[0]);
    assert_eq!([number(&items[1]), number(&items[2])], [first + 1, first + 2]);
    assert_eq!(items[1]["fields"], json!({"x": 2}));
    assert_eq!((&items[2]["removed"], &items[2]["fields"]), (&json!(true), &json!(null)));
}

#[tokio::test]
async fn watch_reports_missed_changes_and_exits_unless_on_gap_continue() {
    let mut agent = Agent::start_with_cluster().await;
    let socket = agent.socket.clone();
    let watches = [
        WatchCommand::new("settings watch --json", Terminal::default(), false),
        WatchCommand::new("settings watch", Terminal::default(), false),
        WatchCommand::new("settings watch --json --on-gap continue", Terminal::default(), true),
        WatchCommand::new("settings watch", TERMINAL, true),
        WatchCommand::new("settings watch --on-gap stop", TERMINAL, false),
    ];
    let scenario = async {
        agent.wait_for_watchers(watches.len()).await;
        agent.call_as_root(set_field_request(json!("the first"))).await;
        let has_begun = |watch: &WatchCommand| watch.out.text().ends_with('\n');
        wait_until("each has a stream position", || watches.iter().all(has_begun)).await;
        let from = agent.node.changes().latest();
        agent.close_socket().await;
        // Make eight changes during the outage. The agent buffers the last five.
        for letter in ["a", "b", "c", "d", "e", "f", "g"] {
            agent.call_as_root(set_field_request(json!(letter.repeat(LARGE_BYTES)))).await;
        }
        agent.call_as_root(set_field_request(json!("the last"))).await;
        agent.open_socket().await;
        let done = |watch: &WatchCommand| {
            watch.exit_code.get().is_some() || ends_with_last_change(&watch.out)
        };
        wait_until("each has ended or printed the last change", || watches.iter().all(done)).await;
        from
    };
    let running = join_all(watches.iter().map(|watch| watch.run(&socket)));
    let from = tokio::select! {
        _ = running => panic!("all have ended"),
        from = scenario => from,
    };
    for WatchCommand { command_line, out, err, continues, exit_code: ended, .. } in &watches {
        assert_eq!(
            ended.get(),
            (!continues).then_some(Exit::Failed),
            "{command_line}: {}",
            err.text()
        );
        if command_line.contains("--json") {
            let second: Value = serde_json::from_str(out.text().lines().nth(1).unwrap()).unwrap();
            let gap = &second["gap"];
            assert_eq!((&gap["missed"], &gap["from"]), (&json!(3), &json!(from)));
        } else {
            assert!(
                err.text().contains("missed 3 of the entries"),
                "{command_line}: {}",
                err.text()
            );
        }
        assert_eq!(ends_with_last_change(out), *continues, "{command_line}");
    }
}

/// A running watch command, with its output and exit code.
struct WatchCommand {
    command_line: &'static str,
    terminal: Terminal,
    /// Whether the command is expected to keep running after it has missed changes.
    continues: bool,
    out: SharedBuffer,
    err: SharedBuffer,
    exit_code: Cell<Option<Exit>>,
}

impl WatchCommand {
    fn new(command_line: &'static str, terminal: Terminal, continues: bool) -> Self {
        let out = SharedBuffer::default();
        let err = SharedBuffer::default();
        Self { command_line, terminal, continues, out, err, exit_code: Cell::default() }
    }

    async fn run(&self, socket: &Path) {
        let out = Box::new(self.out.clone());
        let err = Box::new(self.err.clone());
        let json = self.command_line.contains("--json");
        let mut console = Console::new(json, out, err, Box::new(std::io::empty()), self.terminal);
        let command = CommandLine::read(to_argv(self.command_line)).unwrap().command.unwrap();
        self.exit_code.set(Some(
            peerage_cli::run_command(
                command,
                peerage_cli::Client::new(socket).with_backups(BACKUPS),
                &mut console,
            )
            .await,
        ));
    }
}

/// Returns whether the last line of the output is the test's final change. Only the tail of the
/// output is examined, because earlier changes are very large.
fn ends_with_last_change(output: &SharedBuffer) -> bool {
    let text = output.0.lock().unwrap();
    let end = String::from_utf8_lossy(&text[text.len().saturating_sub(500)..]).into_owned();
    let mut lines = end.rsplit('\n');
    let whole = lines.next() == Some("");
    let last = lines.next().unwrap_or_default();
    whole && lines.next().is_some() && last.contains("the last")
}

fn set_field_request(value: Value) -> SetFields {
    let set = [("x".to_owned(), value)].into();
    SetFields { path: "a".into(), set, ..SetFields::default() }
}
