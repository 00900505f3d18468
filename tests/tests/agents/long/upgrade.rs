//! Upgrades five hosts from the package of the latest release, under writes.

use std::fs;
use std::time::Duration;

use peerage_tests::binary::{self, LATEST_RELEASE};
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use crate::system::hosts::package::install_release;
use crate::system::hosts::writer::{Writer, wait_for_documents};

/// An agent keeps only a few thousand events, and an alarm must not be pushed out by writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

#[test]
fn five_hosts_are_upgraded_from_the_release_without_loss_or_alarm() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 5);
    site.for_each_parallel(|host| install_release(host, LATEST_RELEASE));
    site.create_and_join();
    site[0]
        .shell("peerage user add ada && peerage grant add --to user:ada --role Auditor --path /");
    site[0].shell("peerage settings set app/db password=hunter2 --secret --wait all");
    let members = |host: &Host| host.client().get("members").unwrap().as_array().unwrap().clone();
    let ids = |host: &Host| Vec::from_iter(members(host).iter().map(|it| it["id"].clone()));
    let before = ids(&site[0]);

    let mut acknowledged = Vec::new();
    for (round, host) in site.iter().enumerate() {
        assert!(host.cli(&["--version"]).stdout.contains(" 0.4."));
        let writers = Vec::from_iter(site.iter().map(|it| {
            Writer::start_with_interval(it, &format!("by/{}/{round}", it.name()), WRITE_INTERVAL)
        }));
        writers.iter().for_each(|writer| writer.wait_for_writes(10));
        // An agent keeps only its latest events.
        assert_no_alarm(host);
        host.install();
        host.wait_ready();
        assert!(!host.cli(&["--version"]).stdout.contains(" 0.4."));
        let others = writers.iter().enumerate().filter(|(index, _)| *index != round);
        others.for_each(|(_, writer)| writer.wait_for_writes(10));
        acknowledged.extend(writers.into_iter().flat_map(Writer::stop));
        site.wait_all_alive();
        for command in ["top", "task list", "updates"] {
            host.shell(&format!("peerage {command}"));
        }
    }

    for host in site.iter() {
        wait_for_documents(host, &acknowledged);
        assert_eq!(ids(host), before);
        assert!(host.shell("peerage settings get app/db --reveal").contains("hunter2"));
        assert!(host.shell("peerage grant list").contains("user:ada"));
        let notices = || host.client().get("status").unwrap()["notices"].clone();
        until("no notice is open", LATER, notices, |notices| *notices == json!([]));
        assert_no_alarm(host);
        assert_eq!(host.shell("systemctl --failed --plain --no-legend"), "");
    }
    eprintln!("{} writes while five hosts were upgraded", acknowledged.len());
}

#[test]
fn data_of_format_0_is_restored_by_the_steps_in_the_journal() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 1);
    let (host, golden) = (&site[0], binary::workspace_root().join("tests/golden/a154ff7"));
    host.install();
    host.shell("systemctl stop peerage && find /var/lib/peerage -mindepth 1 -delete");
    for name in ["journal", "node.key"] {
        fs::copy(golden.join("data").join(name), host.path("/var/lib/peerage").join(name)).unwrap();
    }
    host.shell("chown peerage: /var/lib/peerage/* && chmod 600 /var/lib/peerage/*");

    host.install();
    let refusal =
        until("the agent refuses", LATER, || host.journal(&[]), |it| it.contains("has format 0"));
    let steps = refusal.lines().rfind(|line| line.contains("has format 0")).unwrap().split('`');
    for step in steps.filter(|it| {
        ["mv ", "install ", "systemctl ", "peerage restore "]
            .iter()
            .any(|start| it.starts_with(start))
    }) {
        host.shell(step);
    }
    let expected: Value =
        serde_json::from_slice(&fs::read(golden.join("list.json")).unwrap()).unwrap();
    assert_eq!(host.client().get("settings").unwrap(), expected);
}

/// Asserts that the agent has called no member down, raised no notice and logged no warning.
#[track_caller]
fn assert_no_alarm(host: &Host) {
    let is_alarm = |event: &Value| event["kind"] == "down" || event["data"]["notice"] == "begins";
    assert_eq!(
        Vec::from_iter(host.events().into_iter().filter(is_alarm)),
        [Value::Null; 0],
        "{}",
        host.name()
    );
    assert_eq!(host.journal(&["--priority=warning"]), "", "{}", host.name());
}
