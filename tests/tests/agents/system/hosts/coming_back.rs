//! Recovery from reboots, power cuts, pauses and rolling restarts.

use std::thread;
use std::time::Duration;

use peerage_tests::freeze::Freezes;
use peerage_tests::hosts::{Host, Kit, Site};
use peerage_tests::patience::{LATER, SOON, until};
use serde_json::{Value, json};

use super::writer::{Writer, holds_all};

/// Maximum duration of a stall that still counts as one second.
const STALL_MAX: Duration = Duration::from_millis(1_100);

/// A pause that exceeds every failure detector timeout, but must not trigger the watchdog.
const PAUSE: Duration = Duration::from_secs(30);

/// Volume size in MB, enough for several seconds of writes.
const VOLUME_MEGABYTES: u64 = 64;

#[test]
fn hosts_that_reboot_come_back_as_who_they_were() {
    let Some(kit) = Kit::here() else { return };
    let mut site = Site::founded(&kit, 3);
    site[1].set("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
    site.all_read("storages/nas1", &json!({ "server": "10.0.0.9" }));
    let before = who_is_who(&site[0]);

    site[2].reboot();
    site[2].up();
    site.all_see_all();
    let told = || site[0].told("stopped", "pve-3");
    until("a rebooting host sends a leave message", SOON, told, |told| !told.is_empty());

    site.iter_mut().for_each(Host::reboot);
    site.iter_mut().for_each(Host::up);
    site.all_see_all();
    for host in site.iter() {
        assert_eq!(who_is_who(host), before, "as {} sees it", host.name());
        assert_eq!(host.fields("storages/nas1"), json!({ "server": "10.0.0.9" }));
        assert_eq!(host.journal(&["--boot", "--priority=warning"]), "", "{}", host.name());
    }
}

#[test]
fn a_host_that_boots_without_its_cable_comes_back_when_it_is_plugged_in() {
    let Some(kit) = Kit::here() else { return };
    let mut site = Site::founded(&kit, 3);
    site.network().cut_link(2, 0);
    site.all_see("pve-3", &["down"], LATER);
    site[2].reboot();
    site[2].up();
    site[2].answers();
    site[2].set("while/alone", json!({ "written": true })).unwrap();

    site.network().restore_link(2, 0);
    site.all_see_all();
    site.all_read("while/alone", &json!({ "written": true }));
}

#[test]
fn what_was_acknowledged_survives_a_power_cut_of_one_host_and_of_all() {
    let Some(kit) = Kit::here() else { return };
    let mut site = Site::built(&kit, 3);
    site.iter_mut().for_each(|host| host.with_volume(VOLUME_MEGABYTES));
    site.power_on();
    site.found();

    let writers = writers(&site, "first");
    site[2].power_cut();
    site.all_see("pve-3", &["down"], LATER);
    let mut acknowledged: Vec<_> = writers.into_iter().flat_map(Writer::stop).collect();
    site[2].power_on();
    site[2].up();
    site.all_see_all();
    site.iter().for_each(|host| holds_all(host, &acknowledged));

    let writers = self::writers(&site, "second");
    site.iter_mut().for_each(Host::power_cut);
    acknowledged.extend(writers.into_iter().flat_map(Writer::stop));
    site.power_on();
    site.all_see_all();
    site.iter().for_each(|host| holds_all(host, &acknowledged));
}

#[test]
fn a_host_that_stalls_is_not_called_down_and_one_that_was_paused_comes_back() {
    let Some(kit) = Kit::here() else { return };
    let site = Site::founded(&kit, 3);
    let paused = &site[2];
    let agent = paused.unit("MainPID");
    let down = || -> Vec<Value> {
        let told = site.iter().flat_map(Host::events);
        told.filter(|event| event["kind"] == "down").collect()
    };
    let mut freezes = Freezes::new(1, STALL_MAX);
    while freezes.remaining() > 0 {
        let before = down();
        let is_short = freezes.run(|| paused.freeze(), || paused.thaw());
        site.all_see_all();
        if is_short {
            assert_eq!(down(), before, "neither it nor the others");
        }
    }

    paused.freeze();
    site.all_see("pve-3", &["down"], LATER);
    thread::sleep(PAUSE);
    paused.thaw();
    site.all_see_all();
    for other in &site[..2] {
        let back = || other.told("alive", "pve-3");
        let same = |told: &Vec<String>| told.last().is_some_and(|told| told.contains("same boot"));
        until("its return is reported", SOON, back, same);
    }
    assert_eq!(paused.unit("MainPID"), agent, "the watchdog let it live");
}

#[test]
fn a_restart_of_agent_after_agent_loses_nothing_and_each_says_goodbye() {
    let Some(kit) = Kit::here() else { return };
    let site = Site::founded(&kit, 5);
    let mut acknowledged = Vec::new();
    for (index, host) in site.iter().enumerate() {
        let other = &site[(index + 1) % site.len()];
        let writer = Writer::on(other, &format!("while/{}", host.name()));
        writer.gets_on_by(10);
        host.shell("systemctl restart peerage");
        let goodbye = || other.told("stopped", host.name());
        until("its leave message is received", SOON, goodbye, |told| !told.is_empty());
        site.all_see_all();
        writer.gets_on_by(10);
        acknowledged.extend(writer.stop());
    }
    for host in site.iter() {
        holds_all(host, &acknowledged);
        assert_eq!(host.client().get("conflicts").unwrap(), json!([]));
        let down = host.events().into_iter().filter(|event| event["kind"] == "down");
        assert_eq!(down.collect::<Vec<_>>(), Vec::<Value>::new(), "{}", host.name());
        assert_eq!(host.journal(&["--priority=warning"]), "", "{}", host.name());
    }
}

/// Starts a writer on each host and waits until each has made some writes.
fn writers(site: &Site, name: &str) -> Vec<Writer> {
    let begin = |host: &Host| Writer::on(host, &format!("{name}/{}", host.name()));
    let writers: Vec<_> = site.iter().map(begin).collect();
    writers.iter().for_each(|writer| writer.gets_on_by(50));
    writers
}

/// Returns the names and IDs of all members, as seen by `host`.
fn who_is_who(host: &Host) -> Vec<Value> {
    let list = || host.client().get("members").unwrap_or_default();
    let list = until("it lists all", LATER, list, |list| list.as_array().is_some());
    let mut known: Vec<_> = list.as_array().into_iter().flatten().cloned().collect();
    known.sort_by_key(|member| member["name"].to_string());
    known.iter().map(|member| json!([member["name"], member["id"]])).collect()
}
