//! Power actions and drains as jobs: detaching, following and cancelling, from any node.

use std::process::Stdio;

use peerage_tests::agent::wait_with_timeout;
use peerage_tests::clients::https::request_with_token;
use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::wait::LATER;
use peerage_tests::{Agent, Fleet};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::power::wait_for_action;
use super::tasks_and_logs::token_with_role;
use super::{fleet_with_containers, run_cli_line, wait_for_guest};
use crate::monitor::tasks::{Follower, wait_for_task};

const WAITING: &str = "waiting for docker to stop the guest";

/// Runs a command with `--detach`, and returns its task.
#[track_caller]
fn detach(agent: &Agent, line: &str) -> String {
    let started = run_cli_line(agent, &format!("{line} --detach --json")).assert_exit(0).json();
    started["task"].as_str().unwrap().to_owned()
}

/// Starts a stop of `web` that the engine does not complete.
fn blocked_stop() -> (Fleet, Dockerd, String) {
    let (fleet, dockerd) = fleet_with_containers(&["web"]);
    dockerd.set_actions_blocked("web", true);
    let id = detach(&fleet[0], "guest stop pve-2/web --timeout 10m --operation once");
    wait_for_action(&dockerd, "stop web");
    (fleet, dockerd, id)
}

/// Starts a drain that has stopped `c`, waits for `b`, and has `a` left.
fn blocked_drain() -> (Fleet, Dockerd, String) {
    let (fleet, dockerd) = fleet_with_containers(&["a", "b", "c"]);
    dockerd.set_actions_blocked("b", true);
    let id = detach(&fleet[0], "node drain pve-2 --timeout 10m");
    wait_for_action(&dockerd, "stop b");
    (fleet, dockerd, id)
}

#[test]
fn task_is_followed_from_each_node_and_its_result_survives_a_crash() {
    let (mut fleet, dockerd, id) = blocked_stop();
    let again = run_cli_line(&fleet[1], "guest stop pve-2/web --operation once --detach");
    assert_eq!(again.assert_exit(0).stdout.trim(), id);
    fleet.push(Agent::start("pve-3"));
    fleet[2].join(&fleet[0].create_join_token(json!({}))).unwrap();
    let followers = [0, 1, 2].map(|at| Follower::start(&fleet[at], &id, WAITING));
    dockerd.set_actions_blocked("web", false);
    for output in followers.map(|it| it.finish().assert_exit(0)) {
        assert!(output.stdout.lines().count() == 2 && !output.stderr.contains('\r'), "{output:?}");
    }

    fleet[1].kill();
    fleet[1].restart();
    fleet.wait_all_alive();
    for agent in fleet.iter() {
        let task = run_cli_line(agent, &format!("task follow {id} --json")).assert_exit(0).json();
        assert_eq!(task["job"]["result"]["state"], "stopped");
        run_cli_line(agent, &format!("task cancel {id}"))
            .assert_exit(4)
            .assert_stderr_contains(&["already ended"]);
        for line in
            [format!("task follow {id}f"), format!("task cancel {id}f"), "task follow x".into()]
        {
            run_cli_line(agent, &line).assert_exit(3).assert_stderr_contains(&["there is no task"]);
        }
    }
    assert_eq!(dockerd.requested_actions(), ["stop web"]);
}

#[test]
fn followers_outlast_a_crash_and_report_the_interruption() {
    let (mut fleet, dockerd, id) = blocked_drain();
    let followers = [0, 1].map(|at| Follower::start(&fleet[at], &id, "stopping guest 2 of 3"));
    fleet[1].kill();
    followers.iter().for_each(|it| it.wait_for("; waiting for it"));
    dockerd.set_actions_blocked("b", false);
    fleet[1].restart();
    for follower in followers {
        follower.finish().assert_exit(1).assert_stderr_contains(&["was interrupted"]);
    }
    run_cli_line(&fleet[1], "node resume pve-2").assert_exit(0);
}

#[test]
fn ctrl_c_leaves_the_task_running_and_cancel_says_that_it_may_take_effect() {
    let (fleet, dockerd, id) = blocked_stop();
    let follower = Follower::start(&fleet[0], &id, WAITING);
    kill_process(Pid::from_child(&follower.process), Signal::INT).unwrap();
    follower.finish().assert_exit(130).assert_stderr_contains(&["the task continues"]);

    for (line, code) in [
        (format!("task cancel {id}"), 0),
        (format!("task follow {id}"), 1),
        ("guest stop pve-2/web --operation once".to_owned(), 1),
    ] {
        run_cli_line(&fleet[0], &line)
            .assert_exit(code)
            .assert_stderr_contains(&["may still take effect"]);
    }
    wait_for_task(&fleet[0], "--action stop", "interrupted");
    dockerd.set_actions_blocked("web", false);
    wait_for_guest(&fleet[0], "web", |web| web["state"] == "stopped");
}

#[test]
fn cancelled_drain_finishes_its_guest_and_overlaps_no_other() {
    let (fleet, dockerd, id) = blocked_drain();
    let job = || fleet[0].client().get(&format!("tasks/{id}")).unwrap()["job"].clone();
    assert_eq!(job()["progress"], json!({"done": 1, "total": 3}));
    let follower = Follower::start(&fleet[0], &id, "stopping guest 2 of 3");
    for agent in fleet.iter() {
        run_cli_line(agent, &format!("task cancel {id}")).assert_exit(0);
    }
    run_cli_line(&fleet[0], "node drain pve-2").assert_exit(4);
    dockerd.set_actions_blocked("b", false);

    let output = follower.finish().assert_exit(1);
    output.assert_stderr_contains(&["was cancelled by"]);
    assert_eq!(output.stdout.lines().count(), 4, "{output:?}");
    assert_eq!(job()["result"], Value::Null, "its readers may not see every guest");
    assert_eq!(dockerd.requested_actions(), ["stop c", "stop b"]);
    run_cli_line(&fleet[0], "node drain pve-2").assert_exit(0);
}

#[test]
fn step_of_a_drain_cannot_be_cancelled_alone() {
    let (fleet, dockerd, id) = blocked_drain();
    let step = wait_for_task(&fleet[0], "--action stop --status running", "running");
    fleet[0]
        .run_cli(&["task", "cancel", step["id"].as_str().unwrap()])
        .assert_exit(4)
        .assert_stderr_contains(&["cancel that task instead"]);
    dockerd.set_actions_blocked("b", false);
    run_cli_line(&fleet[0], &format!("task follow {id}")).assert_exit(0);
}

#[test]
fn waiting_resumes_are_limited_and_leave_the_drain_alone_once_cancelled() {
    let (fleet, dockerd, id) = blocked_drain();
    let resumes = [(); 8].map(|()| detach(&fleet[0], "node resume pve-2"));
    run_cli_line(&fleet[0], "node resume pve-2").assert_exit(1);
    for resume in resumes {
        run_cli_line(&fleet[0], &format!("task cancel {resume}")).assert_exit(0);
        run_cli_line(&fleet[0], &format!("task follow {resume}"))
            .assert_exit(1)
            .assert_stderr_contains(&["nothing was done"]);
    }
    dockerd.set_actions_blocked("b", false);
    run_cli_line(&fleet[0], &format!("task follow {id}")).assert_exit(0);
    assert_eq!(dockerd.requested_actions(), ["stop c", "stop b", "stop a"]);
}

#[test]
fn power_command_exits_with_5_if_the_agent_restarts() {
    let (mut fleet, dockerd) = fleet_with_containers(&["web"]);
    dockerd.set_actions_blocked("web", true);
    let mut stop = fleet[0].cli_command(&["guest", "stop", "pve-2/web", "--timeout", "10m"]);
    let mut stop = stop.stderr(Stdio::null()).spawn().unwrap();
    wait_for_action(&dockerd, "stop web");
    wait_for_task(&fleet[0], "--action stop", "running");
    assert!(fleet[1].stop().success());
    dockerd.set_actions_blocked("web", false);
    fleet[1].restart();
    assert_eq!(wait_with_timeout(&mut stop, LATER).unwrap().code(), Some(5));
}

#[test]
fn cancelled_resume_leaves_the_other_guests_for_the_next() {
    let (fleet, dockerd) = fleet_with_containers(&["a", "b"]);
    run_cli_line(&fleet[0], "node drain pve-2").assert_exit(0);
    dockerd.set_actions_blocked("a", true);
    let id = detach(&fleet[0], "node resume pve-2");
    wait_for_action(&dockerd, "start a");
    run_cli_line(&fleet[0], &format!("task cancel {id}")).assert_exit(0);
    dockerd.set_actions_blocked("a", false);
    run_cli_line(&fleet[0], &format!("task follow {id}")).assert_exit(1);
    assert_eq!(dockerd.requested_actions()[2..], ["start a"]);
    run_cli_line(&fleet[0], "node resume pve-2").assert_exit(0);
    assert_eq!(dockerd.requested_actions()[2..], ["start a", "start b"]);
}

#[test]
fn cancelling_needs_the_privilege_of_the_action() {
    let (fleet, dockerd, id) = blocked_stop();
    let operator = |user, guest| {
        token_with_role(
            &fleet[0],
            user,
            "GuestOperator",
            &format!("/nodes/pve-2/guests/docker/{guest}"),
        )
    };
    let (ada, bob) = (operator("ada", "web"), operator("bob", "db"));
    let auditor = token_with_role(&fleet[0], "audrey", "Auditor", "/");
    let reader = run_cli_line(&fleet[0], "token create r --user ada --scope read").assert_exit(0);
    fleet.wait_converged();
    for (token, follow, cancel) in
        [(&bob, 404, 404), (&reader.stdout, 404, 404), (&auditor, 200, 403), (&ada, 200, 200)]
    {
        let ask = |line: String, body| request_with_token(&fleet[0], token.trim(), &line, body);
        let (status, text) = ask(format!("GET /api/v1/tasks/{id}/follow"), "");
        assert_eq!((status, text.contains(r#""can_cancel":true"#)), (follow, cancel == 200));
        assert_eq!(ask(format!("POST /api/v1/tasks/{id}/cancel"), "{}").0, cancel);
    }
    dockerd.set_actions_blocked("web", false);
}

#[cfg(feature = "system")]
mod system {
    use std::process::Command;

    use peerage_tests::wait::until;
    use peerage_tests::{Browser, require_programs};

    use super::*;

    #[test]
    fn terminal_shows_a_progress_bar() {
        require_programs(&["script"]);
        let (fleet, dockerd, id) = blocked_drain();
        let (peerage, screen) = (fleet[0].cli_command(&[]), fleet[0].temp_file_path("screen"));
        let line = format!(
            "{:?} --socket {:?} task follow {id}",
            peerage.get_program(),
            fleet[0].socket()
        );
        let mut script = Command::new("script");
        script.args(["-qefc", &line]).arg(&screen).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut script = script.spawn().unwrap();
        let read = || std::fs::read_to_string(&screen).unwrap_or_default();
        until("the bar is drawn", LATER, read, |it| it.contains("[######--------------] 33%"));
        dockerd.set_actions_blocked("b", false);
        assert!(wait_with_timeout(&mut script, LATER).unwrap().success());
    }

    mod long {
        use super::*;

        #[test]
        fn task_page_and_bar_show_progress_and_cancel() {
            let (fleet, dockerd, id) = blocked_drain();
            // More newer tasks than the bar has rows.
            for n in 0..8 {
                fleet[0].set_fields("app/x", json!({"n": n}));
            }
            let browser = Browser::start_signed_in(&fleet[0]);
            let row = format!("#t{id}");
            let bar_row = format!("#task-rows [data-key='{id}']");
            browser.open_page("/tasks");
            browser.wait_for_text(&row, "33%");
            browser.wait_for_text(&format!("{row} button"), "Cancel");
            browser.click(".act summary");
            browser.wait_for_text(&bar_row, "33%");
            browser.save_screenshot("task-progress");
            browser.click(&format!("{bar_row} button"));
            browser.wait_for_text("#cancellation", "after the current guest");
            browser.click_text("Show the task");
            browser.wait_for_text(&row, "Cancelling");
            dockerd.set_actions_blocked("b", false);
            browser.wait_for_text(&row, "Cancelled");
            browser.assert_no_errors();
        }
    }
}
