//! Migrations to the node that has the replica.

use std::fs;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use super::replica::{
    MIB, RECOVER, assert_receives_less, assert_replica_equal, create_vm, kill_source,
    received_bytes, replicate, status, wait_for_round, write,
};
use crate::system::hosts::vms::backup_site::disk_file;
use crate::system::hosts::vms::migration_site::{
    copies, live_migration_site, migration_site, read_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::sequence_guest::{boot_disk, count_records};
use crate::system::hosts::vms::site::{console, refuses, run};

/// Starts the VM `a`, which writes a sequence to the upper halves of its disks.
fn start_writer(host: &Host) -> TerminalSession {
    fs::write(host.path("/srv/sequence.raw"), boot_disk()).unwrap();
    run(
        host,
        "peerage image add nas1 /srv/sequence.raw
        peerage guest create pve-1/a --image nas1/sequence.raw --disk nas1:32M --disk nas1:32M \
            --memory 64M --net backend
        peerage guest set pve-1/a --boot disk0,disk1; peerage guest start pve-1/a",
    );
    let mut serial = console(host, "pve-1/a");
    wait_for_counter(&mut serial, 0);
    serial.type_text("g");
    serial
}

/// Waits until the guest has written to both disks again, and returns the number of its records.
#[track_caller]
fn wait_for_writes(serial: &mut TerminalSession) -> u16 {
    let begun = read_counter(serial);
    until("the guest writes", LATER, || read_counter(serial), |count| *count > begun + 10)
}

fn read_disks(host: &Host) -> [Vec<u8>; 2] {
    ["vda", "vdb"].map(|disk| {
        run(host, &format!("qemu-img convert -U -O raw {} /srv/disk.raw", disk_file("a", disk)));
        fs::read(host.path("/srv/disk.raw")).unwrap()
    })
}

#[test]
fn stopped_vm_is_replicated_to_another_storage_and_migrates_with_its_changes_only() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    run(first, "peerage storage add other type=dir path=/mnt/other content=images --wait all");
    let uuid = create_vm(first, 32, "--memory 64M");
    run(first, "peerage guest replicate a --to pve-2 --every 15s --storage other --wait");
    assert_eq!(status(first, "pve-2")["storages"][0], "other");
    assert_replica_equal(first, second, &uuid);

    write(first, 1, "-P 1 1M 1M");
    assert_receives_less(second, 4 * MIB, || {
        run(first, "peerage guest migrate pve-1/a pve-2");
    });
    run(second, &format!("qemu-io -r -U -c 'read -P 1 1M 1M' {}", disk_file("a", "vdb")));
    wait_for_round(second, "pve-1");
    assert_eq!(copies(&site, "a"), ["pve-2 shut off"]);
    assert_replica_equal(second, first, &uuid);
}

#[test]
fn live_migrations_to_the_replica_lose_no_write() {
    let Some(site) = live_migration_site(2) else { return };
    let mut serial = start_writer(&site[0]);
    replicate(&site[0]);

    for (source, target) in [("pve-1", "pve-2"), ("pve-2", "pve-1")] {
        wait_for_writes(&mut serial);
        run(&site[0], &format!("peerage guest migrate {source}/a {target}"));
        wait_for_round(&site[0], source);
    }

    let written = wait_for_writes(&mut serial);
    run(&site[0], "peerage guest kill pve-1/a");
    assert!(count_records(&read_disks(&site[0])) >= written);
    replicate(&site[0]);
    assert_replica_equal(&site[0], &site[1], &run(&site[0], "virsh domuuid a"));
}

#[test]
fn cancelled_migration_leaves_the_replica_at_one_point_in_time() {
    let Some(mut site) = live_migration_site(2) else { return };
    let source = &site[0];
    let mut serial = start_writer(source);
    let written = wait_for_writes(&mut serial);
    // No later round repairs what the migration leaves.
    run(source, "peerage guest replicate a --to pve-2 --every 1h --wait");

    let partial = received_bytes(&site[1]) + 4 * MIB;
    let task = run(source, "peerage guest migrate pve-1/a pve-2 --bwlimit 1M --detach 2>/dev/null");
    until("the memory is copied", LATER, || received_bytes(&site[1]), |bytes| *bytes > partial);
    write(source, 1, "-P 7 0 4M");
    run(source, &format!("peerage task cancel {task}"));
    refuses(source, &format!("peerage task follow {task}"), "a stays on pve-1");
    wait_until_settled(&site);
    wait_for_writes(&mut serial);
    drop(serial);

    kill_source(&mut site);
    run(&site[1], RECOVER);
    let disks = read_disks(&site[1]);
    assert!(count_records(&disks) >= written);
    let overwritten = &disks[1][..4 << 20];
    assert!(overwritten.iter().all(|byte| *byte == overwritten[0]), "the replica is torn");
}
