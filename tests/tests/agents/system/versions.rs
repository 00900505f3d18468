//! Mixed-version clusters: the binary under test together with an older release.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use peerage_tests::binary::{LATEST_RELEASE, old_version_binary};
use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Client, Fleet, StateReports, fail_missing_dependency};
use serde_json::{Value, json};

use crate::cluster::overlay::unconnected_members;

/// Number of nodes in the rolling upgrade.
const NODES: usize = 5;

/// Number of nodes in the sparse overlay.
const OVERLAY_NODES: usize = 14;

/// Number of writes on each node between two upgrade steps.
const WRITES: u64 = 10;

/// The most writes on each node during one step. Without a limit, a slow host gets more writes,
/// which make each restart slower still.
const WRITES_MAX: u64 = 3 * WRITES;

/// Delay between writes. It limits the rate of events, because an agent keeps only a few thousand
/// and the test must not miss one that declares a node down.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// Turns each function into a test with the binary of the latest release.
macro_rules! test_with_latest_release {
    ($($test:ident),*) => {$(
        mod $test {
            #[test]
            fn with_latest() {
                super::$test(&super::old_binary(super::LATEST_RELEASE));
            }
        }
    )*};
}

test_with_latest_release!(
    new_nodes_join_old_cluster,
    old_nodes_join_new_cluster,
    rolling_upgrade_under_load_loses_nothing
);

#[test]
fn nodes_distinguish_the_latest_release_from_this_version() {
    let old = Agent::new("pve-2").with_binary(&old_binary(LATEST_RELEASE));
    let fleet = Fleet::create_from_agents(vec![Agent::new("pve-1"), old]);
    for agent in fleet.iter() {
        let report = || agent.run_cli(&["doctor", "--all"]).stdout;
        until("doctor warns", LATER, report, |report| report.contains("the versions differ"));
    }
}

fn new_nodes_join_old_cluster(old: &Path) {
    let [founder, second, third] = three_agents();
    assert_interoperate([founder.with_binary(old), second, third]);
}

fn old_nodes_join_new_cluster(old: &Path) {
    let [founder, second, third] = three_agents();
    assert_interoperate([founder, second.with_binary(old), third.with_binary(old)]);
}

/// New nodes push settings along broadcast trees, which those of 0.1 do not compute. Every write
/// must still reach all nodes, by a push or by anti-entropy.
fn old_and_new_nodes_share_a_sparse_overlay(old: &Path) {
    let agents = (1..=OVERLAY_NODES).map(|n| match Agent::new(&format!("pve-{n}")) {
        agent if n % 2 == 0 => agent.with_binary(old),
        agent => agent,
    });
    let mut fleet = Fleet::create_sparsely_connected_from(agents.collect());
    let unconnected: usize = fleet.iter().map(|agent| unconnected_members(agent).len()).sum();
    assert!(unconnected > OVERLAY_NODES, "only {unconnected} connections are spared");
    let write_on_each_node = |fleet: &Fleet, round: u32| {
        for agent in fleet.iter() {
            let (path, fields) = (format!("by/{}", agent.name()), json!({"round": round}));
            agent.set_fields(&path, fields.clone());
            fleet.wait_for_fields(&path, &fields);
        }
    };
    write_on_each_node(&fleet, 1);

    // The last two nodes are one of each version.
    let killed = [OVERLAY_NODES - 1, OVERLAY_NODES - 2];
    fleet.kill_agents(&killed);
    let killed = killed.map(|index| fleet.take_agent(index));
    for agent in &killed {
        fleet.wait_for_member_state(agent.name(), &["down"], LATER);
    }
    write_on_each_node(&fleet, 2);

    for mut agent in killed {
        agent.restart();
        fleet.push(agent);
    }
    fleet.wait_all_alive();
    fleet.wait_converged();
}

/// Restarts each node in turn with the new binary on its existing data, while the others take
/// writes.
fn rolling_upgrade_under_load_loses_nothing(old: &Path) -> StateReports {
    let agents = (1..=NODES).map(|n| Agent::new(&format!("pve-{n}")).with_binary(old));
    let mut fleet = Fleet::create_from_agents(agents.collect());
    let old_version = fleet[0].run_cli(&["--version"]).stdout;
    let mut reports = StateReports::from_now(&fleet);
    let writers: Vec<_> = fleet.iter().map(|agent| Writer::new(agent.client())).collect();
    let (is_over, writers) = (AtomicBool::new(false), &writers);

    thread::scope(|scope| {
        let _over = StopWritersOnDrop(&is_over);
        for (n, writer) in writers.iter().enumerate() {
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(Ordering::Acquire) {
                    writer.write_next_document(n);
                    thread::sleep(WRITE_INTERVAL);
                }
            });
        }
        for n in 0..NODES {
            wait_for_writers(writers);
            let held = writers[n].lock_counter();
            reports.read_new_events(&fleet);
            assert!(fleet[n].stop().success());
            let others = (0..NODES).filter(|other| *other != n);
            wait_for_writers(others.map(|other| &writers[other]));
            fleet[n].upgrade();
            fleet[n].restart();
            reports.on_restart(n);
            drop(held);
            fleet.wait_all_alive();
        }
        wait_for_writers(writers);
    });

    fleet.wait_converged();
    let written: Vec<u64> = writers.iter().map(|writer| *writer.lock_counter()).collect();
    for agent in fleet.iter() {
        let documents = agent.documents();
        let paths = documents.as_array().into_iter().flatten();
        let paths: BTreeSet<_> = paths.filter_map(|document| document["path"].as_str()).collect();
        for (n, last) in written.iter().enumerate() {
            let lost = (1..=*last).find(|i| !paths.contains(&*format!("by/{n}/{i}")));
            assert_eq!(lost, None, "what {} acknowledged, on {}", fleet[n].name(), agent.name());
        }
        wait_for_no_notice(agent);
    }
    let written: u64 = written.iter().sum();
    eprintln!("{written} writes while {NODES} nodes were upgraded from {old_version}");
    reports.finish(&fleet)
}

pub(crate) fn old_binary(commit: &str) -> PathBuf {
    old_version_binary(commit)
        .unwrap_or_else(|| fail_missing_dependency(&format!("{commit} in PEERAGE_OLD_BINS")))
}

/// Forms a cluster in which the first agent has a different version from the other two, and checks
/// that all shared operations work.
fn assert_interoperate(agents: [Agent; 3]) {
    let mut fleet = Fleet::start_standalone_from(agents.into());
    fleet[0].create_cluster(DATA_CENTER);
    // Join the third node through the second, which has the same version. It thus receives the
    // other version's data indirectly.
    for (seed, joiner) in [(0, 1), (1, 2)] {
        let token = fleet[seed].create_join_token(json!({}));
        fleet[joiner].run_cli(&["join", &token]).assert_exit(0);
    }
    fleet.wait_all_alive();

    for n in 0..3 {
        fleet[n].set_fields("shared", json!({ format!("by-{n}"): n }));
        fleet[n].set_fields(
            &format!("own/{n}"),
            json!({ "text": "é", "list": [1, null, 1.5, {"a": n}] }),
        );
    }
    fleet.wait_for_fields("shared", &json!({"by-0": 0, "by-1": 1, "by-2": 2}));
    fleet.wait_converged();
    let wait = ["settings", "set", "shared", "by-0=7", "--wait", "all"];
    fleet[0].run_cli(&wait).assert_exit(0);
    fleet[1].run_cli(&["settings", "unset", "own/0"]).assert_exit(0);
    fleet.wait_for_fields("own/0", &Value::Null);
    assert_same_history(&fleet, "shared", 4);

    for (by, n) in [(0, 1), (1, 0)] {
        let (old, new) = (format!("pve-{}", n + 1), format!("db-{}", n + 1));
        fleet[by].run_cli(&["node", "rename", &old, &new]).assert_exit(0);
        fleet.wait_for_member_state(&new, &["alive"], LATER);
    }
    let elsewhere = fleet[0].run_cli(&["--node", "db-2", "status", "--json"]).assert_exit(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-2");
    let elsewhere = fleet[1].run_cli(&["--node", "db-1", "status", "--json"]).assert_exit(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-1");

    fleet[0].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
    let removed = fleet.take_agent(2);
    let state = || removed.client().get("status").unwrap_or_default()["node"]["state"].clone();
    until("it hears of its end", LATER, state, |state| state == "removed");
    fleet.wait_for_member_state("pve-3", &["removed"], SOON);
    fleet[1].run_cli(&["leave"]).assert_exit(0);
    let left = fleet.take_agent(1);
    assert_eq!(left.status()["datacenter"], Value::Null);
    fleet.wait_for_member_state("db-2", &["left"], SOON);
}

/// Asserts that all nodes show the same history of `path`, with `changes` entries.
fn assert_same_history(fleet: &Fleet, path: &str, changes: usize) {
    fleet.wait_converged();
    let history = |agent: &Agent| agent.client().get(&format!("history/{path}")).unwrap();
    let first = history(&fleet[0]);
    assert_eq!(first.as_array().map(Vec::len), Some(changes), "{first}");
    for agent in fleet.iter() {
        assert_eq!(history(agent), first, "on {}", agent.name());
    }
}

fn three_agents() -> [Agent; 3] {
    ["pve-1", "pve-2", "pve-3"].map(Agent::new)
}

/// Writes to one node, and counts what that node acknowledged.
struct Writer {
    client: Client,
    write_count: Mutex<u64>,
    /// The count at which the writer pauses until the next step.
    write_limit: AtomicU64,
}

impl Writer {
    fn new(client: Client) -> Self {
        Self { client, write_count: Mutex::new(0), write_limit: AtomicU64::new(0) }
    }

    /// Writes a new document, unless the limit of this step is reached.
    fn write_next_document(&self, node_index: usize) {
        let mut written = self.lock_counter();
        if *written >= self.write_limit.load(Ordering::Acquire) {
            return;
        }
        let i = *written + 1;
        let set = json!({ "set": { "i": i } });
        let path = format!("settings/by/{node_index}/{i}");
        self.client.patch(&path, &set).expect("a node that runs takes writes");
        *written = i;
    }

    /// Locks the write counter, which pauses writes to this node.
    fn lock_counter(&self) -> MutexGuard<'_, u64> {
        self.write_count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows [`WRITES_MAX`] more writes, and returns the count so far.
    fn begin_step(&self) -> u64 {
        let written = *self.lock_counter();
        self.write_limit.store(written + WRITES_MAX, Ordering::Release);
        written
    }

    /// Waits until there are [`WRITES`] more writes than `before`.
    fn wait_for_progress(&self, before: u64) {
        until(
            "writes go on",
            LATER,
            || *self.lock_counter(),
            |written| *written >= before + WRITES,
        );
    }
}

/// Lets the writers begin a step together, and waits for their progress. They then still have writes
/// left, which overlap with what the test does next.
fn wait_for_writers<'a>(writers: impl IntoIterator<Item = &'a Writer>) {
    let begun: Vec<_> = writers.into_iter().map(|writer| (writer, writer.begin_step())).collect();
    for (writer, before) in begun {
        writer.wait_for_progress(before);
    }
}

/// Sets the stop flag on drop, so that the writers also end if the test fails.
struct StopWritersOnDrop<'a>(&'a AtomicBool);

impl Drop for StopWritersOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// A notice raised while a node was down or slow may take a moment to clear.
#[track_caller]
fn wait_for_no_notice(agent: &Agent) {
    let notices = || agent.status()["notices"].clone();
    until("no notice is open", LATER, notices, |notices| *notices == json!([]));
}

mod long {
    use super::*;

    test_with_latest_release!(
        old_and_new_nodes_share_a_sparse_overlay,
        rolling_upgrade_causes_no_false_positive
    );

    fn rolling_upgrade_causes_no_false_positive(old: &Path) {
        let reports = rolling_upgrade_under_load_loses_nothing(old);
        assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
        assert_eq!(reports.of_kind("stopped").len(), NODES * (NODES - 1), "{reports:#?}");
    }
}
