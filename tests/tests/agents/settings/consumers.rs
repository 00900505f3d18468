//! Hooks and templates: settings are applied to the programs on each node, and can do no more than
//! root's allowlist permits.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Starts a single-node cluster and a privileged helper with the given allowlist. `DIR` in the
/// allowlist is replaced with the agent's directory.
pub(super) fn agent_with_helper(name: &str, allowlist: &str) -> (Agent, HelperProcess) {
    let agent = Agent::start(name);
    agent.create_cluster("north");
    let helper = HelperProcess::start_for_agent(&agent, &expand_dir_placeholder(&agent, allowlist));
    (agent, helper)
}

fn expand_dir_placeholder(agent: &Agent, allowlist: &str) -> String {
    allowlist.replace("DIR", agent.temp_file_path("").display().to_string().trim_end_matches('/'))
}

/// Creates and returns the agent's writable directory `conf`.
pub(super) fn create_conf_dir(agent: &Agent) -> PathBuf {
    let folder = agent.temp_file_path("conf");
    fs::create_dir_all(&folder).expect("it can be made");
    folder
}

pub(super) const CONF: &str = "[[folder]]\npath = 'DIR/conf'\n";

/// An allowlist entry for a command that appends its stdin and a `.` line to a file on each run.
pub(super) const RECORDING_COMMAND: &str =
    "[command.record]\nrun = ['sh', '-c', '(cat; echo .) >>DIR/recorded']\n";

pub(super) fn read_or_empty(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// Waits until a file has exactly this content.
#[track_caller]
pub(super) fn wait_for_content(file: &Path, expected: &str) {
    until(
        &format!("{} says it", file.display()),
        LATER,
        || read_or_empty(file),
        |now| now == expected,
    );
}

/// Kills a process that a test command left running.
fn kill_process(pid: i32) {
    let pid = rustix::process::Pid::from_raw(pid).expect("it is a process");
    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
}

#[track_caller]
pub(super) fn wait_for_apply_error(agent: &Agent, path: &str, expected: &str) {
    let reason = || agent.reason_not_applied(path).to_string();
    until(&format!("{path} fails with {expected}"), LATER, reason, |why| why.contains(expected));
}

#[test]
fn hook_runs_once_per_change_and_not_after_a_restart() {
    let (mut agent, _helper) = agent_with_helper("pve-1", RECORDING_COMMAND);
    let output = agent.temp_file_path("recorded");
    agent.set_fields("hooks/nas", json!({"run": "record", "paths": ["shares"]}));

    let many: String = (0..1000).map(|i| format!("[\"shares/n{i:04}\"]\nsize = {i}\n")).collect();
    agent.run_cli_with_stdin(&["settings", "apply", "-f", "-"], &many).assert_exit(0);
    agent.set_fields("app/other", json!({"n": 1}));
    let paths: String = (0..1000).map(|i| format!("shares/n{i:04}\n")).collect();
    wait_for_content(&output, &format!("{paths}.\n"));

    until("the run is over", SOON, || agent.reason_not_applied("shares/n0000"), Value::is_null);
    fs::remove_file(&output).expect("it is there");
    agent.kill();
    agent.restart();
    until(
        "it has nothing to report",
        SOON,
        || agent.reason_not_applied("shares/n0000"),
        Value::is_null,
    );
    agent.set_fields("shares/n0000", json!({"size": 7}));
    wait_for_content(&output, "shares/n0000\n.\n");
    until("it is in force", SOON, || agent.reason_not_applied("shares/n0000"), Value::is_null);
}

#[test]
fn template_is_rendered_and_failure_keeps_the_last_good_file() {
    let allowlist = format!(
        "{CONF}{RECORDING_COMMAND}[command.check]\nrun = ['sh', '-c', 'echo bad port >&2; ! grep -q port=0 $0', '{{file}}']\n"
    );
    let (agent, _helper) = agent_with_helper("pve-1", &allowlist);
    let file = create_conf_dir(&agent).join("sub/app.conf");
    agent.set_fields("app/web", json!({"port": 80}));
    let text = "# {{ node.name }}\nport={{ setting('app/web').port }}\n";
    let template =
        json!({"text": text, "file": file, "mode": "0640", "check": "check", "reload": "record"});
    agent.set_fields("templates/web", template);
    wait_for_content(&file, "# pve-1\nport=80\n");
    assert_eq!(fs::metadata(&file).expect("it is there").permissions().mode() & 0o7777, 0o640);
    wait_for_content(&agent.temp_file_path("recorded"), ".\n");

    agent.set_fields("app/web", json!({"port": 0}));
    wait_for_apply_error(&agent, "templates/web", "bad port");
    assert_eq!(read_or_empty(&file), "# pve-1\nport=80\n");
    assert_eq!(read_or_empty(&agent.temp_file_path("recorded")), ".\n", "nothing was reloaded");
    let notice = agent.status()["notices"][0].clone();
    assert_eq!(notice["kind"], "consumers");
    assert!(notice["message"].as_str().is_some_and(|m| m.contains("templates/web")), "{notice}");

    agent.set_fields("app/web", json!({"port": 80}));
    until("it is as before", LATER, || agent.reason_not_applied("app/web"), Value::is_null);
    assert_eq!(read_or_empty(&agent.temp_file_path("recorded")), ".\n", "the file never changed");

    agent.set_fields("app/web", json!({"port": 81}));
    wait_for_content(&file, "# pve-1\nport=81\n");
    wait_for_content(&agent.temp_file_path("recorded"), ".\n.\n");
    until("it is in force", SOON, || agent.reason_not_applied("app/web"), Value::is_null);
    until("no notice is left", SOON, || agent.status()["notices"].clone(), |n| *n == json!([]));
    agent.run_cli(&["settings", "unset", "app/web"]).assert_exit(0);
    wait_for_apply_error(&agent, "templates/web", "there is no document app/web");
    assert_eq!(read_or_empty(&file), "# pve-1\nport=81\n");
}

#[test]
fn failed_whole_config_check_restores_the_old_file() {
    let allowlist =
        format!("{CONF}[command.test]\nrun = ['sh', '-c', '! grep -rq bad DIR/conf']\n");
    let (agent, _helper) = agent_with_helper("pve-1", &allowlist);
    let (old, new) = (create_conf_dir(&agent).join("old"), create_conf_dir(&agent).join("new"));
    let template = |file: &Path, text: &str| json!({"text": text, "file": file, "check": "test"});
    agent.set_fields("templates/old", template(&old, "good\n"));
    wait_for_content(&old, "good\n");
    agent.set_fields("templates/old", template(&old, "bad\n"));
    wait_for_apply_error(&agent, "templates/old", "changed: ");
    assert_eq!(read_or_empty(&old), "good\n");
    agent.set_fields("templates/new", template(&new, "bad\n"));
    wait_for_apply_error(&agent, "templates/new", "changed: ");
    let left = fs::read_dir(create_conf_dir(&agent)).expect("it is there").count();
    assert!(!new.exists() && left == 1, "{left}");
}

#[test]
fn hung_command_is_killed_and_blocks_no_other() {
    let hang =
        "[command.hang]\nrun = ['sh', '-c', 'sleep 600 & echo $! >DIR/pid; echo stuck; wait']\n";
    let (agent, helper) = agent_with_helper("pve-1", &format!("{RECORDING_COMMAND}{hang}"));
    agent.set_fields("hooks/hang", json!({"run": "hang", "wait": 0}));
    until("it hangs", SOON, || read_or_empty(&agent.temp_file_path("pid")), |pid| !pid.is_empty());
    agent.set_fields("hooks/record", json!({"run": "record", "wait": 0, "paths": ["app"]}));
    agent.set_fields("app/x", json!({"n": 1}));
    until(
        "the other hook runs",
        SOON,
        || read_or_empty(&agent.temp_file_path("recorded")),
        |output| output == "app/x\n.\n",
    );

    helper.set_allowlist(&expand_dir_placeholder(
        &agent,
        &format!("{RECORDING_COMMAND}{hang}timeout = 2\n"),
    ));
    agent.set_fields("hooks/hang", json!({"comment": "the next run is a shorter one"}));
    let pid = || read_or_empty(&agent.temp_file_path("pid")).trim().parse().unwrap_or(0);
    let first = pid();
    kill_process(first);
    let second = until("it runs again", LATER, pid, |pid| *pid != first);
    wait_for_apply_error(&agent, "hooks/hang", "took longer than 2 s, and was ended: stuck");
    let runs = || Path::new("/proc").join(second.to_string()).exists();
    until("all that it started is ended", SOON, runs, |runs| !runs);
}

#[test]
fn interrupted_apply_is_retried_after_a_restart() {
    // The command blocks until it is released or the test ends.
    let slow = "[command.slow]\nrun = ['sh', '-c', \
                'echo >>DIR/began; until test -e DIR/go || ! test -e DIR/conf; do sleep 0.1; done']\n";
    let (mut agent, mut helper) =
        agent_with_helper("pve-1", &format!("{CONF}{RECORDING_COMMAND}{slow}"));
    let file = create_conf_dir(&agent).join("app");
    let began = agent.temp_file_path("began");
    agent.set_fields("templates/app", json!({"text": "1\n", "file": file, "reload": "record"}));
    wait_for_content(&agent.temp_file_path("recorded"), ".\n");

    // Kill the helper while the check command runs on the new file, which is already in place.
    agent.set_fields("templates/app", json!({"text": "2\n", "check": "slow"}));
    until("it is judged", SOON, || read_or_empty(&began), |began| !began.is_empty());
    helper.kill();
    wait_for_apply_error(&agent, "templates/app", "peerage helper");
    fs::write(agent.temp_file_path("go"), "").expect("it can be written");
    helper.start();
    wait_for_content(&agent.temp_file_path("recorded"), ".\n.\n");
    assert_eq!(read_or_empty(&file), "2\n");
    assert_eq!(
        fs::read_dir(create_conf_dir(&agent)).expect("it is there").count(),
        1,
        "nothing is left beside it"
    );

    // Kill the agent after the file has changed but before the reload completes.
    fs::remove_file(agent.temp_file_path("go")).expect("it is there");
    fs::remove_file(&began).expect("it is there");
    agent.set_fields("templates/app", json!({"text": "3\n", "check": "record", "reload": "slow"}));
    until("it is being reloaded", SOON, || read_or_empty(&began), |began| !began.is_empty());
    agent.kill();
    helper.kill();
    fs::write(agent.temp_file_path("go"), "").expect("it can be written");
    helper.start();
    agent.restart();
    until("it is reloaded again", LATER, || read_or_empty(&began), |began| began.len() > 1);
    until("it is in force", LATER, || agent.reason_not_applied("templates/app"), Value::is_null);
}

#[test]
fn missing_helper_or_permission_is_reported_with_a_remedy() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    agent
        .set_fields("hooks/here", json!({"run": "record", "paths": ["hooks"], "nodes": ["pve-1"]}));
    wait_for_apply_error(&agent, "hooks/here", "systemctl enable --now peerage-hands.socket");
    agent.set_fields("storage/local", json!({"type": "dir", "path": "/mnt/local"}));
    wait_for_apply_error(&agent, "storage/local", "systemctl enable --now peerage-hands.socket");
    let _helper = HelperProcess::start_for_agent(&agent, "");
    agent.set_fields("time", json!({"servers": ["10.0.0.1"]}));
    wait_for_apply_error(&agent, "time", "add [follow.time]");
    agent.set_fields("hooks/here", json!({"disable": true}));
    agent.set_fields("storage/local", json!({"disable": true}));
    let is_off = |why: &Value| why == "nothing uses it";
    until("it is off", SOON, || agent.reason_not_applied("hooks/here"), is_off);
    until("no notice is left", SOON, || agent.status()["notices"].clone(), |n| *n == json!([]));
}

#[test]
fn hosts_time_and_ca_settings_are_applied_if_root_allows() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let certificate = &rcgen::generate_simple_self_signed(["corp".to_owned()]).unwrap().cert.pem();
    agent.set_fields("hosts", json!({"domain": "example.org", "entries": {"nas": ["10.0.0.9"]}}));
    agent.set_fields("trust/corp", json!({"certificates": certificate}));
    agent.set_fields("trust/old", json!({"certificates": certificate}));
    agent.set_fields("time", json!({"servers": ["10.0.0.1"]}));
    let (hosts, trusted) = (agent.temp_file_path("hosts"), agent.temp_file_path("ca"));
    fs::write(&hosts, "127.0.0.1 localhost\n").expect("it can be written");
    let allowlist = "[follow.hosts]\nblock = 'DIR/hosts'\n\
                [follow.trust]\nfolder = 'DIR/ca'\nrun = ['sh', '-c', 'ls DIR/ca >>DIR/ran']\n\
                [follow.time]\nfile = 'DIR/time/sources'\nform = 'chrony'\n";
    let _helper =
        HelperProcess::start_for_agent(&agent, &expand_dir_placeholder(&agent, allowlist));
    // Touch each document, because any change makes the agent check again whether the helper allows
    // applying it.
    agent.set_fields("hosts", json!({"comment": "x"}));
    agent.set_fields("trust/corp", json!({"comment": "x"}));
    agent.set_fields("time", json!({"comment": "x"}));

    let has_all_lines = |now: &String| {
        ["127.0.0.1 localhost\n", "127.0.0.1 pve-1.example.org pve-1\n", "10.0.0.9 nas\n"]
            .iter()
            .all(|line| now.contains(line))
    };
    until("the names are there", LATER, || read_or_empty(&hosts), has_all_lines);
    let file_of = |id: &str| {
        let files = fs::read_dir(&trusted).into_iter().flatten().flatten();
        let mut names = files.filter_map(|file| file.file_name().into_string().ok());
        names.find(|name| name.starts_with(&format!("peerage-{id}.")) && name.ends_with(".crt"))
    };
    let [corp, old] =
        ["corp", "old"].map(|id| until(id, LATER, || file_of(id), Option::is_some).unwrap());
    wait_for_content(&trusted.join(&corp), certificate);
    wait_for_content(&agent.temp_file_path("time/sources"), "server 10.0.0.1 iburst prefer\n");
    until("it is in force", SOON, || agent.reason_not_applied("trust/corp"), Value::is_null);
    fs::write(trusted.join("own.crt"), certificate).expect("it can be written");

    for path in ["trust/old", "hosts", "time"] {
        agent.run_cli(&["settings", "unset", path]).assert_exit(0);
    }
    wait_for_content(&hosts, "127.0.0.1 localhost\n");
    let left = || trusted.join(&old).exists() || agent.temp_file_path("time/sources").exists();
    until("what is gone is taken away", LATER, left, |left| !left);
    let ran = format!("{corp}\n{old}\nown.crt\n{corp}\n");
    wait_for_content(&agent.temp_file_path("ran"), &ran);
}

#[test]
fn template_failure_on_one_node_is_reported_and_keeps_old_file() {
    let fleet = Fleet::create(10);
    let allowlist =
        format!("{CONF}[command.check]\nrun = ['sh', '-c', '! test -e DIR/broken', '{{file}}']\n");
    let _helpers = Vec::from_iter(fleet.iter().map(|agent| {
        HelperProcess::start_for_agent(agent, &expand_dir_placeholder(agent, &allowlist))
    }));
    fleet[0].set_fields("app/web", json!({"port": 80}));
    // These nodes share one file system, so each needs a document for its own file.
    for agent in fleet.iter() {
        let (text, file) = ("{{ setting('app/web').port }}", create_conf_dir(agent).join("web"));
        let template =
            json!({"text": text, "file": file, "check": "check", "nodes": [agent.name()]});
        fleet[0].set_fields(&format!("templates/{}", agent.name()), template);
        wait_for_content(&file, "80");
    }
    fs::write(fleet[6].temp_file_path("broken"), "").expect("it can be written");

    fleet[0].set_fields("app/web", json!({"port": 81}));

    wait_for_apply_error(&fleet[6], "app/web", "changed: ");
    for (n, agent) in fleet.iter().enumerate() {
        wait_for_content(&create_conf_dir(agent).join("web"), if n == 6 { "80" } else { "81" });
    }
    let status = || fleet[0].run_cli(&["settings", "status", "app/web"]);
    let output =
        until("the others have it", LATER, status, |output| output.stderr.contains("9 of 10"));
    let failed = output.stdout.lines().find(|row| row.contains("changed: "));
    assert!(failed.is_some_and(|row| row.starts_with("pve-7 ")), "{}", output.stdout);
}

#[test]
fn hook_and_section_commands_rerun_after_the_helper_is_killed() {
    let run = "run = ['sh', '-c', 'test -e DIR/go && exec touch DIR/done-$0; echo >>DIR/began; \
               while test -e DIR/began; do sleep 0.1; done'";
    let allowlist = format!(
        "[command.slow]\n{run}, 'hook']\n[follow.time]\nfile = 'DIR/time'\n{run}, 'time']\n"
    );
    let (agent, mut helper) = agent_with_helper("pve-1", &allowlist);
    agent.set_fields("time", json!({"servers": ["10.0.0.1"]}));
    agent.set_fields("hooks/slow", json!({"run": "slow", "wait": 0}));
    wait_for_content(&agent.temp_file_path("began"), "\n\n");

    helper.kill();
    fs::rename(agent.temp_file_path("began"), agent.temp_file_path("go")).expect("it is there");
    helper.start();

    let done = || ["done-hook", "done-time"].map(|file| agent.temp_file_path(file).exists());
    until("both are run to their end", LATER, done, |done| *done == [true; 2]);
}

#[test]
fn write_burst_causes_one_reload_unless_wait_max_is_reached() {
    let (agent, _helper) = agent_with_helper("pve-1", &format!("{CONF}{RECORDING_COMMAND}"));
    let (patient, hasty) =
        (create_conf_dir(&agent).join("patient"), create_conf_dir(&agent).join("hasty"));
    let text = "{{ setting('app/web').port }}";
    agent.set_fields("app/web", json!({"port": 0}));
    agent.set_fields(
        "templates/patient",
        json!({"text": text, "file": patient, "reload": "record", "wait": 3, "wait-max": 600}),
    );
    agent.set_fields("templates/hasty", json!({"text": text, "file": hasty, "wait-max": 1}));
    wait_for_content(&agent.temp_file_path("recorded"), ".\n");
    wait_for_content(&hasty, "0");

    // A stall of the host can end the debounce delay, so each one allows another reload.
    let (mut port, mut stalls, mut previous) = (0, 0, Instant::now());
    while port < 1000 || read_or_empty(&hasty) == "0" {
        port += 1;
        agent.set_fields("app/web", json!({ "port": port }));
        stalls += usize::from(previous.elapsed() >= Duration::from_secs(1));
        previous = Instant::now();
        assert!(port < 100_000, "the hasty template waits for ever");
    }

    wait_for_content(&patient, &port.to_string());
    until("it is in force", SOON, || agent.reason_not_applied("templates/patient"), Value::is_null);
    let reloads = read_or_empty(&agent.temp_file_path("recorded")).lines().count();
    assert!((2..=2 + stalls).contains(&reloads), "{reloads} reloads with {stalls} stalls");
}

/// A hook's command might have applied a new document before it failed. The hook must therefore run
/// again when that document is removed.
#[test]
fn failed_hook_is_notified_of_a_removal() {
    let (agent, helper) = agent_with_helper("pve-1", "[command.record]\nrun = ['false']\n");
    agent.set_fields("app/x", json!({"n": 1}));
    agent.set_fields("hooks/app", json!({"run": "record", "paths": ["app"]}));
    until(
        "it fails",
        LATER,
        || agent.status()["notices"].to_string(),
        |all| all.contains("hooks/app"),
    );
    agent.run_cli(&["settings", "unset", "app/x"]).assert_exit(0);
    helper.set_allowlist(&expand_dir_placeholder(&agent, RECORDING_COMMAND));
    wait_for_content(&agent.temp_file_path("recorded"), "app/x\n.\n");
}

#[cfg(feature = "system")]
mod system {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn settings_cannot_exceed_the_allowlist() {
        let (agent, helper) = agent_with_helper("pve-1", CONF);
        let folder = create_conf_dir(&agent);
        let template = |file: &str| json!({"text": "x\n", "file": agent.temp_file_path(file)});
        agent.set_fields("app/x", json!({"n": 1}));
        agent.set_fields("hooks/any", json!({"run": "record", "paths": ["app"]}));
        wait_for_apply_error(&agent, "hooks/any", "the command record is not allowed");
        for file in ["other/x", "conf"] {
            agent.set_fields("templates/any", template(file));
            let place = agent.temp_file_path(file).display().to_string();
            wait_for_apply_error(
                &agent,
                "templates/any",
                &format!("writing {place} is not allowed"),
            );
        }
        assert!(agent.try_set_fields("templates/any", template("conf/../x")).is_err());

        // A symlink planted in the directory is not followed.
        fs::write(agent.temp_file_path("mine"), "mine").expect("it can be written");
        symlink(agent.temp_file_path("mine"), folder.join("link")).expect("it can be made");
        symlink(agent.temp_file_path(""), folder.join("up")).expect("it can be made");
        agent.set_fields("templates/link", template("conf/link"));
        wait_for_apply_error(&agent, "templates/link", "it is a symbolic link");
        agent.set_fields("templates/up", template("conf/up/mine"));
        wait_for_apply_error(&agent, "templates/up", "conf/up/mine");
        assert_eq!(read_or_empty(&agent.temp_file_path("mine")), "mine");

        // Secrets are written only to directories in which root allows them.
        let set = "settings set storage/w1 type=cifs server=10.0.0.9 share=b path=/w username=u password=-";
        agent.run_cli_with_stdin(&set.split(' ').collect::<Vec<_>>(), "hunter2").assert_exit(0);
        let text = "{{ setting('storage/w1').password|default('none') }}\n";
        let secret = folder.join("secret");
        agent.set_fields("templates/secret", json!({"text": text, "file": secret}));
        wait_for_content(&secret, "none\n");
        agent.set_fields("templates/secret", json!({"secrets": ["storage/w1"]}));
        wait_for_apply_error(&agent, "templates/secret", "secrets are not allowed");
        helper.set_allowlist(&expand_dir_placeholder(
            &agent,
            &format!("{CONF}secrets = true\n{RECORDING_COMMAND}"),
        ));
        wait_for_content(&secret, "hunter2\n");
        assert_eq!(
            fs::metadata(&secret).expect("it is there").permissions().mode() & 0o7777,
            0o600
        );
        until("the hook runs, too", LATER, || agent.temp_file_path("recorded").exists(), |is| *is);
    }
}
