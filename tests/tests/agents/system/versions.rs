//! Mixed-version clusters: the binary under test together with an older release.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::patience::{LATER, SOON, until};
use peerage_tests::{Agent, Client, Fleet, Verdicts, binary, missing};
use serde_json::{Value, json};

/// Number of nodes in the rolling upgrade.
const NODES: usize = 5;

/// Number of writes on each node between two upgrade steps.
const WRITES: u64 = 10;

/// Delay between writes. Each write is an event on every node, and an agent keeps only a few
/// thousand events, which the test scans for nodes declared down.
const REST: Duration = Duration::from_millis(50);

#[test]
fn an_older_node_founds_and_newer_ones_join() {
    let old = old_binary();
    let [founder, second, third] = named();
    live_together([founder.of_binary(&old), second, third]);
}

#[test]
fn a_newer_node_founds_and_older_ones_join() {
    let old = old_binary();
    let [founder, second, third] = named();
    live_together([founder, second.of_binary(&old), third.of_binary(&old)]);
}

/// Restarts each node in turn with the new binary on its existing data, while the others take
/// writes.
#[test]
fn a_fleet_is_upgraded_node_by_node_while_it_is_written_to() {
    let old = old_binary();
    let agents = (1..=NODES).map(|n| Agent::named(&format!("pve-{n}")).of_binary(&old));
    let mut fleet = Fleet::found_of(agents.collect());
    let old_version = fleet[0].cli(&["--version"]).stdout;
    let mut verdicts = Verdicts::from_now(&fleet);
    let writers: Vec<_> = fleet.iter().map(|agent| Writer::new(agent.client())).collect();
    let (is_over, writers) = (AtomicBool::new(false), &writers);

    thread::scope(|scope| {
        let _over = OnDrop(&is_over);
        for (n, writer) in writers.iter().enumerate() {
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(Ordering::Acquire) {
                    writer.write(n);
                    thread::sleep(REST);
                }
            });
        }
        for n in 0..NODES {
            go_on(writers);
            let held = writers[n].hold();
            verdicts.read(&fleet);
            assert!(fleet[n].stop().success());
            let others: Vec<_> = (0..NODES).filter(|other| *other != n).collect();
            others.iter().for_each(|other| writers[*other].goes_on());
            fleet[n].upgrade();
            fleet[n].restart();
            verdicts.restarted(n);
            drop(held);
            fleet.all_see_all();
        }
        go_on(writers);
    });

    fleet.converged();
    verdicts.nobody_is_down(&fleet);
    assert_eq!(verdicts.of_kind("stopped").len(), NODES * (NODES - 1), "{verdicts:#?}");
    let written: Vec<u64> = writers.iter().map(|writer| *writer.hold()).collect();
    for agent in fleet.iter() {
        let documents = agent.documents();
        let paths = documents.as_array().into_iter().flatten();
        let paths: BTreeSet<_> = paths.filter_map(|document| document["path"].as_str()).collect();
        for (n, last) in written.iter().enumerate() {
            let lost = (1..=*last).find(|i| !paths.contains(&*format!("by/{n}/{i}")));
            assert_eq!(lost, None, "what {} acknowledged, on {}", fleet[n].name(), agent.name());
        }
        // A notice raised while a node was down may take a moment to clear.
        let notices = || agent.status()["notices"].clone();
        until("no notice is open", LATER, notices, |notices| *notices == json!([]));
    }
    let written: u64 = written.iter().sum();
    eprintln!("{written} writes while {NODES} nodes were upgraded from {old_version}");
}

fn old_binary() -> PathBuf {
    binary::old().unwrap_or_else(|| missing("PEERAGE_OLD_BIN, the path that .ci/old prints"))
}

/// Forms a cluster in which the first agent has a different version from the other two, and checks
/// that all shared operations work.
fn live_together(agents: [Agent; 3]) {
    let mut fleet = Fleet::start_of(agents.into());
    fleet[0].create(DATA_CENTER);
    // The third node joins through a seed of its own version, which passes on data from the other
    // version.
    for (seed, joiner) in [(0, 1), (1, 2)] {
        let token = fleet[seed].invite(json!({}));
        fleet[joiner].cli(&["join", &token]).exits(0);
    }
    fleet.all_see_all();

    for n in 0..3 {
        fleet[n].set("shared", json!({ format!("by-{n}"): n }));
        fleet[n].set(&format!("own/{n}"), json!({ "text": "é", "list": [1, null, 1.5, {"a": n}] }));
    }
    fleet.all_read("shared", &json!({"by-0": 0, "by-1": 1, "by-2": 2}));
    fleet.converged();
    let wait = ["settings", "set", "shared", "by-0=7", "--wait", "all"];
    fleet[0].cli(&wait).exits(0);
    fleet[1].cli(&["settings", "unset", "own/0"]).exits(0);
    fleet.all_read("own/0", &Value::Null);
    same_history(&fleet, "shared", 4);

    for (by, n) in [(0, 1), (1, 0)] {
        let (old, new) = (format!("pve-{}", n + 1), format!("db-{}", n + 1));
        fleet[by].cli(&["rename", &old, &new]).exits(0);
        fleet.all_see(&new, &["alive"], LATER);
    }
    let elsewhere = fleet[0].cli(&["--node", "db-2", "status", "--json"]).exits(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-2");
    let elsewhere = fleet[1].cli(&["--node", "db-1", "status", "--json"]).exits(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-1");

    fleet[0].cli(&["remove", "pve-3"]).exits(0);
    let removed = fleet.take(2);
    let state = || removed.client().get("status").unwrap_or_default()["node"]["state"].clone();
    until("it hears of its end", LATER, state, |state| state == "removed");
    fleet.all_see("pve-3", &["removed"], SOON);
    fleet[1].cli(&["leave"]).exits(0);
    let left = fleet.take(1);
    assert_eq!(left.status()["datacenter"], Value::Null);
    fleet.all_see("db-2", &["left"], SOON);
}

/// Asserts that all nodes show the same history of `path`, with `changes` entries.
fn same_history(fleet: &Fleet, path: &str, changes: usize) {
    fleet.converged();
    let history = |agent: &Agent| agent.client().get(&format!("history/{path}")).unwrap();
    let first = history(&fleet[0]);
    assert_eq!(first.as_array().map(Vec::len), Some(changes), "{first}");
    for agent in fleet.iter() {
        assert_eq!(history(agent), first, "on {}", agent.name());
    }
}

fn named() -> [Agent; 3] {
    ["pve-1", "pve-2", "pve-3"].map(Agent::named)
}

/// Writes to one node, and counts what that node acknowledged.
struct Writer {
    client: Client,
    written: Mutex<u64>,
}

impl Writer {
    fn new(client: Client) -> Self {
        Self { client, written: Mutex::new(0) }
    }

    /// Writes a new document.
    fn write(&self, n: usize) {
        let mut written = self.hold();
        let i = *written + 1;
        let set = json!({ "set": { "i": i } });
        let path = format!("settings/by/{n}/{i}");
        self.client.patch(&path, &set).expect("a node that runs takes writes");
        *written = i;
    }

    /// Locks the write counter, which pauses writes to this node.
    fn hold(&self) -> MutexGuard<'_, u64> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for [`WRITES`] more writes.
    fn goes_on(&self) {
        let before = *self.hold();
        until("writes go on", LATER, || *self.hold(), |written| *written >= before + WRITES);
    }
}

fn go_on(writers: &[Writer]) {
    writers.iter().for_each(Writer::goes_on);
}

/// Sets the stop flag on drop, so that the writers also end if the test fails.
struct OnDrop<'a>(&'a AtomicBool);

impl Drop for OnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}
