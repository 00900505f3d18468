//! Reports on snapshots, backups and restores.

use peerage_tests::wait::{LATER, until};

use super::{create, start_task};
use crate::system::hosts::vms::backup_site::{
    add_storage, assert_same_disks, backup_site, backups, disk_io, label,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// Harvester 3597: a backup was deleted during its restore. 2560: a VM stayed locked once the backups'
/// storage had gone.
#[test]
fn restore_keeps_its_backup_and_ends_if_the_storage_hangs() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    add_storage(&site, "usb", "bindfs /mnt/san/usb");
    add_storage(&site, "slow", "bindfs --write-rate=2M /mnt/san/slow");
    run(host, "peerage storage set slow content=images");
    create(host, "a", "--disk nas1:128M");
    disk_io(host, "a", 1, "write -P 1 0 128M");
    run(
        host,
        r"peerage guest backup pve-1/a --storage usb; sed -i '/^\[backups\]/a stall_timeout = 20' /etc/peerage/helper.toml",
    );
    let remove = format!("peerage guest backup remove {} --yes", label(&backups(host, "a")[0]));
    disk_io(host, "a", 1, "write -P 2 0 1k");
    let task = start_task(host, "guest restore usb/a --storage slow --in-place --yes", "to disk1");
    refuses(host, &remove, "none was deleted");
    refuses(
        host,
        &format!("pkill -STOP -f '^bindfs /mnt'; peerage task follow {task}"),
        "made no progress for 20 s",
    );
    disk_io(host, "a", 1, "read -P 2 0 1k");
    run(host, "peerage guest start pve-1/a; pkill -CONT bindfs");
}

/// Harvester 6630 and 7419: a restore needed the VM's network and images.
#[test]
fn restore_needs_neither_the_network_nor_the_images() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "peerage network add gone type=vnet zone=overlay tag=8; peerage image add san /srv/cd.iso
        peerage guest create pve-1/a --image san/counter.raw --linked --disk san:8M --iso san/cd.iso --memory 64M --net gone
        peerage guest backup pve-1/a --storage san; peerage guest remove pve-1/a --yes
        peerage image remove san/counter.raw --yes; peerage image remove san/cd.iso --yes; peerage network remove gone --yes");
    refuses(host, "peerage guest restore san/a b", "--net");
    run(
        host,
        "peerage guest restore san/a b --net backend --start; qemu-img compare -U /srv/counter.raw /mnt/san/images/*/disk0.qcow2",
    );
}

/// Harvester 6876: a job stayed suspended after its storage had returned.
#[test]
fn job_recovers_with_its_storage() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    add_storage(&site, "usb", "mount --bind /mnt/san/usb");
    create(host, "a", "");
    run(host, "peerage storage set usb is_mountpoint=true; peerage guest backup-job add j --storage usb --target name:a --schedule 2-29
        umount /mnt/usb; peerage guest backup-job run j");
    wait_for(host, "peerage guest backup status", "nothing is mounted");
    assert_eq!(run(host, "ls /mnt/usb; mount --bind /mnt/san/usb /mnt/usb"), "");
    until(
        "the job is retried",
        4 * LATER,
        || run(host, "sleep 2; find /mnt/usb -name manifest.json"),
        |it| !it.is_empty(),
    );
}

/// CloudStack 13922: a second restore swapped disks of equal size.
#[test]
fn repeated_restores_keep_each_disk_in_its_place() {
    let Some(site) = backup_site(1) else { return };
    let (host, disks) = (&site[0], [1, 3, 4]);
    create(host, "a", &"--disk nas1:4M ".repeat(4));
    run(host, "peerage guest set pve-1/a --remove-disk disk2 --yes");
    disks.into_iter().for_each(|it| disk_io(host, "a", it, &format!("write -P {it} 0 1k")));
    run(host, "peerage guest backup pve-1/a --storage san");
    for _ in 0..3 {
        disks.into_iter().for_each(|it| disk_io(host, "a", it, "write -P 9 0 1k"));
        run(host, "peerage guest restore san/a --in-place --yes");
        assert_same_disks(host, &backups(host, "a")[0], "a");
    }
}

/// Kimchi 626: a disk that a rollback had detached was unusable. VirtualBox 486: a snapshot of a
/// detached disk could not be deleted.
#[test]
fn snapshots_account_for_detached_disks() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let guest = |arguments| run(host, &format!("peerage guest {arguments}"));
    create(host, "a", "");
    guest("snapshot add pve-1/a one");
    guest("set pve-1/a --add-disk nas1:4M");
    disk_io(host, "a", 1, "write -P 2 0 1k");
    for arguments in [
        "snapshot rollback pve-1/a one --yes",
        "set pve-1/a --attach-disk disk1",
        "start pve-1/a",
        "snapshot add pve-1/a two",
        "set pve-1/a --remove-disk disk1 --yes",
        "kill pve-1/a",
        "snapshot rollback pve-1/a two --yes",
        "snapshot remove pve-1/a two --yes",
    ] {
        guest(arguments);
    }
    disk_io(host, "a", 1, "read -P 2 0 1k");
    prints(
        host,
        "peerage guest set pve-1/a --remove-disk disk1 --keep-disks --yes",
        "no longer be rolled back",
    );
}

/// LXD 9723: a snapshot's memory did not fit on the storage.
#[test]
fn snapshot_with_memory_is_refused_on_a_small_storage() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    add_storage(&site, "small", "mount -t tmpfs -o size=32M,mode=755 none");
    run(
        host,
        "peerage storage set small content=images
        peerage guest create pve-1/a --image san/counter.raw --disk small:8M --memory 64M --start",
    );
    refuses(host, "peerage guest snapshot add pve-1/a one --memory", "is too full");
    prints(host, "peerage guest snapshot add pve-1/a one; virsh domstate a", "running");
}

/// Incus 2868: a snapshot was unusable, because one of its devices was gone.
#[test]
fn rollback_names_the_card_whose_network_is_gone() {
    let Some(site) = backup_site(1) else { return };
    let (host, rollback) = (&site[0], "peerage guest snapshot rollback pve-1/a one --yes");
    let add = "peerage network add gone type=vnet zone=overlay tag=8";
    run(host, add);
    create(host, "a", "--net gone");
    run(
        host,
        "peerage guest snapshot add pve-1/a one; peerage guest set pve-1/a --remove-net net0; peerage network remove gone --yes",
    );
    wait_for(host, "ip link show gone", "does not exist");
    refuses(host, rollback, "net0 of the snapshot uses it");
    run(host, &format!("{add}; {rollback}"));
}

/// virtnbdbackup 280: a VM could not be restored once its array was lost. OpenNebula 6317: a restore
/// failed to parse the saved definition.
#[test]
fn vm_is_restored_in_place_after_the_loss_of_its_storage() {
    let Some(site) = backup_site(1) else { return };
    let (host, text) = (&site[0], r#"A="b" <&> ü\ ]]>"#);
    create(host, "a", "");
    run(
        host,
        &format!(
            "virsh desc a --config '{text}'; peerage guest backup pve-1/a --storage san
        peerage storage remove nas1 --yes; rm -r /mnt/nas1"
        ),
    );
    prints(
        host,
        "peerage guest restore san/a --in-place --storage san --start --yes",
        "is not deleted",
    );
    assert_same_disks(host, &backups(host, "a")[0], "a");
    assert_eq!(run(host, "virsh desc a"), text);
}
