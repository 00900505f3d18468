//! Mixed-version clusters: the binary under test together with an older release.

use crate::doctor::assert_diagnosed;
use crate::overlay::unconnected_members;
use crate::resources::gossiped_usage;
use crate::rollouts::Cluster;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use peerage_tests::binary::{
    LATEST_RELEASE, RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, old_version_binary,
};
use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Client, Fleet, StateReports, fail_missing_dependency};
use serde_json::{Value, json};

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

/// Turns a function into a module with one test for each of these releases.
macro_rules! test_with_releases {
    ($test:ident: $($name:ident = $commit:ident),*) => {
        mod $test {$(
            #[test]
            fn $name() {
                super::$test(&super::old_binary(super::$commit));
            }
        )*}
    };
}

macro_rules! test_with_latest_release {
    ($($test:ident),*) => {$(test_with_releases!($test: with_latest = LATEST_RELEASE);)*};
}

macro_rules! test_with_older_releases {
    ($($test:ident),*) => {$(
        test_with_releases!($test:
            with_0_1 = RELEASE_0_1, with_0_2 = RELEASE_0_2, with_0_3 = RELEASE_0_3);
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

fn console_names_the_node_or_helper_to_upgrade(old: &Path) {
    let fleet =
        Fleet::create_from_agents(vec![Agent::new("pve-1"), Agent::new("pve-2").with_binary(old)]);
    fleet[0].run_cli(&["role", "add", "console", "guest.console", "guest.audit"]).assert_exit(0);
    fleet.wait_converged();
    let roles = fleet[1].client().get("access/roles").unwrap();
    let role = roles.as_array().unwrap().iter().find(|it| it["name"] == "console").unwrap();
    assert_eq!(role["rights"], json!(["guest.audit"]));
    let shell = |node| fleet[0].run_cli(&["node", "shell", node]).assert_exit(4);
    shell("pve-2").assert_stderr_contains(&["upgrade peerage on pve-2"]);
    if old == old_binary(RELEASE_0_2) {
        let _helper = peerage_tests::helper::HelperProcess::start_binary(old, None, &fleet[0], "");
        shell("pve-1").assert_stderr_contains(&["helper is older than the agent"]);
    }
}

fn vm_administrator_spares_a_custom_role_and_binds_old_nodes(old: &Path) {
    let fleet =
        Fleet::create_from_agents(vec![Agent::new("pve-1"), Agent::new("pve-2").with_binary(old)]);
    let created = fleet[0].client().post("vms", &json!({"node": "pve-2", "name": "web"}));
    created.unwrap_err().assert_contains(&["upgrade peerage on pve-2"]);
    let run = |node: usize, line: &str| {
        fleet[node].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
        fleet.wait_converged();
    };
    let can = |node: usize, verb: &str| {
        let path = format!("access/users/ada/can?right={verb}&path=/");
        fleet[node].client().get(&path).unwrap()["allowed"].as_bool().unwrap()
    };
    run(1, "role add VmAdministrator guest.audit");
    run(0, "user add ada");
    run(0, "grant add --to user:ada --role VmAdministrator --path /");
    assert!(can(1, "guest.audit") && !can(0, "guest.create"));
    run(0, "grant add --to user:ada --role VmAdministrator~built-in --path /");
    assert!(can(1, "guest.power") && can(0, "guest.create"));
    run(0, "grant add --to user:ada --role VmAdministrator~built-in --path / --deny");
    assert!(!can(1, "guest.audit") && !can(0, "guest.audit"));
}

fn rules_and_jobs_of_pools_name_the_old_nodes_that_ignore_them(old: &Path) {
    let fleet =
        Fleet::create_from_agents(vec![Agent::new("pve-1"), Agent::new("pve-2").with_binary(old)]);
    let run = |line: &str| {
        let output = fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
        fleet.wait_converged();
        output
    };
    for line in [
        "user add ada",
        "pool add dev",
        "storage add vault type=dir path=/mnt/vault content=backup",
    ] {
        run(line);
    }
    run("grant add --user ada --role VmUser /pools/dev")
        .assert_stderr_contains(&["no effect", "pve-2"]);
    let guest = json!({"node": "pve-2", "engine": "pve", "key": "100"});
    fleet[0].client().post("pools/dev/guests", &guest).unwrap();
    fleet.wait_converged();
    let question = "access/users/ada/can?right=guest.audit&path=/nodes/pve-2/guests/pve/100";
    let answers = [0, 1].map(|node| fleet[node].client().get(question).unwrap()["allowed"] == true);
    assert_eq!(answers, [true, false]);

    let denial = run("grant add --user ada --role GuestOperator /pools/dev --deny");
    denial.assert_stderr_contains(&["protect nothing", "pve-2"]);
    run("grant list").assert_stderr_contains(&["protect nothing", "pve-2"]);
    let job = run("guest backup-job add nightly --storage vault --pool dev");
    job.assert_stderr_contains(&["skip it", "pve-2"]);
    let created =
        fleet[0].client().post("vms", &json!({"node": "pve-2", "name": "web", "pool": "dev"}));
    created.unwrap_err().assert_contains(&["has no pools"]);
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
        fleet[by].run_cli(&["rename", &old, &new]).assert_exit(0);
        fleet.wait_for_member_state(&new, &["alive"], LATER);
    }
    let elsewhere = fleet[0].run_cli(&["--node", "db-2", "status", "--json"]).assert_exit(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-2");
    let elsewhere = fleet[1].run_cli(&["--node", "db-1", "status", "--json"]).assert_exit(0).json();
    assert_eq!(elsewhere["node"]["name"], "db-1");

    fleet[0].run_cli(&["remove", "pve-3"]).assert_exit(0);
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

fn query_old_node() -> StateReports {
    let [founder, second, third] = three_agents();
    let second = second.with_binary(&old_binary(RELEASE_0_1));
    let fleet = Fleet::create_from_agents(vec![founder, second, third]);
    let reports = StateReports::from_now(&fleet);
    until(
        "a record of pve-3",
        LATER,
        || gossiped_usage(&fleet[0], "pve-3"),
        |it| it["age_s"].is_u64(),
    );
    let top = fleet[0].run_cli(&["top"]).assert_exit(0).stdout;
    assert!(
        top.lines().any(|line| line.starts_with("pve-2") && line.ends_with("no data")),
        "{top}"
    );
    fleet[0].run_cli(&["tasks"]).assert_exit(0).assert_stderr_contains(&["pve-2 runs version 0.1"]);
    assert_diagnosed(&fleet[0], &["--all"], "WARNING", "the versions differ");
    assert_eq!(fleet[0].client().get("hosts/pve-2/history").unwrap()["partial"], true);
    wait_for_no_notice(&fleet[1]);
    reports.finish(&fleet)
}

/// Returns the reports from before the upgrade.
fn use_newer_features_and_upgrade() -> StateReports {
    let [founder, second, third] = three_agents();
    let second = second.with_binary(&old_binary(RELEASE_0_1));
    let fleet = Fleet::create_from_agents(vec![founder, second, third]);
    let mut cluster = Cluster::of(fleet);
    let reports = StateReports::from_now(&cluster.fleet);
    let run = |line: &str| {
        cluster.fleet[0]
            .run_cli_with_stdin(&Vec::from_iter(line.split(' ')), "violet tram under cheese")
    };
    for line in [
        "role add patcher node.rollout node.logs guest.logs node.audit",
        "settings set options alert-disk={\"above\":99}",
        "settings set storage/vault type=dir path=/mnt/vault content=backup nodes=pve-3",
        "settings set network/dmz type=bridge nodes=pve-3",
        "settings set acme/plugins/cf type=dns api=cf",
        "backup-schedule set --storage vault --passphrase-stdin",
        "node tag pve-2 --add old",
    ] {
        run(line).assert_exit(0);
    }
    until(
        "the versions are known",
        LATER,
        || cluster.fleet[0].client().get("updates?skip_packages=true").unwrap().to_string(),
        |it| it.contains("runs version 0.1"),
    );
    run("rollout work").assert_exit(4).assert_stderr_contains(&["pve-2 cannot take part", "--on"]);
    run("rollout work --on pve-1,pve-3 --drain").assert_exit(0);
    cluster.fleet.wait_converged();
    let reports = reports.finish(&cluster.fleet);
    wait_for_no_notice(&cluster.fleet[1]);
    let expected = ["rollout", "access/roles", "settings"]
        .map(|path| cluster.fleet[0].client().get(path).unwrap());

    // With the others gone, all that the upgraded node shows is from its own disk.
    cluster.fleet.iter_mut().for_each(|agent| assert!(agent.stop().success()));
    cluster.fleet[1].upgrade();
    cluster.fleet[1].restart();
    let upgraded = cluster.fleet[1].client();
    assert_eq!(
        ["rollout", "access/roles", "settings"].map(|path| upgraded.get(path).unwrap()),
        expected
    );
    // This needs the stored passphrase.
    assert_eq!(upgraded.post("backup-schedule", &json!({"keep": 3})).unwrap()["storage"], "vault");
    assert_eq!(cluster.log(), "pve-1 pve-3");
    reports
}

/// A notice raised while a node was down or slow may take a moment to clear.
#[track_caller]
fn wait_for_no_notice(agent: &Agent) {
    let notices = || agent.status()["notices"].clone();
    until("no notice is open", LATER, notices, |notices| *notices == json!([]));
}

mod long {
    use super::*;

    test_with_older_releases!(
        new_nodes_join_old_cluster,
        old_nodes_join_new_cluster,
        rolling_upgrade_under_load_loses_nothing
    );

    test_with_releases!(console_names_the_node_or_helper_to_upgrade:
        with_0_1 = RELEASE_0_1, with_0_2 = RELEASE_0_2);

    test_with_releases!(vm_administrator_spares_a_custom_role_and_binds_old_nodes:
        with_0_1 = RELEASE_0_1, with_0_2 = RELEASE_0_2);

    test_with_releases!(rules_and_jobs_of_pools_name_the_old_nodes_that_ignore_them:
        with_0_3 = RELEASE_0_3);

    test_with_releases!(old_and_new_nodes_share_a_sparse_overlay:
        with_0_1 = RELEASE_0_1, with_0_2 = RELEASE_0_2, with_0_3 = RELEASE_0_3,
        with_latest = LATEST_RELEASE);

    test_with_releases!(rolling_upgrade_causes_no_false_positive:
        with_0_1 = RELEASE_0_1, with_0_2 = RELEASE_0_2, with_0_3 = RELEASE_0_3,
        with_latest = LATEST_RELEASE);

    fn rolling_upgrade_causes_no_false_positive(old: &Path) {
        let reports = rolling_upgrade_under_load_loses_nothing(old);
        assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
        assert_eq!(reports.of_kind("stopped").len(), NODES * (NODES - 1), "{reports:#?}");
    }

    #[test]
    fn newer_features_cause_no_false_positive_on_old_node() {
        let reports = query_old_node();
        assert!(reports.of_kind("suspect").is_empty(), "{reports:#?}");
        let reports = use_newer_features_and_upgrade();
        assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
    }

    #[test]
    fn old_node_stays_connected_and_has_no_resource_data_or_tasks() {
        query_old_node();
    }

    /// Uses the features that 0.1 lacks, with one of its nodes relaying and storing their records.
    #[test]
    fn old_node_carries_the_records_of_newer_features_through_its_upgrade() {
        use_newer_features_and_upgrade();
    }
}
