//! Recovery from reboots, power cuts, pauses and rolling restarts.

use std::thread;
use std::time::Duration;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::{Value, json};

use super::writer::{Writer, wait_for_documents};

/// Duration of a long pause of a host. It exceeds every failure detector timeout, but is shorter
/// than the systemd watchdog timeout.
const PAUSE: Duration = Duration::from_secs(30);

/// Volume size in MB, enough for several seconds of writes.
const VOLUME_MEGABYTES: u64 = 64;

/// Restarts one agent after the other. Checks that each announces its stop, and that no write is
/// lost.
fn restart_each_agent_during_writes(site: &Site) {
    let mut acknowledged = Vec::new();
    for (index, host) in site.iter().enumerate() {
        let other = &site[(index + 1) % site.len()];
        let writer = Writer::start(other, &format!("while/{}", host.name()));
        writer.wait_for_writes(10);
        host.shell("systemctl restart peerage");
        let stop_events = || other.event_messages("stopped", host.name());
        until("its leave message is received", SOON, stop_events, |reported| !reported.is_empty());
        site.wait_all_alive();
        writer.wait_for_writes(10);
        acknowledged.extend(writer.stop());
    }
    for host in site.iter() {
        wait_for_documents(host, &acknowledged);
        assert_eq!(host.client().get("conflicts").unwrap(), json!([]));
    }
}

/// Starts a writer on each host and waits until each has made some writes.
fn start_writers(site: &Site, name: &str) -> Vec<Writer> {
    let begin = |host: &Host| Writer::start(host, &format!("{name}/{}", host.name()));
    let writers: Vec<_> = site.iter().map(begin).collect();
    writers.iter().for_each(|writer| writer.wait_for_writes(50));
    writers
}

/// Returns the names and IDs of all members, as seen by `host`.
fn member_identities(host: &Host) -> Vec<Value> {
    let list = || host.client().get("members").unwrap_or_default();
    let list = until("it lists all", LATER, list, |list| list.as_array().is_some());
    let mut known: Vec<_> = list.as_array().into_iter().flatten().cloned().collect();
    known.sort_by_key(|member| member["name"].to_string());
    known.iter().map(|member| json!([member["name"], member["id"]])).collect()
}

/// These tests fail on a host that stalls, because a node is then rightly declared down.
mod long {
    use peerage_tests::freeze::Freezes;

    use super::*;

    /// Maximum actual duration of an intended one-second stall. A stall that took longer is
    /// repeated.
    const STALL_MAX: Duration = Duration::from_millis(1_100);

    #[test]
    fn short_stall_is_tolerated() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 3);
        let mut freezes = Freezes::new(1, STALL_MAX);
        while freezes.remaining() > 0 {
            let before = down_events(&site);
            let is_short = freezes.freeze_and_thaw(|| site[2].freeze(), || site[2].thaw());
            site.wait_all_alive();
            if is_short {
                assert_eq!(down_events(&site), before, "neither it nor the others");
            }
        }
    }

    #[test]
    fn rolling_restart_causes_no_down_or_warning() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 5);
        restart_each_agent_during_writes(&site);
        assert_eq!(down_events(&site), Vec::<Value>::new());
        for host in site.iter() {
            assert_eq!(host.journal(&["--priority=warning"]), "", "{}", host.name());
        }
    }

    fn down_events(site: &Site) -> Vec<Value> {
        site.iter().flat_map(Host::events).filter(|event| event["kind"] == "down").collect()
    }

    #[test]
    fn rolling_restart_is_graceful_and_loses_nothing() {
        let Some(kit) = HostKit::detect() else { return };
        restart_each_agent_during_writes(&Site::with_cluster(&kit, 5));
    }

    #[test]
    fn paused_host_returns() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 3);
        let paused = &site[2];
        let agent = paused.unit_property("MainPID");

        paused.freeze();
        site.wait_for_state("pve-3", &["down"], LATER);
        thread::sleep(PAUSE);
        paused.thaw();
        site.wait_all_alive();
        for other in &site[..2] {
            let back = || other.event_messages("alive", "pve-3");
            let same = |reported: &Vec<String>| {
                reported.last().is_some_and(|message| message.contains("its agent kept running"))
            };
            until("its return is reported", SOON, back, same);
        }
        assert_eq!(paused.unit_property("MainPID"), agent, "the watchdog let it live");
    }

    #[test]
    fn host_booted_offline_reconnects() {
        let Some(kit) = HostKit::detect() else { return };
        let mut site = Site::with_cluster(&kit, 3);
        site.network().cut_link(2, 0);
        site.wait_for_state("pve-3", &["down"], LATER);
        site[2].reboot();
        site[2].wait_booted();
        site[2].wait_ready();
        site[2].set_fields("while/alone", json!({ "written": true })).unwrap();

        site.network().restore_link(2, 0);
        site.wait_all_alive();
        site.wait_for_fields("while/alone", &json!({ "written": true }));
    }

    #[test]
    fn reboot_preserves_identity() {
        let Some(kit) = HostKit::detect() else { return };
        let mut site = Site::with_cluster(&kit, 3);
        site[1].set_fields("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
        site.wait_for_fields("storages/nas1", &json!({ "server": "10.0.0.9" }));
        let before = member_identities(&site[0]);

        site[2].reboot();
        site[2].wait_booted();
        site.wait_all_alive();
        let reported = || site[0].event_messages("stopped", "pve-3");
        until("a rebooting host sends a leave message", SOON, reported, |reported| {
            !reported.is_empty()
        });

        // The first host to boot reports that it is alone, until the others follow.
        let alone = "this node cannot reach any other member";
        let status = |host: &Host| host.cli(&["status", "--json"]).stdout;
        site.iter_mut().for_each(Host::begin_reboot);
        site[0].power_on();
        site[0].wait_booted();
        until(
            "the first host is alone",
            LATER,
            || status(&site[0]),
            |output| output.contains(alone),
        );
        site.iter_mut().skip(1).for_each(Host::power_on);
        site.iter_mut().for_each(Host::wait_booted);
        site.wait_all_alive();
        for host in site.iter() {
            assert_eq!(member_identities(host), before, "as {} sees it", host.name());
            assert_eq!(host.document_fields("storages/nas1"), json!({ "server": "10.0.0.9" }));
            until("the notice ends", SOON, || status(host), |output| !output.contains(alone));
            let warnings = host.journal(&["--boot", "--priority=warning"]);
            assert!(
                warnings.lines().all(|line| line.starts_with(alone)),
                "{}: {warnings}",
                host.name()
            );
        }
    }

    #[test]
    fn acknowledged_writes_survive_power_cuts() {
        let Some(kit) = HostKit::detect() else { return };
        let mut site = Site::powered_off(&kit, 3);
        site.iter_mut().for_each(|host| host.add_data_volume(VOLUME_MEGABYTES));
        site.power_on();
        site.form_cluster();

        let writers = start_writers(&site, "first");
        site[2].power_cut();
        site.wait_for_state("pve-3", &["down"], LATER);
        let mut acknowledged: Vec<_> = writers.into_iter().flat_map(Writer::stop).collect();
        site[2].power_on();
        site[2].wait_booted();
        site.wait_all_alive();
        site.iter().for_each(|host| wait_for_documents(host, &acknowledged));

        let writers = start_writers(&site, "second");
        site.iter_mut().for_each(Host::power_cut);
        acknowledged.extend(writers.into_iter().flat_map(Writer::stop));
        site.power_on();
        site.wait_all_alive();
        site.iter().for_each(|host| wait_for_documents(host, &acknowledged));
    }
}
