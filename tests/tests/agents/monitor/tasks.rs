//! The task log across nodes.

use std::fs::{self, File};
use std::process::Child;

use peerage_tests::agent::wait_with_timeout;
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};
use tempfile::TempDir;

#[track_caller]
pub(crate) fn list_tasks(agent: &Agent, options: &str) -> Vec<Value> {
    let args =
        Vec::from_iter(["task", "list", "--json"].into_iter().chain(options.split_whitespace()));
    agent.run_cli(&args).assert_exit(0).json().as_array().unwrap().clone()
}

/// Waits until the newest task that the options select has a status.
#[track_caller]
pub(crate) fn wait_for_task(agent: &Agent, options: &str, status: &str) -> Value {
    until(
        options,
        LATER,
        || list_tasks(agent, options),
        |rows| rows.first().is_some_and(|it| it["status"] == status),
    )
    .remove(0)
}

/// `peerage task follow` in the background.
pub(crate) struct Follower {
    pub(crate) process: Child,
    folder: TempDir,
}

impl Follower {
    /// Starts following, and waits until `text` is printed.
    #[track_caller]
    pub(crate) fn start(agent: &Agent, id: &str, text: &str) -> Self {
        let folder = TempDir::with_prefix("peerage-").unwrap();
        let [out, err] = ["out", "err"].map(|name| File::create(folder.path().join(name)).unwrap());
        let process = agent.cli_command(&["task", "follow", id]).stdout(out).stderr(err).spawn();
        let follower = Self { process: process.unwrap(), folder };
        follower.wait_for(text);
        follower
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) {
        until(text, LATER, || self.read("out") + &self.read("err"), |all| all.contains(text));
    }

    pub(crate) fn finish(mut self) -> ProcessOutput {
        let code = wait_with_timeout(&mut self.process, LATER).and_then(|it| it.code());
        ProcessOutput {
            code: code.unwrap_or(-1),
            stdout: self.read("out"),
            stderr: self.read("err"),
        }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}

#[test]
fn pages_merge_all_nodes_and_a_frozen_node_is_named() {
    let fleet = Fleet::create(3);
    for n in 0..12 {
        fleet[n % 3].set_fields(&format!("app/{n}"), json!({"n": n}));
    }
    let all = list_tasks(&fleet[0], "--action settings.set");
    let (mut paged, mut before) = (Vec::new(), String::new());
    while let page @ [.., last] =
        &list_tasks(&fleet[1], &format!("--action settings.set --limit 5 {before}"))[..]
    {
        before = format!("--before {}", last["id"].as_str().unwrap());
        paged.extend_from_slice(page);
    }
    assert_eq!((all.len(), &all), (12, &paged));
    for (options, count) in [
        ("--action join", 2),
        ("--action set --on pve-3", 4),
        ("--user nobody", 0),
        ("--until 1h", 0),
        ("--status failed", 0),
    ] {
        assert_eq!(list_tasks(&fleet[0], options).len(), count, "{options}");
    }
    fleet[0]
        .run_cli(&["task", "list", "--status", "good"])
        .assert_exit(2)
        .assert_stderr_contains(&["running, ok"]);
    fleet[0]
        .run_cli(&["task", "show", "7"])
        .assert_stderr_contains(&["`peerage task list` lists the tasks"]);

    fleet[2].pause();
    let output = fleet[0].run_cli(&["task", "list"]);
    fleet[2].resume();
    assert!(
        output
            .assert_exit(0)
            .assert_stderr_contains(&["pve-3 does not answer"])
            .stdout
            .contains("app/10")
    );
}

#[test]
fn secrets_reach_neither_the_task_log_nor_the_bundle() {
    let mut fleet = Fleet::create(1);
    let target =
        json!({"type": "gotify", "server": "https://push.example.org/", "token": "hunter2-token"});
    fleet[0].set_fields("notify/phone", target);
    fleet[0].try_set_fields("notify/phone", json!({"server": "hunter2 pasted"})).unwrap_err();
    let reveal =
        || fleet[0].run_cli(&["settings", "get", "notify/phone", "token", "--reveal"]).stdout;
    until("the secret", LATER, reveal, |text| text.contains("hunter2-token"));
    assert_eq!(wait_for_task(&fleet[0], "--action reveal", "ok")["target"], "notify/phone");
    wait_for_task(&fleet[0], "--action settings.set", "failed");

    let bundle = fleet[0].temp_file_path("bundle.tar.gz");
    let doctor = || fleet[0].run_cli(&["doctor", "--bundle", bundle.to_str().unwrap()]);
    doctor();
    doctor().assert_exit(1).assert_stderr_contains(&["does not exist yet"]);
    let unpacked = String::from_utf8(
        std::process::Command::new("tar").arg("-xzOf").arg(&bundle).output().unwrap().stdout,
    )
    .unwrap();
    assert!(
        unpacked.contains("secret.reveal")
            && unpacked.contains("started")
            && !unpacked.contains("hunter2"),
        "{unpacked}"
    );
    fleet[0].stop();
    for file in std::fs::read_dir(fleet[0].data().join("tasks")).unwrap() {
        assert!(!std::fs::read_to_string(file.unwrap().path()).unwrap().contains("hunter2"));
    }
}

#[test]
fn mounts_and_hooks_are_recorded_with_their_errors() {
    let fleet = Fleet::create(1);
    let folder = fleet[0].temp_file_path("mnt");
    std::fs::create_dir(&folder).unwrap();
    let allowlist = format!(
        "[storage]\nfolders = [{folder:?}]\n[command.broken]\nrun = [\"sh\", \"-c\", \"echo no luck >&2; exit 3\"]\n"
    );
    let _helper = HelperProcess::start_for_agent(&fleet[0], &allowlist);
    fleet[0].set_fields("storage/local", json!({"type": "dir", "path": folder.join("local")}));
    fleet[0].set_fields("hooks/hook", json!({"run": "broken", "paths": ["storage"]}));
    assert_eq!(wait_for_task(&fleet[0], "--action mount", "ok")["user"], "system");
    let hook = wait_for_task(&fleet[0], "--action hook", "failed");
    assert!(
        fleet[0]
            .run_cli(&["task", "show", hook["id"].as_str().unwrap()])
            .assert_exit(0)
            .stdout
            .contains("no luck")
    );
}

#[test]
fn tasks_of_a_removed_node_stay_listed() {
    let mut fleet = Fleet::create(2);
    fleet[1].set_fields("app/audited", json!({"n": 1}));
    let folder = fleet[0].data().join("tasks");
    let copied = || {
        let files = fs::read_dir(&folder).unwrap().flatten();
        let mut copies =
            files.filter(|file| file.file_name().to_string_lossy().starts_with("copy-"));
        copies.any(|file| {
            let bytes = fs::read(file.path()).unwrap_or_default();
            let copy = String::from_utf8_lossy(&bytes);
            // A slow write is first copied while it runs.
            copy.contains("app/audited") && !copy.contains(r#""status":"running""#)
        })
    };
    until("the task is copied", LATER, copied, |is_copied| *is_copied);
    fleet[1].stop();
    fleet[0].run_cli(&["node", "remove", "pve-2", "--force"]).assert_exit(0);

    let task = wait_for_task(&fleet[0], "--action settings.set", "ok");
    assert_eq!([&task["node"], &task["target"]], ["pve-2", "app/audited"]);
    // Later lists do not search for the copy again.
    for file in fs::read_dir(&folder).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("copy-") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    let listed = fleet[0].run_cli(&["task", "list"]).assert_exit(0);
    assert!(listed.stdout.contains("app/audited"), "{}", listed.stdout);
    assert!(!listed.stderr.contains("does not answer"), "{}", listed.stderr);
}
