//! The backups of a guest that keeps writing, and their restore after its cluster is gone.

use std::fs;

use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::backup_site::{add_storage, backup_site, backups, disk_file, label};
use crate::system::hosts::vms::migration_site::{read_counter, wait_for_counter};
use crate::system::hosts::vms::sequence_guest::{boot_disk, count_records};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

/// CloudStack 11258: a restore mixed up two disks. kubevirt-velero-plugin 214: a restored VM had the
/// MAC address of its original.
#[test]
fn each_backup_restores_elsewhere_with_a_prefix_of_the_sequence() {
    let Some(mut site) = backup_site(3) else { return };
    // The guest writes many records during each copy.
    add_storage(&site, "slow", "bindfs --write-rate=4M /mnt/san/slow");
    let (first, third) = (&site[0], &site[2]);
    fs::write(first.path("/srv/sequence.raw"), boot_disk()).unwrap();
    run(first, "peerage image add san /srv/sequence.raw
        peerage guest create pve-1/a --image san/sequence.raw --disk san:32M --disk san:32M --memory 64M --net backend
        peerage guest set pve-1/a --boot disk0,disk1; peerage guest start pve-1/a");
    let mut serial = console(third, "pve-1/a");
    wait_for_counter(&mut serial, 0);
    serial.type_text("g");
    let mut bounds = Vec::new();
    for (node, kind) in [
        ("pve-1", "full"),
        ("pve-1", "incremental"),
        ("pve-2", "incremental"),
        ("pve-2", "incremental"),
    ] {
        if bounds.len() == 2 {
            run(third, "peerage guest migrate pve-1/a pve-2");
        }
        let begun = read_counter(&mut serial);
        let before =
            until("the guest writes", LATER, || read_counter(&mut serial), |it| *it > begun + 60);
        prints(
            third,
            &format!("peerage guest backup {node}/a --storage slow"),
            &format!("the {kind} backup"),
        );
        bounds.push(before);
    }
    drop(serial);
    run(third, "peerage guest migrate pve-2/a pve-1 --storage nas1");
    prints(third, "peerage guest backup pve-1/a --storage slow", "the full backup");
    let mac = run(first, "virsh domiflist a | grep -o '..:..:..:..:..:..'");
    refuses(third, "peerage guest restore slow/a", "already has a VM named a");
    refuses(third, "peerage guest restore slow/a --in-place --yes", "stop it");
    refuses(
        third,
        "peerage guest restore slow/a --in-place --yes --on pve-3",
        "only the node that has the VM",
    );

    site[0].power_cut();
    site[1].power_cut();
    let (third, mut counts) = (&site[2], Vec::new());
    wait_for(third, "peerage guest backup status | grep pve-1/a", "on slow");
    for (number, backup) in backups(third, "a").iter().enumerate() {
        let (name, options) =
            (format!("r{number}"), if number < 3 { "" } else { "--storage own --net none" });
        if number == 3 {
            run(third, "peerage leave --force --yes; peerage create other
                peerage storage add own type=dir path=/mnt/own content=images; peerage storage add slow type=dir path=/mnt/slow content=backup");
            wait_for(third, "peerage storage list | grep -cw active", "2");
            refuses(
                third,
                &format!("peerage guest restore {} {name} --copy", label(backup)),
                "--storage",
            );
        }
        run(
            third,
            &format!("peerage guest restore {} {name} {options} --copy --start", label(backup)),
        );
        wait_for_counter(&mut console(third, &format!("pve-3/{name}")), 0);
        assert!(!run(third, &format!("virsh destroy {name}; virsh dumpxml {name}")).contains(&mac));
        counts.push(count_records(&["vda", "vdb"].map(|target| {
            run(
                third,
                &format!("qemu-img convert -O raw {} /srv/disk.raw", disk_file(&name, target)),
            );
            fs::read(third.path("/srv/disk.raw")).unwrap()
        })));
    }
    println!("records before each backup: {bounds:?}; in it: {counts:?}");
    assert!(
        counts.len() == 5
            && counts.is_sorted_by(|a, b| a < b)
            && bounds.iter().zip(&counts).all(|(before, count)| before <= count)
    );
}
