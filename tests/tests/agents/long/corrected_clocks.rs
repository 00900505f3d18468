//! An agent whose clock is wrong for a while, and is then corrected.

use peerage_tests::programs::faketime::libfaketime_path;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};

use crate::rollouts::Cluster;

fn fleet_with_fake_clock() -> Fleet {
    Fleet::create_from_agents(vec![Agent::new("pve-1").with_fake_clock(&libfaketime_path())])
}

#[track_caller]
fn run(agent: &Agent, line: &str) -> String {
    agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0).stdout
}

#[track_caller]
fn wait_for(agent: &Agent, line: &str, text: &str) {
    let output = || agent.run_cli(&Vec::from_iter(line.split(' '))).stdout;
    until(text, LATER, output, |output| output.contains(text));
}

#[test]
fn rollout_outlasts_a_correction_during_its_step() {
    let cluster = Cluster::of(fleet_with_fake_clock());
    let agent = &cluster.fleet[0];
    for (offset, log) in [("-1d", "pve-1"), ("+365d", "pve-1 pve-1")] {
        agent.set_clock_offset(offset);
        cluster.set("hold-pve-1", true);
        run(agent, "rollout work --detach");
        cluster.wait_for_log(log);
        agent.set_clock_offset("+0s");
        cluster.set("hold-pve-1", false);
        let state = || agent.client().get("rollout").unwrap()["state"].clone();
        until("the rollout ends", LATER, state, |state| state == "done");
    }
}

/// Yuzu 2348: a forward step of the clock evicted the whole journal.
#[test]
fn task_log_outlasts_a_clock_that_was_ahead() {
    let mut fleet = fleet_with_fake_clock();
    for (path, next_offset) in [("app/early", "+365d"), ("app/late", "+0s")] {
        run(&fleet[0], &format!("settings set {path} port=1"));
        assert!(fleet[0].stop().success());
        fleet[0].set_clock_offset(next_offset);
        fleet[0].restart();
    }
    assert!(run(&fleet[0], "task list").contains("app/early"));
}

#[test]
fn root_from_the_future_is_reported_until_it_is_rotated() {
    let fleet = fleet_with_fake_clock();
    let agent = &fleet[0];
    agent.set_clock_offset("+365d");
    run(agent, "ca init --permit lab.example.org");
    agent.set_clock_offset("+0s");
    agent.run_cli(&["cert", "add", "db", "db.lab.example.org", "--ca", "internal"]);
    wait_for(agent, "cert show db", "not valid yet");

    run(agent, "ca rotate");
    wait_for(agent, "cert show db --json", "\"valid\"");
}

#[test]
fn trial_of_a_clock_that_was_ahead_is_reverted() {
    let fleet = fleet_with_fake_clock();
    let agent = &fleet[0];
    run(agent, "settings set app/web mode=old");
    agent.set_clock_offset("+365d");
    run(agent, "settings try app/web mode=new added=1 --for 5s");
    agent.set_clock_offset("+0s");
    wait_for(agent, "settings get app/web mode", "old");
    assert!(!run(agent, "settings get app/web").contains("added"));
}

#[test]
fn doctor_names_late_expiries_with_commands_that_end_them() {
    let fleet = fleet_with_fake_clock();
    let agent = &fleet[0];
    run(agent, "user add ada");
    for (offset, name, role) in [("+365d", "late", "Auditor"), ("+0s", "timely", "Operator")] {
        agent.set_clock_offset(offset);
        run(agent, &format!("token add ada {name}"));
        run(agent, &format!("grant add --user ada --role {role} --path / --expires 2h"));
        run(agent, "invite add");
    }
    let late_expiries = || {
        let mut findings = agent.client().get("doctor").unwrap().as_array().unwrap().clone();
        findings.retain(|finding| finding["check"] == "expiry");
        findings
    };

    let findings = late_expiries();
    assert_eq!(findings.len(), 3, "{findings:?}");
    for finding in findings {
        let command = finding["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
        run(agent, &format!("{} --yes", command.strip_prefix("peerage ").unwrap()));
    }
    assert!(late_expiries().is_empty());
}
