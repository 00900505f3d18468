//! A slow, full or dead target delays the replica, but never the guest.

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use super::replica::{
    MIB, assert_receives_less, assert_replica_equal, copy_replica, create_vm, has_notice,
    received_bytes, replicate, status, wait_for_round, wait_for_status, write,
};
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{prints, run};

fn is_late_in_metrics(host: &Host) -> bool {
    let metrics = host.client().get("/metrics").unwrap();
    let mut lines = metrics.as_str().unwrap().lines();
    lines.any(|line| line.starts_with("peerage_guest_replica_late") && line.ends_with(" 1"))
}

#[track_caller]
fn wait_until_received(host: &Host, bytes: u64) {
    let total = received_bytes(host) + bytes;
    until("the round sends data", LATER, || received_bytes(host), |received| *received > total);
}

#[test]
fn slow_first_copy_yields_to_other_operations_and_resumes() {
    let Some(site) = migration_site(2) else { return };
    let source = &site[0];
    let target = &site[1];
    let uuid = create_vm(source, 96, "--memory 64M");

    // A copy that began anew would send 96 + 32 MiB.
    assert_receives_less(target, 120 * MIB, || {
        run(source, "peerage guest replicate a --to pve-2 --every 15s --bwlimit 2M");
        wait_until_received(target, 32 * MIB);
        run(source, "peerage guest start a");
        wait_until_received(target, 2 * MIB);
        run(source, "peerage guest set a --notes changed");
        write(source, 1, "-P 1 0 1M");
        assert_eq!(status(source, "pve-2")["state"], "copying");

        run(source, "peerage guest replicate a --to pve-2 --bwlimit 1G --wait");
    });
    assert_replica_equal(source, target, &uuid);
}

#[test]
fn full_target_keeps_its_replica_and_reports_it_as_late() {
    let Some(site) = migration_site(2) else { return };
    let source = &site[0];
    let target = &site[1];
    run(target, "mount -t tmpfs -o size=4G none /mnt/nas1; mkdir /mnt/nas1/images");
    let uuid = create_vm(source, 16, "--memory 64M --start");
    replicate(source);
    copy_replica(target, &uuid, "/srv/before");
    assert!(!is_late_in_metrics(target));

    run(target, "mount -o remount,size=24M /mnt/nas1");
    write(source, 1, "-s /dev/urandom 0 16M");
    wait_for_status(source, "pve-2", |replica| {
        replica["state"] == "late" && replica["problem"].is_string()
    });
    until("the target raises the notice", LATER, || has_notice(target), |raised| *raised);
    until("the metric shows it", LATER, || is_late_in_metrics(target), |late| *late);
    write(source, 1, "-P 1 0 1M");
    prints(source, "virsh domstate a", "running");
    copy_replica(target, &uuid, "/srv/after");
    run(target, "diff -r /srv/before /srv/after");

    run(target, "mount -o remount,size=4G /mnt/nas1");
    wait_for_round(source, "pve-2");
    assert_replica_equal(source, target, &uuid);
    for host in site.iter() {
        until("the notice ends", LATER, || has_notice(host), |raised| !raised);
    }
}

#[test]
fn target_that_hangs_during_a_round_is_reported_and_the_guest_writes_on() {
    let Some(site) = migration_site(2) else { return };
    let source = &site[0];
    let target = &site[1];
    let uuid = create_vm(source, 32, "--memory 64M --start");
    replicate(source);
    run(source, "peerage guest replicate a --to pve-2 --bwlimit 2M --wait");
    write(source, 1, "-s /dev/urandom 0 32M");
    wait_until_received(target, 2 * MIB);

    target.freeze();
    write(source, 1, "-P 1 0 32M");
    wait_for_status(source, "pve-2", |replica| replica["state"] == "unknown");
    until("the source raises the notice", 2 * LATER, || has_notice(source), |raised| *raised);
    write(source, 1, "-P 2 0 1M");
    prints(source, "virsh domstate a", "running");

    target.thaw();
    wait_for_round(source, "pve-2");
    assert_replica_equal(source, target, &uuid);
    until("the notice ends", LATER, || has_notice(source), |raised| !raised);
}
