//! Rollouts on three hosts with a local apt repository, started in a browser.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Browser, ProcessOutput};
use serde_json::{Value, json};

use crate::rollouts::summary;
use crate::system::hosts::package::{NEWER, newer_package};

/// The upgrade of `tool` asks for a reboot, and fails on a host that has `/etc/break-tool`.
const TOOL_PREINST: &str = "#!/bin/sh
if [ -e /etc/break-tool ]; then echo 'tool cannot be upgraded' >&2; exit 1; fi
[ \"$1\" != upgrade ] || touch /run/reboot-required
";

#[test]
fn peerage_upgrades_itself_and_another_package_and_reboots_the_starting_node() {
    let Some(kit) = HostKit::detect() else { return };
    let mut site = site_with_updates(&kit);
    in_browser(&site[0], |browser| {
        browser.open_page("/nodes/pve-2/updates");
        browser.wait_for_text("#packages", NEWER);
        browser.save_screenshot("node-updates");
        start_upgrade(browser);
    });

    assert_eq!(boot_until(&mut site, "done done done done"), ["pve-1", "pve-2", "pve-3"]);
    site.wait_all_alive();
    for host in site.iter() {
        assert_eq!(versions(host), format!("{NEWER} 2"));
    }
    for node in site[0].cli(&["updates", "--json"]).json().as_array().unwrap() {
        assert_eq!([&node["pending"], &node["reboot_required"]], [&json!(0), &json!(false)]);
    }
    let members = site[0].client().get("members").unwrap();
    assert!(members.as_array().unwrap().iter().all(|it| it["maintenance"].is_null()), "{members}");
    let tasks =
        site[0].cli(&["task", "list", "--on", "pve-1", "--action", "rollout", "--json"]).json();
    let rows = tasks
        .as_array()
        .unwrap()
        .iter()
        .map(|it| format!("{} {}", it["action"], it["status"]).replace('"', ""));
    assert_eq!(
        Vec::from_iter(rows.take(3)),
        ["rollout.check ok", "rollout.reboot ok", "rollout.run ok"]
    );
    let output = site[0].cli(&["task", "show", tasks[2]["id"].as_str().unwrap()]).stdout;
    assert!(output.contains("Setting up tool (2)"), "{output}");
    in_browser(&site[0], |browser| {
        browser.open_page("/updates");
        browser.wait_for_text("#rollout-state", "Done");
        browser.save_screenshot("updates-done");
    });
}

#[test]
fn failure_on_the_second_host_leaves_the_third_untouched() {
    let Some(kit) = HostKit::detect() else { return };
    let mut site = site_with_updates(&kit);
    site[1].shell("touch /etc/break-tool");
    let before = (versions(&site[2]), site[2].unit_property("MainPID"));
    in_browser(&site[0], start_upgrade);

    assert_eq!(boot_until(&mut site, "failed done failed waiting"), ["pve-1"]);
    let task = site[0]
        .cli(&["task", "list", "--action", "rollout.run", "--status", "failed", "--json"])
        .json();
    let output = site[0].cli(&["task", "show", task[0]["id"].as_str().unwrap()]).stdout;
    assert!(output.contains("tool cannot be upgraded"), "{output}");
    assert_eq!((versions(&site[2]), site[2].unit_property("MainPID")), before);

    site[1].shell("rm /etc/break-tool");
    site.wait_all_alive();
    site[2].cli(&["rollout", "continue", "--detach"]).assert_exit(0);
    assert_eq!(boot_until(&mut site, "done done done done"), ["pve-2", "pve-3"]);
}

/// Returns a cluster whose hosts allow updates, and have newer versions of two packages pending.
fn site_with_updates(kit: &HostKit) -> Site {
    let site = Site::with_cluster(kit, 3);
    add_updates(&site);
    site
}

pub(crate) fn add_updates(site: &Site) {
    let folder = tempfile::tempdir().unwrap();
    let package = site[0].package().to_owned();
    let repository = folder.path().join("repository");
    fs::create_dir(&repository).unwrap();
    fs::rename(newer_package(&package, folder.path()), repository.join("peerage.deb")).unwrap();
    for version in [1, 2] {
        build_tool(version, folder.path(), &repository.join(format!("tool{version}.deb")));
    }
    let index =
        ProcessOutput::run(Command::new("dpkg-scanpackages").arg(".").current_dir(&repository), "");
    fs::write(repository.join("Packages"), index.assert_exit(0).stdout).unwrap();
    site.for_each_parallel(|host| {
        ProcessOutput::run(
            Command::new("cp").arg("-r").arg(&repository).arg(host.path("/srv")),
            "",
        )
        .assert_exit(0);
        host.shell(
            "dpkg --install /srv/repository/tool1.deb; rm -f /etc/apt/sources.list.d/*
             echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list",
        );
    });
    site[0]
        .cli(&["rollout", "refresh"])
        .assert_exit(4)
        .assert_stderr_contains(&["helper allow updates"]);
    site.for_each_parallel(|host| drop(host.cli(&["helper", "allow", "updates"]).assert_exit(0)));
    site[0].cli(&["rollout", "refresh"]).assert_exit(0);
    for node in site[1].cli(&["updates", "--json"]).json().as_array().unwrap() {
        assert!(node["pending"] == 2 && node["lists_age_s"].as_u64() < Some(600), "{node}");
    }
}

fn build_tool(version: u32, folder: &Path, package: &Path) {
    let tree = folder.join("tool");
    fs::create_dir_all(tree.join("DEBIAN")).unwrap();
    let control = format!(
        "Package: tool\nVersion: {version}\nArchitecture: all\nMaintainer: peerage\nDescription: a test\n"
    );
    fs::write(tree.join("DEBIAN/control"), control).unwrap();
    fs::write(tree.join("DEBIAN/preinst"), TOOL_PREINST).unwrap();
    fs::set_permissions(tree.join("DEBIAN/preinst"), fs::Permissions::from_mode(0o755)).unwrap();
    ProcessOutput::run(Command::new("dpkg-deb").arg("--build").arg(&tree).arg(package), "")
        .assert_exit(0);
}

fn versions(host: &Host) -> String {
    host.shell("dpkg-query --show --showformat='${Version} ' peerage tool")
}

/// Runs a browser on the host's network, signed in to its web UI.
pub(crate) fn in_browser(host: &Host, act: impl FnOnce(&Browser) + Send) {
    let link = host.cli(&["ui", "--json"]).assert_exit(0).json();
    host.namespace().run_inside(|| {
        let mut browser = Browser::start();
        browser.sign_in_with_link(&link);
        act(&browser);
    });
}

fn start_upgrade(browser: &Browser) {
    browser.open_page("/updates");
    browser.click_text("New rollout");
    browser.choose_option("Command", "Upgrade all packages");
    browser.click("input[name=drain]");
    browser.click("input[name=reboot]");
    browser.click_text("Review");
    browser.wait_for_text("#plan", "Reboot if needed");
    browser.click_text("Start the rollout");
    browser.wait_for_text("#rollout-state", "Running");
}

/// Powers hosts on as they reboot, until all show this status. Returns them in that order.
#[track_caller]
pub(crate) fn boot_until(site: &mut Site, expected: &str) -> Vec<String> {
    let mut rebooted = Vec::new();
    let statuses = || {
        let status = |host: &mut Host| {
            if host.boot_if_rebooting() {
                rebooted.push(host.name().to_owned());
            }
            host.client().get("rollout").unwrap_or_default()
        };
        Vec::from_iter(site.iter_mut().map(status))
    };
    until(expected, 4 * LATER, statuses, |all: &Vec<Value>| {
        all.iter().all(|it| summary(it) == expected)
    });
    rebooted
}
