//! A [guest that writes a sequence](crate::system::hosts::vms::sequence_guest) to two RBD images.

use std::fs;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use super::site::{BLOCKLIST, ceph_site, image_of, watchers};
use crate::system::hosts::vms::backup_site::{backups, directory};
use crate::system::hosts::vms::failover_site::{qemu_pid, wait_for_only_copy};
use crate::system::hosts::vms::migration_site::{read_counter, wait_for_counter};
use crate::system::hosts::vms::sequence_guest::{boot_disk, count_records};
use crate::system::hosts::vms::site::{console, prints, run, wait_for};

/// Waits until the guest has written to both disks again, and returns the number of its records.
#[track_caller]
fn wait_for_writes(serial: &mut TerminalSession) -> u16 {
    let begun = read_counter(serial);
    until("the guest writes", LATER, || read_counter(serial), |count| *count > begun + 10)
}

/// Returns the number of records in two sources of qemu-img, which must have no gap.
#[track_caller]
fn records_in(host: &Host, sources: [String; 2]) -> u16 {
    count_records(&sources.map(|source| {
        run(host, &format!("ceph-admin qemu-img convert -O raw {source} /srv/disk.raw"));
        fs::read(host.path("/srv/disk.raw")).unwrap()
    }))
}

/// Returns the number of records in the VM's images. `suffix` can name a snapshot.
#[track_caller]
fn records_on_rbd(host: &Host, suffix: &str) -> u16 {
    records_in(
        host,
        ["vda", "vdb"].map(|disk| format!("rbd:{}{suffix}", image_of(host, "a", disk))),
    )
}

/// Ceph 30955: a client whose lock was broken without the blocklist returned, and wrote on.
#[test]
fn sequence_survives_a_snapshot_a_migration_backups_and_a_frozen_host() {
    let Some(site) = ceph_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    fs::write(second.path("/srv/sequence.raw"), boot_disk()).unwrap();
    run(
        second,
        "peerage image add nas1 /srv/sequence.raw
        peerage guest create pve-2/a --image nas1/sequence.raw --disk rbd:32M --disk rbd:32M \
            --memory 64M --net backend
        peerage guest set pve-2/a --boot disk0,disk1; peerage guest start pve-2/a",
    );
    let mut serial = console(second, "pve-2/a");
    wait_for_counter(&mut serial, 0);
    serial.type_text("g");

    let before_snapshot = wait_for_writes(&mut serial);
    run(second, "peerage guest snapshot add pve-2/a one");
    let snapshot_records = records_on_rbd(second, "@one");
    assert!(before_snapshot <= snapshot_records && snapshot_records < wait_for_writes(&mut serial));

    let image = image_of(second, "a", "vda");
    prints(
        second,
        "peerage guest migrate pve-2/a pve-1 --dry-run",
        "both nodes were seen to share",
    );
    run(second, "peerage guest migrate pve-2/a pve-1");
    assert_eq!(image_of(first, "a", "vda"), image);
    assert_eq!(run(first, BLOCKLIST), "");

    for kind in ["full", "incremental", "incremental"] {
        let before_backup = wait_for_writes(&mut serial);
        prints(second, "peerage guest backup pve-1/a", &format!("the {kind} backup"));
        let dir = directory(backups(second, "a").last().unwrap());
        let backup_records =
            records_in(second, [0, 1].map(|disk| format!("{dir}/disk{disk}.qcow2")));
        assert!(before_backup <= backup_records && backup_records < wait_for_writes(&mut serial));
    }

    // The agent stays away at first, so that only Ceph stands between the old QEMU and the images.
    let before_freeze = wait_for_writes(&mut serial);
    drop(serial);
    let old_clients = watchers(second, &image);
    run(first, "systemctl stop peerage");
    first.freeze();
    wait_for(second, "peerage node list | grep pve-1", "down");
    run(second, "peerage guest recover pve-1/a pve-2 --owner-is-off");
    let recovered = records_on_rbd(second, "");
    assert!(recovered >= before_freeze);
    prints(second, BLOCKLIST, &old_clients[0]);

    first.thaw();
    wait_for(first, "cat /var/log/libvirt/qemu/a.log", "rbd request failed");
    assert_eq!(records_on_rbd(second, ""), recovered);

    run(first, "systemctl start peerage");
    wait_for_only_copy(&site, "a", "pve-2 shut off");
    assert!(qemu_pid(first, "a").contains("No such file"));
    assert_eq!(records_on_rbd(second, ""), recovered);
    run(second, "peerage guest snapshot rollback pve-2/a one --yes; peerage guest start pve-2/a");
    assert_eq!(records_on_rbd(second, ""), snapshot_records);
    run(second, "peerage guest migrate pve-2/a pve-1");
    wait_for_counter(&mut console(second, "pve-1/a"), 0);
}
