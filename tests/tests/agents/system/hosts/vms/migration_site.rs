//! Hosts that can migrate VMs, and a guest with a counter in its RAM.

use std::fs;
use std::time::Duration;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit, Site, counter_guest_disk};
use peerage_tests::wait::{LATER, until};

use super::site::{console, prepare, run, try_run, wait_for};

/// Returns a [`vm_site`](super::site::vm_site) that also has the shared storage `san`, and the image
/// `counter.raw` on it and on each `nas1`.
pub(super) fn migration_site(hosts: usize) -> Option<Site> {
    Some(prepare_migrations(Site::with_shared_dir(&HostKit::with_engines()?, hosts, "/mnt/san")))
}

/// Returns a [`migration_site`] with Debian 13, for a guest that must run while its memory is copied.
/// Under the QEMU of Debian 12, an emulated guest is paused for that, without a bandwidth limit.
/// Incus is not used: its image is the only one with Debian 13.
pub(super) fn live_migration_site(hosts: usize) -> Option<Site> {
    Some(prepare_migrations(Site::with_shared_dir(&HostKit::with_incus()?, hosts, "/mnt/san")))
}

/// Sets a cluster that shares /mnt/san up as [`migration_site`] does.
pub(super) fn prepare_migrations(site: Site) -> Site {
    let (hosts, site) = (site.len(), prepare(site));
    run(&site[0], "peerage storage add san type=dir path=/mnt/san content=images,iso shared=true");
    wait_for(
        &site[0],
        "peerage settings status storage/san",
        &format!("applied on {hosts} of {hosts}"),
    );
    site.for_each_parallel(|host| {
        fs::write(host.path("/srv/counter.raw"), counter_guest_disk(32)).unwrap();
        run(
            host,
            "peerage helper allow guests migration --yes; peerage image add nas1 /srv/counter.raw",
        );
    });
    run(&site[0], "peerage image add san /srv/counter.raw");
    site
}

/// Creates and starts the guest on a storage, and returns its console with the counter at 1.
pub(super) fn start_counter(
    host: &Host,
    guest: &str,
    storage: &str,
    options: &str,
) -> TerminalSession {
    run(
        host,
        &format!(
            "peerage guest create {guest} --image {storage}/counter.raw --disk {storage}:8M --memory 64M --net backend --start {options}"
        ),
    );
    let mut serial = console(host, guest);
    wait_for_counter(&mut serial, 0);
    serial.type_text("+").expect("=0001;");
    serial
}

#[track_caller]
pub(super) fn wait_for_counter(serial: &mut TerminalSession, counter: u16) {
    assert_eq!(read_counter(serial), counter);
}

/// Asks until the guest answers, because a console drops its input while it reconnects.
#[track_caller]
pub(super) fn read_counter(serial: &mut TerminalSession) -> u16 {
    let answers = || serial.type_text("?").shows_within("=", Duration::from_secs(1));
    until("the guest answers", LATER, answers, |it| *it);
    u16::from_str_radix(&serial.read_until(";"), 16).unwrap()
}

/// Returns the hosts on which libvirt has the VM, with its state.
pub(super) fn copies(site: &Site, name: &str) -> Vec<String> {
    let state = |host: &Host| match try_run(host, &format!("virsh domstate {name}")) {
        (0, state) => Some(format!("{} {state}", host.name())),
        _ => None,
    };
    site.iter().filter_map(state).collect()
}

/// Waits until no host has a worker, a record or a socket of a migration.
#[track_caller]
pub(super) fn wait_until_settled(site: &Site) {
    for host in site.iter() {
        let remains = "{ pgrep -af '^/usr/bin/peerage @vm-worker'; ls /var/lib/peerage-vms /run/libvirt | grep -E '\\.migration$|^mig......$'; } | grep . || echo settled";
        wait_for(host, remains, "settled");
    }
}
