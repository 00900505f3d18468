//! Commands without a terminal: their streams, their exit code, and their end.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};

use peerage_tests::ProcessOutput;
use peerage_tests::wait::{SOON, until};
use serde_json::json;

use super::{fleet_with_shell, remote_script, start_script, wait_for_task, wait_until_gone};

/// See systemd 5879, lxc 4204 and lxd 1677.
#[test]
fn command_gets_its_arguments_and_returns_its_streams_and_exit_code() {
    let (fleet, _helper) = fleet_with_shell();
    for agent in fleet.iter() {
        let run = |script| ProcessOutput::run(&mut remote_script(agent, script), "in\n");
        let output = run("cat; echo err >&2; exit 7").assert_exit(7);
        assert_eq!((&*output.stdout, &*output.stderr), ("in\n", "err\n"));
        run("kill -9 $$").assert_exit(137);
        // The background process keeps stdout open, and ends with the next write after that.
        assert!(
            run("(while echo; do sleep 0.2; done) & echo hi").assert_exit(0).stdout.contains("hi")
        );
    }
    let run =
        |words: &[&str]| fleet[0].run_cli(&[&["node", "shell", "pve-2", "--"], words].concat());
    assert_eq!(
        run(&["printf", "[%s]", "$HOME %n", "", "--json", "é\n"]).stdout,
        "[$HOME %n][][--json][é\n]"
    );
    run(&["no-such-program"]).assert_exit(127).assert_stderr_contains(&["no-such-program"]);
    run(&[""]).assert_exit(255).assert_stderr_contains(&["name of a program"]);
    fleet[0].run_cli(&["node", "shell", "pve-9"]).assert_exit(3);
    assert_eq!(
        fleet[0]
            .run_cli_with_stdin(&["node", "shell", "-n", "pve-2", "cat"], "in")
            .assert_exit(0)
            .stdout,
        ""
    );
}

/// See nomad 24202 and kubernetes 124571.
#[test]
fn binary_data_of_many_windows_arrives_whole_in_both_directions() {
    let (fleet, _helper) = fleet_with_shell();
    let (file, data) = (
        fleet[0].temp_file_path("input"),
        Vec::from_iter((0..3_000_000_u32).map(|n| (n % 257) as u8)),
    );
    fs::write(&file, &data).unwrap();
    let run = |script| {
        remote_script(&fleet[0], script).stdin(File::open(&file).unwrap()).output().unwrap()
    };
    let output = run("cat; echo end");
    assert!(
        output.status.success() && output.stdout == [&data[..], b"end\n"].concat(),
        "{:?}",
        output.status
    );
    assert_eq!(run("exec <&-; echo ignored; exit 3").status.code(), Some(3));
}

/// See moby 41827 and ttyd 273.
#[test]
fn unread_floods_stop_at_their_source_and_block_nothing_else() {
    let (fleet, _helper) = fleet_with_shell();
    // With a QUIC stream's window each, these would use up that of the connection.
    let floods = Vec::from_iter((0..10).map(|_| start_script(&fleet[0], "exec yes")));
    let written = |pid: &str| {
        let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
        counters.lines().find_map(|it| it.strip_prefix("wchar: ")?.parse::<u64>().ok()).unwrap()
    };
    for (_, pid) in &floods {
        until("the flood has filled its window", SOON, || written(pid), |bytes| *bytes > 128 << 10);
    }
    fleet[1].set_fields("app/x", json!({"n": 1}));
    fleet.wait_for_fields("app/x", &json!({"n": 1}));
    ProcessOutput::run(&mut remote_script(&fleet[0], "seq 200000"), "").assert_exit(0);
    for (mut cli, pid) in floods {
        assert!(written(&pid) < 768 << 10, "{}", written(&pid));
        cli.stdout.take().unwrap().read_exact(&mut vec![0; 1 << 20]).unwrap();
        assert_eq!(cli.wait().unwrap().code(), Some(141));
        wait_until_gone(&pid);
    }
}

/// See kubectl 1726 and runc 3359.
#[test]
fn loss_of_any_process_on_the_way_is_an_error_and_ends_the_command() {
    let (mut fleet, _helper) = fleet_with_shell();
    let (mut cli, pid) = start_script(&fleet[0], "trap '' HUP; sleep 600");
    cli.kill().unwrap();
    cli.wait().unwrap();
    wait_until_gone(&pid);
    wait_for_task(&fleet[1], "node.exec", "interrupted");
    for (node, message) in [(0, "cut off from the agent"), (1, "pve-2")] {
        let (cli, pid) = start_script(&fleet[0], "sleep 600");
        fleet[node].kill();
        fleet[node].restart();
        ProcessOutput::from(cli.wait_with_output().unwrap())
            .assert_exit(255)
            .assert_stderr_contains(&[message]);
        wait_until_gone(&pid);
        fleet.wait_all_alive();
        wait_for_task(&fleet[1], "node.exec", "interrupted");
    }
}

#[test]
fn console_is_a_task_without_its_contents_and_survives_the_helper() {
    let (fleet, mut helper) = fleet_with_shell();
    let (cli, _) = start_script(&fleet[0], "cat; echo hunter2");
    let task = wait_for_task(&fleet[0], "node.exec", "running");
    assert_eq!((&task["node"], &task["via"]), (&json!("pve-2"), &json!("pve-1")));
    helper.kill();
    assert_eq!(
        ProcessOutput::from(cli.wait_with_output().unwrap()).assert_exit(0).stdout,
        "hunter2\n"
    );
    let task = wait_for_task(&fleet[0], "node.exec", "ok");
    assert!(!format!("{task}{}{}", helper.log(), fleet[1].log_tail()).contains("hunter2"));

    helper.start();
    let (cli, pid) = start_script(&fleet[0], "sleep 600");
    let task = wait_for_task(&fleet[0], "node.exec", "running");
    fleet[0].run_cli(&["task", "cancel", task["id"].as_str().unwrap()]).assert_exit(0);
    ProcessOutput::from(cli.wait_with_output().unwrap())
        .assert_exit(255)
        .assert_stderr_contains(&["cancelled"]);
    wait_until_gone(&pid);
}

#[test]
fn command_outlasts_the_mesh_connection_and_loses_nothing() {
    let (fleet, _helper) = fleet_with_shell();
    for (frozen, other) in [(1, 0), (0, 1)] {
        let (mut cli, _) = start_script(&fleet[0], "seq 200000; cat");
        fleet[frozen].pause();
        cli.stdin.take().unwrap().write_all(b"typed").unwrap();
        let reading = std::thread::spawn(|| ProcessOutput::from(cli.wait_with_output().unwrap()));
        until(
            "it is down",
            SOON,
            || fleet[other].member_state(fleet[frozen].name()),
            |state| state == "down",
        );
        fleet[frozen].resume();
        let expected = String::from_iter((1..=200_000).map(|n| format!("{n}\n"))) + "typed";
        let output = reading.join().unwrap();
        assert!(output.code == 0 && output.stdout == expected, "{}", output.stderr);
        fleet.wait_all_alive();
    }
}
