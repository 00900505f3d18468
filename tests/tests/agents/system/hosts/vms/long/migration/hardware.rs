//! What a VM has beside its memory and its disks.

use super::start_migration;
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{hardware, prints, refuses, run, wait_for};

/// OpenNebula 7770: the way back failed on the UEFI variables. swtpm 724: the TPM's state was locked.
/// KubeVirt 6482: the cloud-init disk was rebuilt. CloudStack 10847: a password was logged.
#[test]
fn firmware_variables_tpm_and_cloud_init_disk_move_there_and_back() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    run(
        first,
        "echo a-secret-word | peerage guest create pve-1/a --image nas1/counter.raw --disk nas1:8M \
        --memory 128M --net backend --os windows --firmware uefi --user ada --password-stdin --start",
    );
    // The firmware has written its variables when it gives up on the disk.
    let variables = "cat /var/lib/libvirt/qemu/nvram/*";
    wait_for(first, &format!("{variables} | tr -d '\\0' | grep -ao BootOrder"), "BootOrder");
    run(first, "virsh suspend a");
    let files = format!("{variables} | sha256sum; cat /var/lib/peerage-vms/*.seed.img | sha256sum");
    let tpm = "cat /var/lib/libvirt/swtpm/*/tpm2/*.permall | sha256sum";
    let before = run(first, &files);

    let task = start_migration(first, "pve-1/a pve-2 --bwlimit 100K");
    wait_for(second, "virsh domstate a", "paused");
    run(first, &format!("peerage task cancel {task}"));
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 paused"]);
    run(first, "peerage guest migrate pve-1/a pve-2");
    assert_eq!(copies(&site, "a"), ["pve-2 paused"]);
    assert_eq!(run(second, &files), before);
    assert_eq!(
        run(first, "find /var/lib/libvirt/qemu/nvram /var/lib/libvirt/swtpm -mindepth 1"),
        ""
    );
    // QEMU 7.2 would crash, and the VM would lose its memory.
    refuses(first, "peerage guest migrate pve-2/a pve-1", "resume it first");
    run(first, "peerage guest resume pve-2/a; peerage guest migrate pve-2/a pve-1");
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    run(first, "peerage guest kill pve-1/a");
    let before = run(first, &format!("{files}; {tpm}"));
    run(first, "peerage guest migrate pve-1/a pve-2");
    assert_eq!(run(second, &format!("{files}; {tpm}")), before);
    run(first, "peerage guest start pve-2/a");
    for host in site.iter() {
        refuses(
            host,
            r"{ journalctl; cat /var/lib/peerage/tasks* /var/log/libvirt/qemu/*; } 2>&1 | grep -ac -e a-secret-word -e '\$6\$'",
            "0",
        );
    }
}

#[test]
fn pending_changes_hot_plugged_devices_and_a_linked_clone_move_live() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    let mut serial = start_counter(first, "pve-1/a", "nas1", "--linked --disk nas1:4M");
    run(
        first,
        "peerage image add nas1 /srv/cd.iso
        peerage guest set pve-1/a --add-disk san:4M --add-net backend --iso nas1/cd.iso
        peerage guest set pve-1/a --memory 96M --cores 2 --remove-net net0
        peerage guest set pve-1/a --remove-disk disk1 --yes",
    );
    let before = hardware(first, "a");
    assert_ne!(before["pending"].as_array().unwrap().len(), 0);
    refuses(first, "peerage guest migrate pve-1/a pve-2", "the same CD image");
    run(second, "peerage image add nas1 /srv/cd.iso");
    prints(first, "peerage guest migrate pve-1/a pve-2", "becomes a full copy");
    wait_for_counter(&mut serial, 1);
    serial.type_text("r").expect("=0000;");
    run(first, "peerage image remove nas1/counter.raw --yes; peerage guest migrate pve-2/a pve-1");
    wait_for_counter(&mut serial, 1);
    let after = hardware(first, "a");
    for field in ["pending", "nets", "memory", "iso", "boot", "warnings"] {
        assert_eq!(after[field], before[field], "{field}");
    }
}

/// OpenNebula 7662: a failed move of a stopped VM made the target its owner.
#[test]
fn stopped_vm_stays_whole_if_the_target_fills_up() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    run(first, "head -c 24M /dev/urandom >/srv/data.raw; peerage image add nas1 /srv/data.raw
        peerage guest create pve-1/a --image nas1/data.raw --disk nas1:24M --memory 64M --net backend");
    run(second, "mkdir -p /mnt/nas1/images; mount -t tmpfs -o size=32M none /mnt/nas1/images");
    let task = start_migration(first, "pve-1/a pve-2 --bwlimit 4M");
    wait_for(second, "ls /mnt/nas1/images/*", "disk0");
    run(second, "cat /dev/zero >/mnt/nas1/images/filler || true");
    refuses(first, &format!("peerage task follow {task}"), "a stays on pve-1");
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 shut off"]);

    run(second, "rm /mnt/nas1/images/filler");
    run(
        first,
        "peerage guest migrate pve-1/a pve-2; peerage guest migrate pve-2/a pve-1
        qemu-img compare /srv/data.raw /mnt/nas1/images/*/disk0.qcow2",
    );
}

#[test]
fn vm_with_a_device_that_root_has_plugged_in_migrates_after_a_restart() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    drop(start_counter(first, "pve-1/a", "san", ""));
    run(first, r#"echo '<input type="keyboard" bus="usb"/>' | virsh attach-device a /dev/stdin"#);

    let migrate = "peerage guest migrate pve-1/a pve-2";
    refuses(first, migrate, "stop and start it, or migrate it while it is stopped");
    run(first, "peerage guest kill pve-1/a; peerage guest start pve-1/a");
    run(first, migrate);
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
}
