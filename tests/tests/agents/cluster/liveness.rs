//! Failure detection: the state that each member sees for the others.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use peerage_tests::agent::kill_on_parent_exit;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::Value;

#[test]
fn member_list_is_identical_on_all_nodes() {
    let fleet = Fleet::create(3);
    let names = |agent: &Agent| {
        let members = agent.members();
        assert_eq!(members.iter().filter(|member| member["self"] == true).count(), 1);
        let named = |m: &Value| (m["name"].to_string(), m["id"].to_string());
        members.iter().map(named).collect::<Vec<_>>()
    };
    for agent in fleet.iter() {
        assert_eq!(names(agent), names(&fleet[0]));
    }
}

/// A peer's version must be known as soon as it is connected, from the handshake. It must not
/// depend on the node metadata, which arrives seconds later.
#[test]
fn member_version_is_known_from_the_handshake() {
    let mut fleet = Fleet::create(2);
    let all_direct = |rows: &Vec<Value>| {
        let others = rows.iter().filter(|row| row["self"] == false);
        others.clone().count() == 1 && others.clone().all(|row| row["path"] == "direct")
    };
    for round in 0..5 {
        fleet.kill_agents(&[1]);
        fleet[1].restart();
        let look = || fleet[1].members();
        for row in until("the other is reached", LATER, look, all_direct) {
            assert!(row["version"].is_string(), "round {round}: {row}");
        }
    }
}

#[test]
fn graceful_stop_is_reported_as_such() {
    let mut fleet = Fleet::create(3);
    assert!(fleet.take_agent(2).stop().success());
    let leave_message = "the agent on pve-3 was stopped".to_owned();
    for agent in fleet.iter() {
        let messages = || event_messages(agent, "pve-3");
        until("the stop is reported", SOON, messages, |all| all.contains(&leave_message));
    }
}

#[test]
fn failure_is_reported_once_per_node_with_reason() {
    let mut fleet = Fleet::create(4);
    let before: Vec<usize> =
        fleet.iter().map(|agent| event_messages(agent, "pve-1").len()).collect();
    fleet.kill_agents(&[0]);
    drop(fleet.take_agent(0));
    fleet.wait_for_member_state("pve-1", &["down"], LATER);

    let (mut witnesses, mut asked_others) = (0, 0);
    for (agent, before) in fleet.iter().zip(&before[1..]) {
        let messages = event_messages(agent, "pve-1").split_off(*before);
        let downs: Vec<_> =
            messages.iter().filter(|message| message.starts_with("pve-1 is offline: ")).collect();
        assert_eq!(downs.len(), 1, "{messages:?}");
        // One member detects the failure. The others learn of it by gossip or detect it
        // concurrently.
        let found_by = downs[0].strip_prefix("pve-1 is offline: reported by pve-");
        let saw_it = downs[0].contains("got no response in ");
        assert!(saw_it || found_by.is_some(), "{downs:?}");
        witnesses += usize::from(saw_it);
        asked_others += usize::from(downs[0].contains(", directly or through pve-"));
        let shown = agent.members().into_iter().find(|member| member["name"] == "pve-1").unwrap();
        let why = downs[0].strip_prefix("pve-1 is offline: ").unwrap();
        assert!(shown["message"].as_str().unwrap().starts_with(why), "{shown:#}");
        assert!(agent.log_tail().contains(downs[0].as_str()), "the journal says the same");
    }
    assert!(witnesses > 0, "somebody saw it");
    assert!(asked_others > 0, "and asked the others, too");
}

#[test]
fn paused_node_is_down_until_resumed() {
    let mut fleet = Fleet::create(3);
    fleet[1].pause();
    let paused = fleet.take_agent(1);
    fleet.wait_for_member_state("pve-2", &["down"], LATER);
    paused.resume();
    fleet.push(paused);
    fleet.wait_all_alive();
}

#[test]
fn members_watch_shows_node_going_down() {
    let mut fleet = Fleet::create(2);
    let mut command = fleet[0].cli_command(&["members", "--follow"]);
    kill_on_parent_exit(&mut command);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let output = BufReader::new(watch.stdout.take().unwrap());
    let (lines, seen) = mpsc::channel();
    thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|l| lines.send(l)));
    let wait_for = |state: &str| {
        let deadline = Instant::now() + LATER;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            match seen.recv_timeout(left) {
                Ok(line) if line.contains("pve-2") && line.contains(state) => return,
                Ok(_) => {}
                Err(_) => break,
            }
        }
        panic!("pve-2 was not shown {state}");
    };
    wait_for("alive");

    fleet.kill_agents(&[1]);

    wait_for("down");
    watch.kill().unwrap();
    watch.wait().unwrap();
}

/// Returns the messages of the agent's events about node `name`, or about all nodes if it is empty.
fn event_messages(agent: &Agent, name: &str) -> Vec<String> {
    let printed = agent.run_cli(&["--json", "events"]).assert_exit(0).stdout;
    let events = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let events = events.filter(|event| name.is_empty() || event["node"] == name);
    events.map(|event| event["message"].as_str().unwrap_or_default().to_owned()).collect()
}

/// The same faults with limits on real time. `agent_sim` checks those limits in virtual time.
#[cfg(feature = "system")]
mod long {
    use std::time::Duration;

    use peerage_tests::freeze::Freezes;

    use super::*;

    /// Maximum time from the stop signal until all nodes have seen the leave message.
    const LEAVE_LATENCY_MAX: Duration = Duration::from_millis(200);

    /// Number of attempts to meet a time limit. Only the fastest attempt is judged, since load on the
    /// test machine can only add latency.
    const TRIES: usize = 5;

    /// Maximum actual duration of an intended one-second freeze. A freeze that took longer is repeated.
    const FREEZE_MAX: Duration = Duration::from_millis(1_050);

    /// Maximum time until all five nodes detect a kill, on a loaded machine.
    const DOWN_WITHIN: Duration = Duration::from_secs(5);

    #[test]
    fn graceful_stop_is_seen_by_all_immediately() {
        let mut fleet = Fleet::create(5);
        let (mut best, mut name) = (Duration::MAX, String::new());
        for _ in 0..TRIES {
            let started = Instant::now();
            fleet[2].request_stop();
            let mut stopped = fleet.take_agent(2);
            name = stopped.name().to_owned();
            fleet.wait_for_member_state(&name, &["down"], SOON);
            best = best.min(started.elapsed());
            let status = stopped.wait_for_exit();
            assert!(status.success(), "{status}");
            if best <= LEAVE_LATENCY_MAX {
                break;
            }
            stopped.restart();
            fleet.push(stopped);
            fleet.wait_all_alive();
        }
        assert!(best <= LEAVE_LATENCY_MAX, "{best:?}");
        for agent in fleet.iter() {
            let leave_message = format!("the agent on {name} was stopped");
            assert!(event_messages(agent, &name).contains(&leave_message));
        }
    }

    #[test]
    fn one_second_freeze_causes_no_false_positive() {
        let fleet = Fleet::create(5);
        let downs = || -> Vec<String> {
            let messages = fleet.iter().flat_map(|agent| event_messages(agent, ""));
            messages.filter(|message| message.contains(" down: ")).collect()
        };
        let mut freezes = Freezes::new(fleet.len(), FREEZE_MAX);
        while freezes.remaining() > 0 {
            let (before, frozen) = (downs(), &fleet[freezes.remaining() - 1]);
            let is_short = freezes.freeze_and_thaw(|| frozen.pause(), || frozen.resume());
            fleet.wait_all_alive();
            if is_short {
                assert_eq!(downs(), before);
            }
        }
    }

    #[test]
    fn a_killed_node_is_down_on_all_of_five_within_five_seconds() {
        let mut fleet = Fleet::create(5);
        let mut best = Duration::MAX;
        for _ in 0..TRIES {
            let started = Instant::now();
            fleet.kill_agents(&[0]);
            let mut killed = fleet.take_agent(0);
            let name = killed.name().to_owned();
            fleet.wait_for_member_state(&name, &["down"], LATER);
            best = best.min(started.elapsed());
            for agent in fleet.iter() {
                assert_eq!(agent.status()["members"]["down"], 1, "nobody else is called down");
            }

            killed.restart();

            fleet.push(killed);
            fleet.wait_all_alive();
            if best <= DOWN_WITHIN {
                break;
            }
        }
        assert!(best <= DOWN_WITHIN, "{best:?}");
    }
}
