//! Failover of a VM on RBD, whose lease is on the shared directory `san`.

use peerage_tests::hosts::{HostKit, Site, Watchdog};
use peerage_tests::wait::until;

use super::site::{BLOCKLIST, add_ceph, image_of, start_counter_on_rbd, watchers};
use crate::system::hosts::vms::backup_site::add_storage;
use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, allow_failover, assert_counter, assert_no_failover, boot,
    boot_kit_with_watchdogs, qemu_pid, vm_status, wait_for_only_copy, wait_until_ready,
    wait_until_running,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

/// Returns two hosts, the first of which runs the counter guest with failover.
fn protected_site() -> Option<(Site, Vec<Watchdog>)> {
    let (site, watchdogs) = boot_kit_with_watchdogs(&HostKit::with_ceph()?, 2);
    site.form_cluster();
    let site = add_ceph(site);
    site.for_each_parallel(allow_failover);
    let owner = &site[0];
    start_counter_on_rbd(owner);

    refuses(owner, "peerage guest set a --failover true", "lease-storage=ID");
    run(owner, "peerage storage set rbd lease-storage=san --wait all");
    run(owner, "peerage guest set a --failover true");
    wait_until_ready(owner, "a");
    Some((site, watchdogs))
}

#[test]
fn dead_hosts_client_is_blocklisted_and_its_vm_writes_elsewhere() {
    let Some((mut site, _watchdogs)) = protected_site() else { return };
    run(&site[0], "peerage guest migrate pve-1/a pve-2");
    wait_until_ready(&site[0], "a");
    run(&site[0], "peerage guest migrate pve-2/a pve-1; peerage guest snapshot add pve-1/a one");
    wait_until_ready(&site[0], "a");
    let client = watchers(&site[0], &image_of(&site[0], "a", "vda")).remove(0);

    site[0].power_cut();
    wait_until_running(&site[1..], "a");

    let survivor = &site[1];
    prints(survivor, BLOCKLIST, &client);
    assert_counter(survivor, "a", 1);
    console(survivor, "pve-2/a").type_text("+w+").expect("=0003;");
    prints(survivor, "peerage guest snapshot list pve-2/a", "one");
    boot(&mut site[0]);
    wait_for_only_copy(&site, "a", "pve-2 running");
    assert_eq!(wait_until_ready(&site[0], "a")["candidates"][0], "pve-1");
}

#[test]
fn warnings_are_about_the_storage_of_the_lease() {
    let Some((site, _watchdogs)) = protected_site() else { return };
    let owner = &site[0];
    for (name, storage) in [("b", "rbd"), ("onceph", "rbd"), ("onshare", "san")] {
        let options = format!("--disk {storage}:8M --memory 64M --net none --start");
        run(owner, &format!("peerage guest create pve-1/{name} {options}"));
    }

    let warnings = run(owner, "peerage guest set b --failover true 2>&1");
    assert!(warnings.contains("fail the pending I/O of onshare:"), "{warnings}");
    assert!(!warnings.contains("no other node takes part"), "{warnings}");
}

#[test]
fn loss_of_ceph_is_reported_and_moves_nothing() {
    let Some((site, watchdogs)) = protected_site() else { return };
    let owner = &site[0];
    let pid = qemu_pid(owner, "a");
    let mut serial = console(owner, "pve-1/a");

    run(&site[1], "pkill -STOP '^ceph-(mon|osd|mgr)$'; peerage storage set rbd comment=lost");
    serial.type_text("w+");
    wait_for(owner, "peerage storage list | grep rbd", "Ceph is unreachable");
    // That is longer than the lease would last.
    run(owner, "sleep 90");
    wait_for(owner, "peerage failover status", "the storage rbd is unreachable");
    run(&site[1], "pkill -CONT '^ceph-(mon|osd|mgr)$'");

    serial.expect("=0003;");
    assert_eq!(qemu_pid(owner, "a"), pid);
    wait_until_ready(owner, "a");
    assert_no_failover(&site, &watchdogs);
}

#[test]
fn lease_stays_where_it_is_when_the_storage_names_another_place() {
    let Some((site, _watchdogs)) = protected_site() else { return };
    let owner = &site[0];
    add_storage(&site, "leases", "mount --bind /mnt/san/leases");
    run(
        owner,
        "peerage storage set leases shared=true --wait all
        peerage storage set rbd lease-storage=leases --wait all",
    );

    refuses(owner, "peerage guest migrate pve-1/a pve-2", "no longer the lease-storage of rbd");
    wait_for(owner, "peerage failover status", "no longer the lease-storage of rbd");
    run(owner, "peerage guest set a --failover false; peerage guest set a --failover true");
    wait_until_ready(owner, "a");
    run(owner, "peerage guest migrate pve-1/a pve-2");
    assert_eq!(wait_until_ready(owner, "a")["storage"], "leases");
}

#[test]
fn vm_is_recovered_without_the_storage_of_its_lease_and_gets_failover_again() {
    let Some((mut site, _watchdogs)) = protected_site() else { return };
    run(&site[0], "peerage storage set san nodes=pve-1 --wait all");
    site[0].power_cut();
    let survivor = &site[1];
    wait_for(survivor, "peerage node list | grep pve-1", "down");

    let recover = "peerage guest recover pve-1/a pve-2 --owner-is-off --start";
    prints(survivor, recover, "the VM is recovered without failover");
    assert_counter(survivor, "a", 1);

    run(survivor, "peerage storage set san nodes=pve-1,pve-2");
    wait_for(survivor, "peerage storage list | grep 'san.*pve-2'", "active");
    let turn_on = "peerage guest set pve-2/a --failover true --detach";
    run(survivor, turn_on);
    until(
        "the lease is held",
        AFTER_EXPIRY,
        || vm_status(survivor, "a"),
        |vm| vm["lease"] == "held" && vm["node"] == "pve-2",
    );
}
