//! A replica follows each change of its VM.

use std::cell::Cell;

use super::replica::{
    MIB, assert_receives_less, assert_replica_equal, create_vm, replicate, wait_for_round,
    wait_until_deleted, write,
};
use crate::system::hosts::vms::backup_site::{assert_same_disks, backup_site, backups};
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// Xen Orchestra 3801: the run after a resize failed. Xen Orchestra 2821: so did those after a move.
#[test]
fn replica_follows_added_grown_moved_and_removed_disks() {
    let Some(site) = migration_site(2) else { return };
    let source = &site[0];
    run(source, "peerage storage add other type=dir path=/mnt/other content=images --wait all");
    let uuid = create_vm(source, 16, "--memory 64M --start");
    replicate(source);

    for (script, disk, arguments) in [
        ("peerage guest set a --add-disk nas1:4M", 2, "-P 1 0 1M"),
        ("peerage guest set a --grow-disk disk1=32M", 1, "-P 2 31M 1M"),
        ("peerage guest set a --move-disk disk1=other", 1, "-P 3 0 1M"),
        ("peerage guest kill a; peerage guest set a --remove-disk disk2 --yes", 1, "-z 0 2M"),
        ("peerage guest set a --remove-disk disk1 --keep-disks --yes", 0, "-P 5 1M 1M"),
    ] {
        println!("{script}");
        run(source, script);
        write(source, disk, arguments);
        replicate(source);
        assert_replica_equal(source, &site[1], &uuid);
    }

    run(source, "peerage guest set a --name shop");
    wait_for(&site[1], &format!("cat /var/lib/peerage-vms/{uuid}.replica"), "shop");
    run(source, "peerage guest remove pve-1/shop --yes");
    wait_until_deleted(&site[1]);
}

/// Proxmox VE 3111: the runs after a rollback failed. Xen Orchestra 8969: each became a full copy.
#[test]
fn rounds_stay_small_across_backups_rollbacks_and_restores() {
    let Some(site) = backup_site(2) else { return };
    let source = &site[0];
    let target = &site[1];
    let uuid = create_vm(source, 16, "--memory 64M --start");
    replicate(source);

    let number = Cell::new(0);
    let step = |script: &str| {
        println!("{script}");
        number.set(number.get() + 1);
        assert_receives_less(target, 4 * MIB, || {
            run(source, script);
            write(source, 1, &format!("-P {0} {0}M 64k", number.get()));
            replicate(source);
        });
        assert_replica_equal(source, target, &uuid);
    };
    let backup = "peerage guest backup pve-1/a --storage san";
    step(backup);
    step("peerage guest snapshot add a one");

    // This write is in the backup's bitmap and in the replica's.
    write(source, 0, "-P 9 1M 64k");
    prints(source, backup, "the incremental backup");
    assert_same_disks(source, backups(source, "a").last().unwrap(), "a");
    step("true");
    step("peerage guest snapshot rollback a one --yes");
    step(
        "peerage guest snapshot remove a one --yes; peerage guest kill a || true
        peerage guest restore san/a --in-place --yes",
    );

    run(source, "peerage guest replicate a --off --yes");
    wait_until_deleted(target);
}

/// virtnbdbackup 266: a missing or broken bitmap failed a run.
#[test]
fn only_differing_blocks_are_sent_after_qemu_was_killed() {
    let Some(site) = migration_site(2) else { return };
    let source = &site[0];
    let uuid = create_vm(source, 32, "--memory 64M --start");
    replicate(source);

    for (pattern, script) in [(1, "true"), (2, "peerage guest start a")] {
        assert_receives_less(&site[1], 4 * MIB, || {
            run(source, "virsh domstate a | grep -q running || peerage guest start a");
            write(source, 1, &format!("-P {pattern} {pattern}M 1M"));
            run(source, "kill -KILL $(cat /run/libvirt/qemu/a.pid)");
            wait_for(source, "virsh domstate a", "shut off");
            run(source, script);
            wait_for_round(source, "pve-2");
        });
        assert_replica_equal(source, &site[1], &uuid);
    }
}
