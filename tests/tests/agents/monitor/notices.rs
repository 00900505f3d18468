//! Notices, the conditions that need an operator: shown on every node, with events when they begin
//! and end, and logged once.

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::{Value, json};

/// Number of writes that fail on the full disk. They must not be logged individually.
const REFUSED_WRITES: usize = 40;

/// File size limit for the agent, in bytes: larger than its log and smaller than its journal.
const FILE_BYTES: u64 = 150_000;

/// A full disk must raise a notice instead of logging every failed write.
#[test]
fn full_disk_notice_shows_on_all_nodes_and_is_logged_once() {
    let fleet = Fleet::create(2);
    for n in 0..5 {
        fleet[0].set_fields(&format!("a/b{n}"), json!({ "x": "y".repeat(50_000) }));
    }
    fleet.wait_converged();

    set_rlimit(&fleet[0], Resource::Fsize, Some(FILE_BYTES));
    for n in 0..REFUSED_WRITES {
        fleet[0].try_set_fields("a/b", json!({ "x": n })).unwrap_err();
    }
    let notice = until("it shows", SOON, || find_notice(&fleet[0], "disk"), Value::is_object);
    let health = || fleet[0].client().request("GET", "/healthz", None).unwrap();
    assert_eq!((health().status, &health().body["ready"]), (503, &json!(false)));
    assert!(notice["message"].as_str().unwrap().contains("journal"), "{notice}");
    assert!(notice["hint"].as_str().unwrap().contains("LimitFSIZE"), "{notice}");
    assert!(notice["times"].as_u64().unwrap() >= REFUSED_WRITES as u64, "{notice}");
    let seen = || member_row(&fleet[1], "pve-1");
    let reported = until("the other one shows it", LATER, seen, |row| row["notices"] != json!([]));
    assert_eq!(reported["notices"][0]["kind"], "disk", "{reported}");
    assert_eq!(reported["message"], reported["notices"][0]["message"], "{reported}");
    let shown = fleet[0].run_cli(&["status"]).assert_exit(0);
    shown.assert_stderr_contains(&["journal", "LimitFSIZE", "times since"]);

    for n in 0..3 {
        fleet[1].set_fields("a/pushed", json!({ "x": n }));
    }
    let waited =
        fleet[1].run_cli(&["settings", "set", "a/c", "x=1", "--wait", "all", "--timeout", "1s"]);
    waited.assert_exit(6).assert_stderr_contains(&["pve-1 reports:", "journal"]);
    let lag = fleet[1].run_cli(&["settings", "lag", "--json"]).assert_exit(0).json();
    assert!(lag[0]["message"].to_string().contains("journal"), "{lag}");

    set_rlimit(&fleet[0], Resource::Fsize, None);
    // The agent must notice by itself that the disk is writable again, without a write from the
    // user.
    until("it is over", LATER, || self::find_notice(&fleet[0], "disk"), Value::is_null);
    assert_eq!(health().status, 200);
    until("the other one sees it", LATER, seen, |row| row["notices"] == json!([]));
    let events = events_of_kind(&fleet[0], "disk");
    let how: Vec<_> = events.iter().map(|event| event["data"]["notice"].clone()).collect();
    assert_eq!(how, ["begins", "ends"], "{events:?}");
    let log = fleet[0].log_tail();
    let lines = log.lines().filter(|line| line.contains("cannot write")).count();
    assert!((1..=2).contains(&lines), "{lines} lines of it in the log: {log}");
    fleet[0].set_fields("a/b", json!({ "x": 1 }));
}

/// If the seed admitted a joiner whose disk is full, the cluster would have a member that is never
/// reachable.
#[test]
fn joiner_with_full_disk_is_not_admitted() {
    let mut fleet = Fleet::create(1);
    for n in 0..5 {
        fleet[0].set_fields(&format!("a/b{n}"), json!({ "x": "y".repeat(50_000) }));
    }
    let joiner = Agent::start("pve-2");
    set_rlimit(&joiner, Resource::Fsize, Some(FILE_BYTES));
    let token = fleet[0].create_join_token(json!({}));
    let refused = joiner.run_cli(&["join", &token]).assert_exit(1);
    refused.assert_stderr_contains(&[
        "this node cannot store the data from pve-1",
        "journal",
        "LimitFSIZE",
    ]);
    assert_eq!(fleet[0].members().len(), 1, "{:?}", fleet[0].members());
    assert_eq!(joiner.status()["datacenter"], Value::Null);

    set_rlimit(&joiner, Resource::Fsize, None);
    joiner.run_cli(&["join", &token]).assert_exit(0);
    fleet.push(joiner);
    fleet.wait_all_alive();
    fleet.wait_converged();
}

/// Sets a soft resource limit of the agent process. `None` means unlimited.
fn set_rlimit(agent: &Agent, resource: Resource, current: Option<u64>) {
    let pid = Pid::from_raw(agent.pid().cast_signed()).unwrap();
    let limit = Rlimit { current, maximum: getrlimit(resource).maximum };
    prlimit(Some(pid), resource, limit).unwrap();
}

fn find_notice(agent: &Agent, kind: &str) -> Value {
    let status = agent.status();
    let notices = status["notices"].as_array().into_iter().flatten();
    notices.into_iter().find(|notice| notice["kind"] == kind).cloned().unwrap_or_default()
}

fn member_row(agent: &Agent, name: &str) -> Value {
    agent.members().into_iter().find(|member| member["name"] == name).unwrap_or_default()
}

fn events_of_kind(agent: &Agent, kind: &str) -> Vec<Value> {
    let reported = agent.run_cli(&["events", "--json"]).assert_exit(0).stdout;
    let events = reported.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.filter(|event| event["kind"] == kind).collect()
}

#[cfg(feature = "system")]
mod system {
    use std::collections::BTreeSet;
    use std::fs;

    use peerage_tests::netlab::NetworkFault;
    use peerage_tests::{Lab, Layout};

    use super::*;

    #[test]
    fn node_with_full_disk_keeps_relaying() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
        let fleet = Fleet::create_in_lab(&lab);
        fleet[0].set_fields("a/large", json!({ "x": "y".repeat(FILE_BYTES as usize) }));
        fleet.wait_converged();
        set_rlimit(&fleet[2], Resource::Fsize, Some(FILE_BYTES));
        fleet[2].try_set_fields("a/b", json!({ "x": 0 })).unwrap_err();
        lab.inject(NetworkFault::PairCut(0, 1));

        fleet[0].set_fields("a/b", json!({ "x": 1 }));

        until("it arrives", LATER, || fleet[1].document_fields("a/b"), |fields| fields["x"] == 1);
        set_rlimit(&fleet[2], Resource::Fsize, None);
        fleet.wait_converged();
    }

    /// Descriptor exhaustion must raise a notice instead of flooding the log.
    #[test]
    fn descriptor_exhaustion_raises_notice_until_resolved() {
        let agent = Agent::start("pve-1");
        let open = fs::read_dir(format!("/proc/{}/fd", agent.pid())).unwrap().count() as u64;
        set_rlimit(&agent, Resource::Nofile, Some(open + 1));

        let notice =
            until("it shows", LATER, || find_notice(&agent, "descriptors"), Value::is_object);
        assert!(notice["message"].as_str().unwrap().contains("file descriptors"), "{notice}");
        // Excess connections are refused without flooding the log.
        let waiting: Vec<_> = (0..4)
            .filter_map(|_| std::os::unix::net::UnixStream::connect(agent.socket()).ok())
            .collect();
        drop(waiting);
        set_rlimit(&agent, Resource::Nofile, Some(open * 10));
        until("it is over", LATER, || self::find_notice(&agent, "descriptors"), Value::is_null);
        let events = events_of_kind(&agent, "descriptors");
        assert_eq!(events.len(), 2, "{events:?}");
        let log = agent.log_tail();
        // Whatever else opens a file in that time may warn too, but only once.
        let warnings =
            Vec::from_iter(log.lines().filter_map(|line| Some(line.split_once("WARN")?.1)));
        assert_eq!(BTreeSet::from_iter(&warnings).len(), warnings.len(), "{log}");
        assert_eq!(
            warnings.iter().filter(|it| it.contains("file descriptors")).count(),
            1,
            "{log}"
        );
    }
}
