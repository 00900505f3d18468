//! Slow stream readers and hung agents: both must be reported.

use std::io::{self, BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use peerage_tests::agent::{kill_on_parent_exit, wait_with_timeout};
use peerage_tests::wait::{POLL, SOON};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Path of a marker document. It is written repeatedly until the watching CLI process reports it,
/// which shows that the process has subscribed.
const BEGIN: &str = "the-begin";

#[test]
fn agent_restart_is_reported_as_gap() {
    let mut agent = Agent::start("pve-1");
    agent.create_cluster("north");
    for args in [&["settings", "watch", "--json"][..], &["events", "--follow", "--json"]] {
        let mut follower = Follower::spawn_and_subscribe(&agent, args);
        agent.stop();
        agent.restart();
        let mut last = Value::Null;
        while let Some(item) = follower.next_item() {
            last = item;
        }
        let gap = &last["gap"];
        assert!(gap["missed"].is_null() && gap["from"].is_string(), "{args:?}: {last}");
        assert!(gap["message"].as_str().unwrap().contains("has restarted"), "{gap}");
        assert_eq!(follower.wait_for_exit_code(), Some(1), "{args:?}");
    }
}

/// `status`, `members` and `get` must time out with an error if the agent process is stopped.
#[test]
fn hung_agent_times_out_and_follower_resumes() {
    let fleet = Fleet::create(1);
    let agent = &fleet[0];
    agent.set_fields("a/b", json!({"x": 1}));
    let mut watch = Follower::spawn_and_subscribe(agent, &["settings", "watch", "--json"]);

    agent.pause();
    let process = format!("the agent (pid {}) does not answer", agent.pid());
    thread::scope(|scope| {
        for args in [&["status"][..], &["members"], &["settings", "get", "a/b"], &["events"]] {
            let process = process.as_str();
            scope.spawn(move || {
                agent
                    .run_cli(args)
                    .assert_exit(5)
                    .assert_stderr_contains(&[process, "systemctl restart peerage"]);
            });
        }
    });
    agent.resume();

    // The watching CLI process must reconnect and resume from its last position.
    agent.set_fields("a/b", json!({"x": 3}));
    let item = watch.next_item().expect("it goes on");
    assert_eq!((&item["path"], &item["set"]["x"]), (&json!("a/b"), &json!(3)));
}

/// A CLI process that follows a stream. The test controls when its output is read.
struct Follower {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Follower {
    /// Starts the command and waits until it has subscribed.
    fn spawn_and_subscribe(agent: &Agent, args: &[&str]) -> Self {
        let mut command = agent.cli_command(args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        kill_on_parent_exit(&mut command);
        let mut child = command.spawn().expect("the command starts");
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let follows = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                // The command only sees changes made after it has subscribed, so keep writing until
                // it reports one.
                while !follows.load(Ordering::Relaxed) {
                    agent.set_fields(BEGIN, json!({ "now": format!("{:?}", Instant::now()) }));
                    thread::sleep(POLL);
                }
            });
            let began = |line: &io::Result<String>| line.as_ref().unwrap().contains(BEGIN);
            assert!(lines.by_ref().any(|line| began(&line)), "it ended before it began");
            follows.store(true, Ordering::Relaxed);
        });
        Self { child, lines }
    }

    /// Returns the next item that is not about [`BEGIN`], or `None` if the command has exited.
    fn next_item(&mut self) -> Option<Value> {
        let mut items = self.lines.by_ref().map(|line| line.unwrap());
        let line = items.find(|line| !line.contains(BEGIN))?;
        Some(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}")))
    }

    /// Waits for the command to exit and returns its exit code.
    fn wait_for_exit_code(&mut self) -> Option<i32> {
        wait_with_timeout(&mut self.child, SOON).expect("it ends").code()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    /// Number of changes of [`CHANGE_BYTES`] each, enough to overflow the agent's buffer and all pipes.
    const CHANGES: u64 = 600;
    const CHANGE_BYTES: usize = 16 * 1024;

    /// Returns the sequence number of a stream position.
    fn sequence_number(id: &Value) -> u64 {
        id.as_str().unwrap().split_once('-').unwrap().1.parse().unwrap()
    }

    mod long {
        use super::*;

        /// A slow consumer must not miss changes silently.
        #[test]
        fn slow_reader_gets_the_number_of_missed_changes() {
            for (options, goes_on) in [(&[][..], false), (&["--on-gap", "continue"], true)] {
                let agent = Agent::start("pve-1");
                agent.create_cluster("north");
                let mut watch = Follower::spawn_and_subscribe(
                    &agent,
                    &[&["settings", "watch", "--json"], options].concat(),
                );

                for n in 1..=CHANGES {
                    // Use a different value each time, because a write that changes nothing is skipped.
                    let text = n.to_string().repeat(CHANGE_BYTES / n.to_string().len());
                    agent.set_fields("much", json!({"n": n, "text": text}));
                }
                agent.set_fields("last", json!({"x": 0}));

                let mut received = 0;
                let mut missed = 0;
                while let Some(item) = watch.next_item() {
                    let Some(gap) = item.get("gap") else {
                        received += 1;
                        if item["path"] == "last" {
                            break;
                        }
                        assert_eq!(
                            item["set"]["n"],
                            received + missed,
                            "each change is delivered or counted"
                        );
                        continue;
                    };
                    missed += gap["missed"].as_u64().unwrap();
                    assert!(gap["message"].as_str().unwrap().contains("missed"), "{gap}");
                    let [from, to] = ["from", "to"].map(|end| sequence_number(&gap[end]));
                    assert_eq!(to - from, missed, "one gap, and where it goes on: {gap}");
                }
                assert!(missed > 0, "nothing was missed: the test is too small");
                if goes_on {
                    assert_eq!(received + missed, CHANGES + 1);
                } else {
                    assert_eq!(watch.wait_for_exit_code(), Some(1), "it ends at the gap");
                }
            }
        }
    }
}
