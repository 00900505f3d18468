//! What keeps a VM from a host's files, and a failure from leaving anything behind.

use peerage_tests::hosts::Host;

use super::adoption;
use super::site::{SMALL, disk_path, prints, refuses, remains, run, vm_site};

/// An image whose data is in another file, which holds no secret and which anyone may open.
const WITH_DATA_FILE: &str = "/srv/data.qcow2";

/// One test, because booting a host costs more than all of its parts.
#[test]
fn worker_touches_only_what_it_may() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage image add nas1 /srv/boot.qcow2
        qemu-img create -f qcow2 -o data_file=/srv/other {WITH_DATA_FILE} 1M; chmod 666 /srv/other"
        ),
    );
    images_are_inspected(host);
    allowlist_limits_apply(host);
    failures_leave_nothing(host);
    disks_are_checked_at_each_start(host);
    adoption::check(host);
    assert_eq!(remains(host), "");
}

fn images_are_inspected(host: &Host) {
    run(
        host,
        "cd /srv; qemu-img create -f qcow2 -b /srv/other -F raw overlay.img; head -c -65536 boot.qcow2 >cut.qcow2",
    );
    for (name, why) in
        [("data.qcow2", "data file"), ("overlay.img", "backing file"), ("cut.qcow2", "incomplete")]
    {
        refuses(host, &format!("peerage image add nas1 /srv/{name}"), why);
    }
    run(
        host,
        "cd /mnt/nas1/import; cp /srv/overlay.img .; ln -s /srv/other link.raw; mkfifo fifo.raw",
    );
    for (name, why) in [
        ("overlay.img", "backing file"),
        ("link.raw", "symbolic link"),
        ("fifo.raw", "regular file"),
    ] {
        refuses(host, &format!("peerage guest create pve-1/a --image nas1/{name}"), why);
    }
    // The claim of a node that does not answer.
    let claim = r#"{"node": "pve-9", "vm": "db", "files": ["import/boot.qcow2"]}"#;
    run(host, &format!("echo '{claim}' >/mnt/nas1/.peerage/a.use"));
    refuses(host, "peerage image remove nas1/boot.qcow2 --yes", "pve-9/a:");
    run(host, "rm /mnt/nas1/.peerage/a.use");
}

fn allowlist_limits_apply(host: &Host) {
    let create = format!("peerage guest create pve-1/a {SMALL}");
    refuses(host, &format!("ip link add name mgmt type bridge; {create} --net mgmt"), "[vms]");
    for (edit, why) in [
        ("s/^storages = .*/storages = []/", "`storages` of [vms]"),
        ("s/^networks = .*/networks = []/", "`networks` of [vms]"),
        (r#"/^storages/a max_memory = "48M""#, "48 MiB"),
        ("/^storages/a max_vms = 0", "max_vms"),
    ] {
        refuses(host, &format!("sed -i.old '{edit}' /etc/peerage/helper.toml; {create}"), why);
        run(host, "mv /etc/peerage/helper.toml.old /etc/peerage/helper.toml");
    }
}

fn failures_leave_nothing(host: &Host) {
    // The check of the free space cannot foresee this, so the copy itself fails.
    run(
        host,
        "head -c 4M /dev/urandom >/mnt/nas1/import/big.raw; mount -t tmpfs -o size=2M small /mnt/nas1/images",
    );
    refuses(host, "peerage guest create pve-1/a --image nas1/big.raw --disk 8M", "storage is full");
    assert_eq!(remains(host), "");
    run(host, "umount /mnt/nas1/images");
}

fn disks_are_checked_at_each_start(host: &Host) {
    run(host, &format!("peerage guest create pve-1/a {SMALL}"));
    let disk = disk_path(host, "a", 0);
    run(
        host,
        &format!("cp -p {disk} /srv/kept; cp /srv/boot.qcow2 /srv/target; chmod 666 /srv/target"),
    );
    let (link, data) =
        (format!("ln -sf /srv/target {disk}"), format!("cp {WITH_DATA_FILE} {disk}"));
    let restore = format!("rm {disk}; cp -p /srv/kept {disk}");
    for (change, why) in [
        (&link, "symbolic link"),
        (&data, "data file"),
        (&format!("cp /srv/overlay.img {disk}"), "backing file"),
    ] {
        refuses(host, &format!("{change}; virsh start a"), why);
        refuses(host, "peerage guest clone pve-1/a b", why);
        run(host, &restore);
    }
    // A second hook plays a host that changes the file after its inspection.
    let hook = "/etc/libvirt/hooks/qemu.d/race";
    for change in [link, data] {
        run(
            host,
            &format!(
                "printf '#!/bin/sh\\n[ $2 != start ] || {change}\\n' >{hook}; chmod +x {hook}"
            ),
        );
        refuses(host, "virsh start a", "was replaced");
        run(host, &format!("rm {hook}; {restore}"));
    }
    prints(host, "stat -c %U /srv/target", "root");
    run(host, "virsh start a; virsh destroy a; peerage guest remove pve-1/a --yes");
}
