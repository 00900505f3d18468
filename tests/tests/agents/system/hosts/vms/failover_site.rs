//! Hosts with real sanlock, whose watchdogs the test stands in for.

use std::time::Duration;

use peerage_tests::hosts::{Host, HostKit, Site, Watchdog};
use peerage_tests::wait::{LATER, until};
use serde_json::Value;

use super::migration_site::{copies, prepare_migrations, start_counter, wait_for_counter};
use super::site::{console, run, try_run, wait_for};

/// Several times what a lease takes to expire.
pub(super) const AFTER_EXPIRY: Duration = Duration::from_secs(300);

/// Returns a [`migration_site`](super::migration_site::migration_site) whose hosts have watchdogs,
/// and do not allow failover yet.
pub(super) fn watchdog_site(hosts: usize) -> Option<(Site, Vec<Watchdog>)> {
    let (site, watchdogs) = boot_with_watchdogs(hosts)?;
    site.form_cluster();
    Some((prepare_migrations(site), watchdogs))
}

/// Returns hosts with watchdogs that share /mnt/san, with nothing installed.
pub(super) fn boot_with_watchdogs(hosts: usize) -> Option<(Site, Vec<Watchdog>)> {
    Some(boot_kit_with_watchdogs(&HostKit::with_engines()?, hosts))
}

/// Like [`boot_with_watchdogs`], with the image of `kit`.
pub(super) fn boot_kit_with_watchdogs(kit: &HostKit, hosts: usize) -> (Site, Vec<Watchdog>) {
    let mut site = Site::powered_off(kit, hosts);
    site.share_dir("/mnt/san");
    let watchdogs = site.iter_mut().map(Watchdog::attach).collect();
    site.power_on();
    (site, watchdogs)
}

/// Like [`watchdog_site`], with failover allowed on each host.
pub(super) fn failover_site(hosts: usize) -> Option<(Site, Vec<Watchdog>)> {
    let (site, watchdogs) = watchdog_site(hosts)?;
    site.for_each_parallel(allow_failover);
    Some((site, watchdogs))
}

/// Allows failover on the test's file systems, with the shortest timeout.
pub(super) fn allow_failover(host: &Host) {
    run(
        host,
        r#"peerage helper allow failover --yes
        types="\"$(findmnt -no FSTYPE /mnt/san)\", \"fuse\""
        sed -i "/^\[failover\]/a io_timeout = 3\nuntested_file_systems = [$types]" /etc/peerage/helper.toml"#,
    );
}

/// Starts the counter guest on pve-1, with 1 on its disk and 2 in its memory, and turns failover on.
pub(super) fn start_protected(site: &Site, name: &str, storage: &str, options: &str) {
    let guest = format!("pve-1/{name}");
    start_counter(&site[0], &guest, storage, "").type_text("w+").expect("=0002;");
    run(&site[0], &format!("peerage guest set {guest} --failover true {options}"));
    wait_until_ready(&site[0], name);
}

/// Returns what `failover status` says about a VM, or null.
pub(super) fn vm_status(host: &Host, name: &str) -> Value {
    let status = host.client().get("failover").unwrap_or_default();
    let mut vms = status["vms"].as_array().into_iter().flatten();
    vms.find(|vm| vm["name"] == name).cloned().unwrap_or_default()
}

#[track_caller]
pub(super) fn wait_until_ready(host: &Host, name: &str) -> Value {
    until("the VM is ready", LATER, || vm_status(host, name), |vm| vm["is_ready"] == true)
}

/// Waits until a VM runs on one of these hosts, and returns its position among them.
#[track_caller]
pub(super) fn wait_until_running(hosts: &[Host], name: &str) -> usize {
    let script = format!("sleep 0.5; virsh domstate {name}");
    let find = || hosts.iter().position(|host| try_run(host, &script).1 == "running");
    until("the VM runs", AFTER_EXPIRY, find, Option::is_some).unwrap()
}

/// Waits until libvirt has a VM only on this host, and in this state.
#[track_caller]
pub(super) fn wait_for_only_copy(site: &Site, name: &str, expected: &str) {
    until("one copy remains", LATER, || copies(site, name), |found| *found == [expected]);
}

/// Checks the guest's counter, which is that on its disk after a boot.
#[track_caller]
pub(super) fn assert_counter(host: &Host, name: &str, counter: u16) {
    let node = host.name();
    wait_for(host, "peerage guest list state:running", &format!("{node}  {name} "));
    wait_for_counter(&mut console(host, &format!("{node}/{name}")), counter);
}

pub(super) fn qemu_pid(host: &Host, name: &str) -> String {
    try_run(host, &format!("cat /run/libvirt/qemu/{name}.pid")).1
}

pub(super) fn boot(host: &mut Host) {
    host.power_on();
    host.wait_booted();
    host.wait_ready();
}

/// Checks that no watchdog has fired, and that no node has taken a VM over.
#[track_caller]
pub(super) fn assert_no_failover(site: &Site, watchdogs: &[Watchdog]) {
    assert!(!watchdogs.iter().any(Watchdog::has_fired));
    // A node that takes more than a second to answer causes a warning.
    let tasks = run(&site[0], "peerage task list --action guest.failover --json 2>/dev/null");
    assert_eq!(tasks, "[]");
}
