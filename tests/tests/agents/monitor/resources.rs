//! Host resources: measurements, gossip, history and alerts.

use std::fs;
use std::process::Command;

use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use crate::api::targets::{set_matcher, webhook_target};

/// Returns what `agent` has heard of a node through gossip.
pub(crate) fn gossiped_usage(agent: &Agent, node: &str) -> Value {
    let rows = agent.client().get("usage").unwrap();
    rows.as_array().unwrap().iter().find(|row| row["node"] == node).cloned().unwrap_or_default()
}

/// Returns the averages that a history has of one figure, by the time at which they begin.
fn averages(agent: &Agent, path: &str, figure: &str) -> Vec<(u64, f64)> {
    let history = agent.client().get(path).unwrap();
    let times = (history["start_s"].as_u64().unwrap()..)
        .step_by(history["step_s"].as_u64().unwrap() as usize);
    times
        .zip(history["series"][figure].as_array().unwrap())
        .filter_map(|(time, it)| Some((time, it.as_f64()?)))
        .collect()
}

fn wait_for_history(agent: &Agent, path: &str, figure: &str) -> Vec<(u64, f64)> {
    until(path, LATER, || averages(agent, path, figure), |it| !it.is_empty())
}

/// Returns the numbers in the second line that a command prints.
fn numbers_from(command: &[&str]) -> Vec<f64> {
    let output = Command::new(command[0]).args(&command[1..]).output().unwrap().stdout;
    String::from_utf8(output)
        .unwrap()
        .lines()
        .nth(1)
        .unwrap()
        .split_whitespace()
        .filter_map(|it| it.parse().ok())
        .collect()
}

#[test]
fn top_prints_every_node_and_agrees_with_free_and_df() {
    let fleet = Fleet::create(2);
    let top = || fleet[0].run_cli(&["top", "--json"]).assert_exit(0).json();
    let rows = until("CPU use of both", LATER, top, |rows| {
        rows[0]["cpu"].is_f64() && rows[1]["cpu"].is_f64()
    });
    let (free, df) = (
        numbers_from(&["free", "--bytes"]),
        numbers_from(&["df", "-B1", "--output=size,used", "/"]),
    );
    for (row, name) in rows.as_array().unwrap().iter().zip(["pve-1", "pve-2"]) {
        assert_eq!(
            Vec::from_iter(row.as_object().unwrap().keys()),
            ["age_s", "cpu", "disks", "guests", "memory_total", "memory_used", "node"]
        );
        assert_eq!((&row["node"], &row["disks"][0]["mount"]), (&json!(name), &json!("/")));
        assert!((0.0..=1.0).contains(&row["cpu"].as_f64().unwrap()), "{row}");
        // Other tests change what is in use, so that is only compared roughly.
        for (value, expected, tolerance) in [
            (&row["memory_total"], free[0], free[0] / 1e3),
            (&row["memory_used"], free[0] - free[5], free[0] / 4.0),
            (&row["disks"][0]["total"], df[0], df[0] / 1e3),
            (&row["disks"][0]["used"], df[1], df[0] / 20.0),
        ] {
            assert!(
                (value.as_f64().unwrap() - expected).abs() <= tolerance,
                "{expected} is not in {row}"
            );
        }
    }
    assert!(fleet[1].run_cli(&["top"]).assert_exit(0).stdout.contains("FULLEST DISK"));
}

#[test]
fn dead_node_keeps_its_last_record_and_hour_on_the_others() {
    let mut fleet = Fleet::create(3);
    for agent in fleet.iter() {
        until(
            "a record of pve-3",
            LATER,
            || gossiped_usage(agent, "pve-3"),
            |it| it["figures"]["cpu"].is_f64(),
        );
    }
    assert!(
        fleet[0].client().get("hosts/pve-3").unwrap()["system"]["kernel"]
            .as_str()
            .is_some_and(|it| !it.is_empty())
    );
    assert_eq!(fleet[0].client().get("hosts/pve-3/history?range=year").unwrap()["partial"], false);
    fleet.kill_agents(&[2]);
    until("pve-3 is down", LATER, || fleet[0].member_state("pve-3"), |state| state == "down");

    let host = fleet[0].client().get("hosts/pve-3").unwrap();
    assert!(
        host["system"].is_null() && host["usage"]["figures"]["memory_total"].is_f64(),
        "{host}"
    );
    assert_eq!(fleet[0].client().get("hosts/pve-3/history").unwrap()["partial"], true);
    assert!(!averages(&fleet[0], "hosts/pve-3/history", "cpu").is_empty());
    fleet[0]
        .client()
        .get("hosts/pve-1/history?range=month")
        .unwrap_err()
        .assert_contains(&["hour", "year"]);
    assert_eq!(fleet[0].client().get("hosts/pve-9/history").unwrap_err().code(), "not_found");
}

#[test]
fn history_survives_a_restart_unless_it_is_off() {
    let mut fleet = Fleet::create_from_agents(vec![
        Agent::new("pve-1"),
        Agent::new("pve-2").with_config("history = \"off\"\n"),
    ]);
    let files = [0, 1].map(|n| fleet[n].data().join("history"));
    let before = wait_for_history(&fleet[0], "hosts/pve-1/history", "cpus");
    wait_for_history(&fleet[0], "hosts/pve-2/history", "cpus");
    assert!(!files[0].exists());
    fleet.iter_mut().for_each(|agent| assert!(agent.stop().success()));
    assert_eq!((fs::metadata(&files[0]).unwrap().len(), files[1].exists()), (2 << 20, false));

    // A guest that only the file knows shows that the file is read.
    let mut history =
        peerage_monitor_proto::resources::history::History::decode(&fs::read(&files[0]).unwrap())
            .unwrap();
    history.add("guest/lxc/web", before[0].0, &[Some(0.5), None]);
    fs::write(&files[0], history.encode()).unwrap();
    fleet[0].restart();
    assert_eq!(averages(&fleet[0], "hosts/pve-1/history", "cpus")[0], before[0]);
    assert_eq!(averages(&fleet[0], "guests/pve-1/lxc/web/history", "cpu"), [(before[0].0, 0.5)]);

    fleet[0].stop();
    fs::write(&files[0], "damaged").unwrap();
    fleet[0].restart();
    assert_eq!(fs::read(files[0].with_extension("damaged")).unwrap(), b"damaged");
    assert!(
        Agent::new("pve-3")
            .with_config("history = \"never\"\n")
            .run_until_exit()
            .stderr
            .contains("`on` or `off`")
    );
}

#[test]
fn storage_has_a_history_and_disks_need_the_helper() {
    let fleet = Fleet::create(2);
    let folder = fleet[1].temp_file_path("mnt");
    fs::create_dir(&folder).unwrap();
    let helper =
        HelperProcess::start_for_agent(&fleet[1], &format!("[storage]\nfolders = [{folder:?}]\n"));
    fleet[0].set_fields(
        "storage/local",
        json!({"type": "dir", "path": folder.join("local"), "nodes": ["pve-2"]}),
    );
    assert!(wait_for_history(&fleet[0], "hosts/pve-2/history/storage/local", "total")[0].1 > 0.0);

    let unchecked = || {
        fleet[0].client().get("hosts/pve-2?check_disks=true").unwrap()["disks"]["unchecked"]
            .to_string()
    };
    until("the remedy", LATER, unchecked, |why| why.contains("`peerage helper allow disks`"));
    helper.set_allowlist("[disks]\n");
    until("the check runs", LATER, unchecked, |why| why == "null" || why.contains("smartmontools"));
}

#[test]
fn each_alert_is_shown_on_other_nodes_and_sent_once() {
    let (fleet, hook) = (Fleet::create(2), RecordingServer::start(Protocol::Http));
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "http"));
    set_matcher(&fleet, json!({"target": ["hook"]}));
    fleet[0]
        .try_set_fields("options", json!({"alert-cpu": {"duration": 5}}))
        .unwrap_err()
        .assert_contains(&["in percent"]);
    let disks = fleet[0].client().get("hosts/pve-1").unwrap()["usage"]["disks"].take();
    let mounts = Vec::from_iter(disks.as_array().unwrap().iter().map(|it| &it["mount"]));
    fleet[0].set_fields(
        "options",
        json!({"alert-disk": {"above": 1, "duration": 0}, "alert-ignore": mounts}),
    );

    // The build alone fills more than 1 % of this disk.
    let folder = tempfile::TempDir::with_prefix_in("storage", env!("CARGO_TARGET_TMPDIR")).unwrap();
    let _helper = HelperProcess::start_for_agent(
        &fleet[1],
        &format!("[storage]\nfolders = [{:?}]\n", folder.path()),
    );
    let notices = || {
        fleet[0].members().iter().find(|it| it["name"] == "pve-2").unwrap()["notices"].to_string()
    };
    let message = |id: &str| format!("the storage {id} is over 1% full");
    for id in ["first", "second"] {
        fleet[0].set_fields(
            &format!("storage/{id}"),
            json!({"type": "dir", "path": folder.path().join(id), "nodes": ["pve-2"]}),
        );
        until(id, LATER, notices, |notices| notices.contains(&message(id)));
        hook.wait_for(&[&message(id)]);
    }
    fleet[0].set_fields("options", json!({"alert-disk": {"disable": true}}));
    hook.wait_for(&["within their limits again"]);
    assert_eq!(["first", "second"].map(|id| hook.count_messages(&message(id))), [1, 1]);
}
