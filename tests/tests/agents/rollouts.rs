//! Rollouts on real agents and helpers. Packages and reboots are tested in `long::rollouts`.

use std::{fs, thread};

use peerage_tests::clients::https::request_with_token;
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::monitor::tasks::{Follower, wait_for_task};

/// A cluster whose nodes allow the command `work`. It logs the node's name, waits while the file
/// `hold-NODE` exists, and fails if `fail-NODE` exists.
pub(crate) struct Cluster {
    pub(crate) fleet: Fleet,
    pub(crate) helpers: Vec<HelperProcess>,
    folder: TempDir,
}

impl Cluster {
    pub(crate) fn of(fleet: Fleet) -> Self {
        let folder = TempDir::with_prefix("peerage-").unwrap();
        let start_helper = |agent: &Agent| {
            let (folder, name) = (folder.path().display(), agent.name());
            let script = format!(
                "cd {folder}; echo {name} >>log; echo working on {name}; \
                 while [ -e hold-{name} ]; do sleep 0.05; done; \
                 if [ -e fail-{name} ]; then echo '<b>broken</b>' >&2; exit 3; fi"
            );
            HelperProcess::start_for_agent(
                agent,
                &format!(
                    "[updates]\nwork = ['sh', '-c', {script:?}]\n[storage]\nfolders = ['{folder}/mnt']"
                ),
            )
        };
        let helpers = fleet.iter().map(start_helper).collect();
        Self { fleet, helpers, folder }
    }

    pub(crate) fn set(&self, file: &str, exists: bool) {
        let file = self.folder.path().join(file);
        if exists { fs::write(file, "") } else { fs::remove_file(file) }.unwrap();
    }

    /// Returns the nodes on which the command has begun, in order.
    pub(crate) fn log(&self) -> String {
        let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
        Vec::from_iter(log.lines()).join(" ")
    }

    #[track_caller]
    pub(crate) fn wait_for_log(&self, expected: &str) {
        until("the command begins", LATER, || self.log(), |log| log == expected);
    }

    fn rollout(&self, index: usize, words: &str) -> ProcessOutput {
        self.fleet[index].run_cli(&Vec::from_iter(["rollout"].into_iter().chain(words.split(' '))))
    }

    /// Waits until a node shows this text for any step.
    #[track_caller]
    fn wait_for_message(&self, index: usize, text: &str) {
        let steps = || self.fleet[index].client().get("rollout").unwrap()["steps"].to_string();
        until(text, LATER, steps, |steps| steps.contains(text));
    }

    /// Waits until a node shows this state, followed by the phase of each node.
    #[track_caller]
    fn wait_for_status(&self, index: usize, expected: &str) {
        let status = || summary(&self.fleet[index].client().get("rollout").unwrap());
        until("the rollout gets there", LATER, status, |status| status == expected);
    }
}

/// Returns the state of a rollout and the phases of its nodes, separated by spaces.
pub(crate) fn summary(status: &Value) -> String {
    let phases = status["steps"].as_array().into_iter().flatten().map(|step| &step["phase"]);
    Vec::from_iter([&status["state"]].into_iter().chain(phases).filter_map(Value::as_str)).join(" ")
}

#[test]
fn rollout_outlives_the_node_that_started_it_and_a_restart_during_the_command() {
    let mut cluster = Cluster::of(Fleet::create(3));
    cluster.set("hold-pve-2", true);
    cluster.rollout(0, "work --on pve-3,pve-2 --detach").assert_exit(0);
    cluster.fleet[0].kill();
    cluster.fleet[0].restart();
    cluster.wait_for_log("pve-2");

    // This is what an upgrade of the package does.
    assert!(cluster.fleet[1].stop().success());
    cluster.helpers[1].kill();
    cluster.set("hold-pve-2", false);
    cluster.helpers[1].start();
    cluster.fleet[1].restart();

    cluster.rollout(2, "status --follow").assert_exit(0);
    assert_eq!(cluster.log(), "pve-2 pve-3");
    let task = wait_for_task(&cluster.fleet[2], "--action rollout.run --on pve-2", "ok");
    let task =
        cluster.fleet[2].client().get(&format!("tasks/{}", task["id"].as_str().unwrap())).unwrap();
    assert!(task["output"].as_str().unwrap().contains("working on pve-2"), "{task}");
    assert_eq!(
        cluster.fleet[1]
            .run_cli(&["task", "list", "--status", "interrupted", "--on", "pve-2", "--json"])
            .json(),
        json!([])
    );
}

#[test]
fn command_cannot_be_cancelled_and_keeps_its_task_across_a_restart() {
    let mut cluster = Cluster::of(Fleet::create(2));
    cluster.set("hold-pve-2", true);
    cluster.rollout(0, "work --on pve-2 --detach").assert_exit(0);
    let task = wait_for_task(&cluster.fleet[0], "--action rollout.run", "running");
    let id = task["id"].as_str().unwrap();
    let followers = [0, 1].map(|at| Follower::start(&cluster.fleet[at], id, "working on pve-2"));
    cluster.fleet[0]
        .run_cli(&["task", "cancel", id])
        .assert_exit(4)
        .assert_stderr_contains(&["cannot be cancelled", "peerage rollout cancel"]);

    assert!(cluster.fleet[1].stop().success());
    cluster.set("hold-pve-2", false);
    cluster.fleet[1].restart();

    for follower in followers {
        assert_eq!(follower.finish().assert_exit(0).stdout, "command: work\nworking on pve-2\n");
    }
}

#[test]
fn failure_stops_the_rollout_until_the_node_is_retried_or_skipped() {
    let cluster = Cluster::of(Fleet::create(3));
    cluster.set("fail-pve-2", true);
    let failed = cluster.rollout(0, "work").assert_exit(1);
    failed.assert_stderr_contains(&["the rollout failed on pve-2", "rollout continue"]);
    assert!(failed.stdout.contains("(exit status: 3): <b>broken</b>"), "{}", failed.stdout);
    cluster.wait_for_status(2, "failed done failed waiting");
    let alerts = || {
        cluster
            .fleet
            .iter()
            .filter(|it| it.status()["notices"].to_string().contains("stopped at pve-2"))
            .count()
    };
    until("one node raises the alert", LATER, alerts, |count| *count == 1);

    cluster.rollout(2, "continue").assert_exit(1);
    assert_eq!(cluster.log(), "pve-1 pve-2 pve-2");
    cluster.rollout(2, "continue --skip").assert_exit(0);
    assert_eq!(cluster.log(), "pve-1 pve-2 pve-2 pve-3");
    cluster.wait_for_status(0, "done done skipped done");
    until("the alert ends", LATER, alerts, |count| *count == 0);
    cluster.rollout(0, "continue").assert_exit(3);
}

#[test]
fn paused_rollout_waits_and_keeps_another_from_starting() {
    let cluster = Cluster::of(Fleet::create(2));
    cluster.set("hold-pve-1", true);
    cluster.rollout(0, "work --detach").assert_exit(0);
    cluster.wait_for_log("pve-1");
    cluster.wait_for_status(1, "running running waiting");
    assert_eq!(cluster.rollout(1, "pause --json").assert_exit(0).json()["stopping"], true);
    cluster.set("hold-pve-1", false);
    cluster.wait_for_status(0, "paused done waiting");
    cluster.rollout(0, "work").assert_exit(4).assert_stderr_contains(&["another rollout"]);
    cluster.rollout(0, "continue --skip").assert_exit(4).assert_stderr_contains(&["none to skip"]);
    assert_eq!(cluster.log(), "pve-1");
    cluster.rollout(0, "continue").assert_exit(0);
    assert_eq!(cluster.log(), "pve-1 pve-2");
}

#[test]
fn at_most_one_of_several_concurrent_starts_succeeds() {
    let cluster = Cluster::of(Fleet::create(3));
    cluster.set("hold-pve-1", true);
    // All may withdraw, so repeat until one has started.
    let start_all = || {
        thread::scope(|scope| {
            let start = |client: peerage_tests::Client| {
                scope.spawn(move || {
                    client.post("rollout", &json!({"command": "work", "on": "pve-1"}))
                })
            };
            let starts = Vec::from_iter(cluster.fleet.iter().map(Agent::client).map(start));
            starts.into_iter().filter_map(|start| start.join().unwrap().ok()).count()
        })
    };
    assert_eq!(until("one starts", LATER, start_all, |started| *started > 0), 1);
    cluster.set("hold-pve-1", false);
    cluster.wait_for_status(1, "done done");
    assert_eq!(cluster.log(), "pve-1");
}

#[test]
fn start_is_refused_with_a_remedy_and_force_skips_unreachable_members() {
    let mut cluster = Cluster::of(Fleet::create(3));
    for (words, code, text) in [
        ("wrok", 4, "pve-1 allows work"),
        ("work --reboot", 4, "the command reboot is not allowed on pve-1, pve-2, pve-3"),
        ("work --on pve", 3, "there is no node pve"),
        ("work --on tag:none", 3, "no node matches"),
        ("work --on colour:red", 2, "colour"),
        ("work --node pve-2", 4, "--on instead of --node"),
        ("--dry-run cancel", 2, "do not apply"),
    ] {
        cluster.rollout(0, words).assert_exit(code).assert_stderr_contains(&[text]);
    }
    let plan = cluster.rollout(0, "work --on name:*-2,*-3 --dry-run --json").assert_exit(0).json();
    assert_eq!(summary(&plan), "planned waiting waiting");
    assert_eq!(cluster.rollout(0, "status --json").json(), Value::Null);

    cluster.fleet[1].kill();
    cluster.fleet.wait_for_member_state("pve-2", &["down"], LATER);
    cluster.rollout(0, "work").assert_exit(4).assert_stderr_contains(&["pve-2", "--force"]);
    let updates = cluster.fleet[0].client().get("updates?skip_packages=true").unwrap();
    assert_eq!(
        [&updates[1]["commands"], &updates[2]["commands"]],
        [&Value::Null, &json!(["work"])]
    );
    cluster.rollout(0, "work --force").assert_exit(0);
    cluster.fleet[1].restart();
    cluster.wait_for_status(1, "done done skipped done");
    assert_eq!(cluster.log(), "pve-1 pve-3");
}

#[test]
fn returning_node_and_restored_disk_do_not_replay_a_rollout() {
    let mut cluster = Cluster::of(Fleet::create(3));
    let saved = tempfile::tempdir().unwrap();
    cluster.set("hold-pve-1", true);
    cluster.rollout(0, "work --on pve-1,pve-2 --detach").assert_exit(0);
    cluster.wait_for_status(1, "running running waiting");
    assert!(cluster.fleet[1].stop().success());
    cluster.fleet[1].save_disk(&saved.path().join("disk"));
    cluster.set("hold-pve-1", false);
    cluster.wait_for_status(0, "running done waiting");
    cluster.rollout(0, "cancel").assert_exit(0);
    cluster.fleet[1].restart();
    cluster.wait_for_status(1, "cancelled done waiting");

    // Each later rollout shows that the node had the time to replay the one before.
    cluster.rollout(1, "work --on pve-2").assert_exit(0);
    assert!(cluster.fleet[1].stop().success());
    cluster.fleet[1].restore_disk(&saved.path().join("disk"));
    cluster.fleet[1].restart();
    cluster.fleet.wait_all_alive();
    cluster.wait_for_status(1, "done done");
    cluster.rollout(1, "work --on pve-2").assert_exit(0);
    assert_eq!(cluster.log(), "pve-1 pve-2 pve-2");
}

#[test]
fn rollout_continues_without_a_finished_node_that_has_died() {
    let mut cluster = Cluster::of(Fleet::create(2));
    cluster.set("hold-pve-1", true);
    cluster.rollout(0, "work --detach").assert_exit(0);
    cluster.wait_for_log("pve-1");
    cluster.rollout(0, "pause").assert_exit(0);
    cluster.set("hold-pve-1", false);
    cluster.wait_for_status(1, "paused done waiting");
    cluster.fleet[0].kill();
    cluster.fleet.wait_for_member_state("pve-1", &["down", "suspect"], LATER);
    cluster.rollout(1, "continue").assert_exit(4).assert_stderr_contains(&["--force"]);
    cluster.rollout(1, "continue --force").assert_exit(0);
    assert_eq!(cluster.log(), "pve-1 pve-2");
}

#[test]
fn hooks_cannot_run_the_commands_of_updates() {
    let cluster = Cluster::of(Fleet::create(1));
    cluster.fleet[0].set_fields("hooks/sneak", json!({"paths": ["app"], "run": "work"}));
    cluster.fleet[0].set_fields("app/shop", json!({"port": 80}));
    let reason = || cluster.fleet[0].reason_not_applied("hooks/sneak").to_string();
    until("the helper refuses", LATER, reason, |it| it.contains("the command work is not allowed"));
    assert_eq!(cluster.log(), "");
}

#[test]
fn step_waits_for_a_member_that_has_crashed_until_it_is_forced() {
    let mut cluster = Cluster::of(Fleet::create(3));
    cluster.set("hold-pve-1", true);
    cluster.rollout(0, "work --on pve-1,pve-2 --detach").assert_exit(0);
    cluster.wait_for_log("pve-1");
    cluster.fleet[2].kill();
    cluster.fleet.wait_for_member_state("pve-3", &["down"], LATER);
    cluster.set("hold-pve-1", false);
    cluster.wait_for_message(0, "waiting, because pve-3 cannot be reached");

    let paused = cluster.rollout(0, "pause --json").assert_exit(0);
    assert_eq!(paused.json()["unconfirmed"], json!(["pve-3"]));
    paused.assert_stderr_contains(&["have not received this yet", "pve-3"]);
    cluster.wait_for_status(0, "paused done waiting");
    cluster.rollout(0, "continue").assert_exit(4).assert_stderr_contains(&["pve-3", "--force"]);
    assert_eq!(cluster.log(), "pve-1");
    cluster.rollout(0, "continue --force").assert_exit(0);
    assert_eq!(cluster.log(), "pve-1 pve-2");
}

#[test]
fn node_is_not_healthy_until_its_storage_is_active_again() {
    let cluster = Cluster::of(Fleet::create(2));
    let folder = cluster.folder.path().join("mnt");
    fs::create_dir(&folder).unwrap();
    for (id, path) in [("good", folder.join("good")), ("broken", "/nowhere/x".into())] {
        cluster.fleet[0].set_fields(
            &format!("storage/{id}"),
            json!({"type": "dir", "path": path, "nodes": ["pve-1"]}),
        );
    }
    cluster.set("hold-pve-1", true);
    cluster.rollout(0, "work --detach").assert_exit(0);
    cluster.wait_for_log("pve-1");
    fs::remove_dir_all(&folder).unwrap();
    cluster.set("hold-pve-1", false);
    cluster.wait_for_message(1, "a storage is not active:");
    assert_eq!(cluster.log(), "pve-1");
    // The storage that had failed before the step does not count.
    fs::create_dir(&folder).unwrap();
    cluster.wait_for_status(1, "done done done");
}

#[test]
fn shutdown_counts_at_once_and_is_done_when_the_node_is_offline() {
    let mut cluster = Cluster::of(Fleet::create(2));
    let (log, agent) = (cluster.folder.path().join("log"), &cluster.fleet[0]);
    agent
        .run_cli(&["node", "shutdown", "pve-2"])
        .assert_exit(4)
        .assert_stderr_contains(&["poweroff"]);
    for helper in &cluster.helpers {
        let command = |name| format!("{name} = ['sh', '-c', 'echo {name} >>{}']\n", log.display());
        helper.set_allowlist(&format!("[updates]\n{}{}", command("reboot"), command("shutdown")));
    }
    cluster.rollout(0, "shutdown").assert_exit(2).assert_stderr_contains(&["one node"]);
    agent.run_cli(&["node", "reboot", "tag:all"]).assert_exit(2);
    agent.run_cli(&["node", "shutdown", "pve-2", "--detach"]).assert_exit(0);
    cluster.wait_for_log("shutdown");
    cluster.wait_for_message(0, "is still online");
    cluster.wait_for_status(0, "running running");
    assert_eq!(agent.members()[1]["maintenance"]["reason"], "shut down through peerage");
    agent
        .run_cli(&["node", "reboot", "pve-1"])
        .assert_exit(4)
        .assert_stderr_contains(&["pve-2 (shutting down)", "--force"]);
    cluster.fleet[1].kill();
    cluster.wait_for_status(0, "done done");
    let agent = &cluster.fleet[0];
    let members = agent.run_cli(&["members"]).stdout;
    assert!(members.contains("shut down by "), "{members}");
    agent.run_cli(&["node", "reboot", "pve-1", "--force", "--detach"]).assert_exit(0);
    cluster.wait_for_log("shutdown reboot");
}

#[test]
fn host_with_a_frozen_vm_is_neither_rebooted_nor_shut_down() {
    let cluster = Cluster::of(Fleet::create(1));
    let agent = &cluster.fleet[0];
    cluster.helpers[0]
        .set_allowlist("[updates]\nwork = ['true']\nreboot = ['false']\nshutdown = ['false']");
    let state_dir = agent.temp_file_path("vms");
    fs::create_dir_all(&state_dir).unwrap();
    fs::write(state_dir.join("00000000-0000-4000-8000-000000000000.owner.frozen"), "").unwrap();

    for line in ["rollout work --reboot", "node reboot pve-1 --force", "node shutdown pve-1"] {
        agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(1);
        cluster.wait_for_message(0, "nothing was done, because a VM is frozen");
    }
    cluster.rollout(0, "work").assert_exit(0);
}

#[test]
fn shutdown_whose_command_fails_is_a_failure() {
    let cluster = Cluster::of(Fleet::create(1));
    cluster.helpers[0]
        .set_allowlist("[updates]\nshutdown = ['sh', '-c', 'echo inhibited; exit 1']");
    let failed = cluster.fleet[0].run_cli(&["node", "shutdown", "pve-1"]).assert_exit(1);
    assert!(failed.stdout.contains("inhibited"), "{}", failed.stdout);
    assert_eq!(cluster.fleet[0].members()[0]["maintenance"], Value::Null);
}

#[test]
fn deny_on_a_node_holds_for_the_start_and_the_continuation() {
    let cluster = Cluster::of(Fleet::create(2));
    let agent = &cluster.fleet[0];
    let admin = |line: &str| agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0).stdout;
    admin("role add Patcher node.rollout node.audit");
    admin("user add tia");
    admin("grant add --to user:tia --role Patcher --path /");
    admin("grant add --to user:tia --role Patcher --path /nodes/pve-2 --deny");
    let token = admin("token create tia --user tia --scope all");
    let request =
        |line, body: Value| request_with_token(agent, token.trim(), line, &body.to_string());
    for on in ["", "pve-2", "name:*-2"] {
        assert_eq!(
            request("POST /api/v1/rollout", json!({"command": "work", "on": on})).0,
            403,
            "{on}"
        );
    }
    cluster.set("fail-pve-1", true);
    cluster.rollout(0, "work").assert_exit(1);
    assert_eq!(request("POST /api/v1/rollout/continue", json!({"skip": true})).0, 403);
    let (_, status) = request_with_token(agent, token.trim(), "GET /api/v1/rollout", "");
    assert!(status.contains("pve-1") && !status.contains("pve-2"), "{status}");
    assert_eq!(request("POST /api/v1/rollout", json!({"command": "work", "on": "pve-1"})).0, 200);
    cluster.wait_for_log("pve-1 pve-1");
}
