//! The Unix socket and the CLI, as used by scripts.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use peerage_tests::client::Events;
use peerage_tests::wait::{LATER, SOON};
use peerage_tests::{Agent, Fleet, ProcessOutput, binary, command};
use serde_json::{Value, json};

#[test]
fn unreachable_agent_exits_5() {
    let mut agent = Agent::start("pve-1");
    let socket = agent.socket();
    agent.kill();
    for args in [&["status"][..], &["members"], &["settings", "get", "a/b"], &["create", "x"]] {
        agent.run_cli(args).assert_exit(5).assert_stderr_contains(&[socket.to_str().unwrap()]);
    }
}

#[test]
fn usage_error_exits_2() {
    let agent = Agent::start("pve-1");
    for args in [&["frobnicate"][..], &["settings", "set"], &["status", "--what"]] {
        agent.run_cli(args).assert_exit(2);
    }
}

#[test]
fn bare_command_shows_getting_started() {
    let alone = ProcessOutput::run(&mut command::peerage_command(), "");
    let output = format!("{}{}", alone.stdout, alone.stderr);
    for word in ["create", "invite", "join"] {
        assert!(output.contains(word), "{word:?} is not in {output}");
    }
    let help = ProcessOutput::run(command::peerage_command().arg("--help"), "").assert_exit(0);
    assert!(help.stdout.contains("create") && help.stdout.contains("settings"), "{}", help.stdout);
}

#[test]
fn global_flags_work_in_any_position() {
    let agent = Agent::start("pve-1");
    let socket = agent.socket();
    let socket = socket.to_str().unwrap();
    let orders =
        [["--json", "--socket", socket, "status"], ["status", "--json", "--socket", socket]];
    for order in orders {
        let answer =
            ProcessOutput::run(command::peerage_command().args(order), "").assert_exit(0).json();
        assert_eq!(answer["node"]["name"], "pve-1");
    }
    let mut by_environment = command::peerage_command();
    by_environment.env("PEERAGE_SOCKET", socket).args(["status", "--json"]);
    assert_eq!(
        ProcessOutput::run(&mut by_environment, "").assert_exit(0).json()["node"]["name"],
        "pve-1"
    );
}

#[test]
fn cli_json_matches_api_response() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    let pairs = [
        (&["members"][..], "members"),
        (&["settings", "list"], "settings"),
        (&["settings", "history", "a/b"], "history/a/b"),
        (&["settings", "conflicts"], "conflicts"),
        (&["invite", "list"], "invites"),
    ];
    for (args, path) in pairs {
        let printed = fleet[0].run_cli(&[args, &["--json"]].concat()).assert_exit(0).json();
        let answered = fleet[0].client().get(path).unwrap();
        // Compare only the keys, since ages and round-trip times vary.
        assert_eq!(first_object_keys(&printed), first_object_keys(&answered), "{path}");
    }
}

#[test]
fn every_error_is_a_code_a_message_and_a_hint() {
    let agent = Agent::start("pve-1");
    let cases = [
        ("GET", "nothing/here", None, 404),
        ("GET", "settings/a/b", None, 409),
        ("POST", "create", Some(json!({"title": "north"})), 400),
        ("POST", "status", Some(json!({})), 405),
        ("POST", "inspect", Some(json!({"token": "hello"})), 400),
    ];
    for (method, path, body, status) in cases {
        let answer = agent.client().request(method, path, body.as_ref()).unwrap();
        assert!((400..500).contains(&answer.status), "{method} {path}: {answer:?}");
        if path != "settings/a/b" && path != "inspect" {
            assert_eq!(answer.status, status, "{method} {path}: {answer:?}");
        }
        assert!(answer.body["code"].is_string(), "{method} {path}: {answer:?}");
        assert!(answer.body["message"].is_string(), "{method} {path}: {answer:?}");
        assert!(answer.body.get("hint").is_some(), "{method} {path}: {answer:?}");
    }
}

#[test]
fn overlong_socket_path_error_shows_length() {
    let long = format!("/tmp/{}.sock", "x".repeat(110));
    let expected = ["120 bytes long", "at most 107", "--socket"];
    let home = tempfile::tempdir().unwrap();
    let mut agent = command::peerage_command();
    agent.args(["agent", "--listen", "127.0.0.1:0", "--socket", &long, "--data-dir"]);
    ProcessOutput::run(agent.arg(home.path()), "").assert_exit(2).assert_stderr_contains(&expected);
    let mut command = command::peerage_command();
    ProcessOutput::run(command.args(["--socket", &long, "status"]), "")
        .assert_exit(5)
        .assert_stderr_contains(&expected);
    let mut command = command::peerage_command();
    ProcessOutput::run(command.env("PEERAGE_SOCKET", &long).arg("status"), "")
        .assert_exit(5)
        .assert_stderr_contains(&expected);
}

#[test]
fn key_and_data_are_private_to_agent() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    agent.set_fields("a/b", json!({"secret": "x"}));
    let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(agent.data()), 0o700);
    let mut files = 0;
    for entry in fs::read_dir(agent.data()).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(mode(&path) & 0o077, 0, "{} is open to others", path.display());
        files += 1;
    }
    assert!(files > 0, "the data lie somewhere else");
    assert_eq!(mode(&agent.socket()), 0o666, "rights are checked per operation");
}

#[test]
fn events_are_streamed_live() {
    let mut fleet = Fleet::start_standalone(3);
    fleet[0].create_cluster("north");
    let mut events = fleet[0].open_event_stream("events?follow=true");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet.join_all(&token);
    fleet.wait_all_alive();
    next_event_containing(&mut events, "pve-2");
    fleet.kill_agents(&[2]);
    let dead = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
    let down = next_event_containing(&mut events, &format!("{} is offline: ", dead.name()));
    assert_eq!((&down["kind"], &down["node"]), (&json!("down"), &json!(dead.name())));
}

#[test]
fn events_without_follow_terminates() {
    let fleet = Fleet::create(2);
    let printed = fleet[0].run_cli(&["events"]).assert_exit(0).stdout;
    assert!(printed.contains("pve-2"), "{printed}");
}

#[test]
fn config_show_lists_keys_and_rejects_unknown() {
    let agent = Agent::start("pve-1");
    let example = binary::workspace_root().join("deploy/peerage.toml");
    let example = example.to_str().unwrap();
    let shown = agent.run_cli(&["config", "show", "--config", example]).assert_exit(0).stdout;
    for key in ["data_dir", "socket", "listen"] {
        assert!(shown.contains(key), "{key:?} is not in {shown}");
    }
    let file = agent.temp_file_path("wrong.toml");
    fs::write(&file, "lisen = \"[::]:4747\"\n").unwrap();
    let wrong = agent.run_cli(&["config", "show", "--config", file.to_str().unwrap()]);
    assert_ne!(wrong.code, 0);
    wrong.assert_stderr_contains(&["lisen"]);
}

/// Returns the next event that contains `word`.
#[track_caller]
fn next_event_containing(events: &mut Events, word: &str) -> Value {
    let mut others = Vec::new();
    while let Some(event) = events.next(SOON) {
        if event.data.to_string().contains(word) {
            return event.data;
        }
        others.push(event.data);
    }
    panic!("no event speaks of {word:?}: {others:#?}")
}

/// Returns the keys of the first object in a list.
fn first_object_keys(list: &Value) -> Vec<String> {
    let first = list.get(0).and_then(Value::as_object);
    first.map(|object| object.keys().cloned().collect()).unwrap_or_default()
}

#[cfg(feature = "system")]
mod system {
    use std::env;
    use std::process::Command;

    use peerage_tests::command::remove_inherited_env;
    use peerage_tests::{report_skip, require_programs};

    use super::*;

    /// UID and GID of `nobody` on every Linux system.
    const NOBODY: &str = "65534";

    #[test]
    fn unprivileged_user_is_read_only() {
        let mut agent = Agent::new("pve-1");
        let Some(as_nobody) = cli_as_nobody(&agent) else {
            return report_skip("only root can run a command as another user (setpriv)");
        };
        agent.restart();
        agent.create_cluster("north");
        let token = agent.create_join_token(json!({"uses": "any"}));
        agent.set_fields("a/b", json!({"x": 1}));

        as_nobody(&agent, &["status", "--json"]).assert_exit(0);
        as_nobody(&agent, &["settings", "get", "a/b", "x"]).assert_exit(4);
        agent
            .run_cli(&["grant", "add", "--to", "local:others", "--role", "Auditor", "--path", "/"])
            .assert_exit(0);
        assert_eq!(
            as_nobody(&agent, &["settings", "get", "a/b", "x"]).assert_exit(0).stdout,
            "1\n"
        );
        for args in [
            &["settings", "set", "a/b", "x=2"][..],
            &["settings", "unset", "a/b"],
            &["invite"],
            &["leave"],
            &["node", "remove", "pve-1"],
            &["create", "south"],
            &["join", &token, "--yes"],
            &["reconnect", &token],
        ] {
            as_nobody(&agent, args).assert_exit(4);
        }

        assert_eq!(agent.document_fields("a/b"), json!({"x": 1}));
        let invites = agent.client().get("invites").unwrap();
        assert_eq!(invites.as_array().unwrap().len(), 1, "no secret was handed out: {invites}");
    }

    /// If the user lacks permission for the socket, the error must say so. It must not advise
    /// starting the agent, which is already running.
    #[test]
    fn socket_permission_error_explains_fix() {
        let mut agent = Agent::new("pve-1");
        let Some(as_nobody) = cli_as_nobody(&agent) else {
            return report_skip("only root can run a command as another user (setpriv)");
        };
        agent.restart();
        let socket = agent.socket();
        let mode = |path: &std::path::Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        as_nobody(&agent, &["status"]).assert_exit(0);

        mode(&socket, 0o600);
        let refused = as_nobody(&agent, &["status"]).assert_exit(5);
        refused.assert_stderr_contains(&["may not connect to the agent", "root (sudo)"]);
        assert!(!refused.stderr.contains("systemctl"), "it runs: {}", refused.stderr);
        mode(&socket, 0o666);

        // Use a second agent to test an inaccessible directory, because the first agent's directory
        // contains the binary that `nobody` runs.
        let other = Agent::start("pve-2");
        let folder = other.socket().parent().unwrap().to_owned();
        mode(&folder, 0o700);
        let refused = as_nobody(&other, &["status"]).assert_exit(5);
        refused.assert_stderr_contains(&["may not enter", folder.to_str().unwrap(), "root (sudo)"]);
        assert!(!refused.stderr.contains("systemctl"), "it runs: {}", refused.stderr);
    }

    /// A permission error must not be reported as a missing data directory.
    #[test]
    fn unreadable_data_dir_is_not_reported_as_empty() {
        let mut agent = Agent::new("pve-1");
        let Some(as_nobody) = cli_as_nobody(&agent) else {
            return report_skip("only root can run a command as another user (setpriv)");
        };
        agent.restart();
        agent.stop();
        let data = agent.data().to_str().unwrap().to_owned();
        let reset = |folder: &str| {
            as_nobody(&agent, &["reset", "--identity", "--yes", "--data-dir", folder])
        };
        reset(&data).assert_exit(4).assert_stderr_contains(&["may not read", &data, "root"]);
        reset(&format!("{data}-2"))
            .assert_exit(3)
            .assert_stderr_contains(&["there is no directory", "peerage config show"]);
        let empty = agent.temp_file_path("empty");
        fs::create_dir(&empty).unwrap();
        reset(empty.to_str().unwrap()).assert_exit(3).assert_stderr_contains(&["no agent's data"]);
    }

    /// Returns a function that runs the CLI as `nobody`, or `None` if that is not possible.
    fn cli_as_nobody(agent: &Agent) -> Option<impl Fn(&Agent, &[&str]) -> ProcessOutput + use<>> {
        require_programs(&["setpriv"]);
        // The user `nobody` needs access to the socket and the binary, whose directories may be
        // private.
        let binary = agent.temp_file_path("peerage");
        fs::copy(binary::peerage_binary(), &binary).unwrap();
        let home = binary.parent().unwrap();
        fs::set_permissions(home, fs::Permissions::from_mode(0o755)).unwrap();
        let setpriv = move |program: &std::path::Path| {
            let mut command = Command::new("setpriv");
            command.args(["--reuid", NOBODY, "--regid", NOBODY, "--clear-groups"]).arg(program);
            command.env("HOME", env::temp_dir());
            remove_inherited_env(&mut command);
            command
        };
        let works = setpriv("true".as_ref()).output().is_ok_and(|output| output.status.success());
        works.then_some(move |agent: &Agent, args: &[&str]| {
            let mut command = setpriv(&binary);
            ProcessOutput::run(command.arg("--socket").arg(agent.socket()).args(args), "")
        })
    }
}
