//! What an administrator does to peerage's VMs with other tools must lose no data.

use peerage_tests::hosts::{Host, Site};

use crate::system::hosts::vms::site::{
    SMALL, disk_path, hardware, prints, refuses, run, vm_site, wait_for,
};

const REMOVE: &str = "peerage guest remove pve-1/a --yes";

/// Returns a site with the VM `a`, which is linked to an image, and the path of its disk.
fn site_with_vm() -> Option<(Site, String)> {
    let site = vm_site(1)?;
    run(
        &site[0],
        &format!(
            "peerage image add nas1 /srv/boot.qcow2; peerage guest create pve-1/a {SMALL} --linked"
        ),
    );
    let disk = disk_path(&site[0], "a", 0);
    Some((site, disk))
}

fn define_other(host: &Host, name: &str, disk: &str) {
    run(host, &format!("echo \"<domain type='qemu'><name>{name}</name><memory>65536</memory><os><type>hvm</type></os><devices>
        <disk type='file'><source file='{disk}'/><target dev='vda'/></disk></devices></domain>\" | virsh define /dev/stdin"));
    host.wait_for_guest("libvirt", name, |it| it["image"] == disk);
}

#[test]
fn disk_that_may_be_in_use_elsewhere_is_not_deleted() {
    let Some((site, disk)) = site_with_vm() else { return };
    let host = &site[0];
    run(host, &format!("systemd-run --unit writer qemu-io -c 'sleep 600000' {disk}"));
    wait_for(
        host,
        &format!("grep -c :$(stat -c %i {disk}) /proc/locks && qemu-img info {disk}"),
        "lock",
    );
    refuses(host, REMOVE, "open in another process");
    run(host, "systemctl stop writer");

    define_other(host, "copy", &run(host, "echo /var/lib/peerage-vms/*.img"));
    refuses(host, REMOVE, &run(host, "virsh domuuid copy"));
    // A node of 0.3 adopts the VM.
    run(
        host,
        r#"virsh undefine copy; id=$(virsh domuuid a)
        sed -i 's/"pve-1"/"pve-2"/; s/"host": .*/"host": 1,/; /"\(generation\|node_id\|installation\)"/d' \
            /mnt/nas1/images/$id/$id.json"#,
    );
    refuses(host, "peerage guest set pve-1/a --cores 1", "names pve-2 as its owner");
    refuses(host, REMOVE, "has adopted");

    run(host, "mount -t tmpfs empty /mnt/nas1");
    refuses(host, REMOVE, "--keep-disks");
    run(host, &format!("{REMOVE} --keep-disks; umount /mnt/nas1; test -e {disk}"));
}

#[test]
fn disk_has_one_owner_and_a_flattened_one_releases_its_image() {
    let Some((site, disk)) = site_with_vm() else { return };
    let host = &site[0];
    refuses(host, &format!("qemu-img rebase -b '' {disk}; virsh start a"), "guest adopt");
    run(host, "peerage guest adopt a; peerage image remove nas1/boot.qcow2 --yes");
    run(
        host,
        "virsh detach-disk a vda --config; virsh detach-disk a vdz --config; peerage guest adopt a",
    );
    assert!(hardware(host, "a")["cloud_init"].is_null());
    prints(host, "cat /var/lib/peerage-vms/*.xml", "vdz");
    define_other(host, "b", &disk);
    refuses(host, "peerage guest adopt b", "disk0 of the VM");
    run(
        host,
        &format!(
            "peerage guest set pve-1/a --remove-disk disk0 --keep-disks; peerage guest adopt b; {REMOVE}; virsh start b"
        ),
    );
}

#[test]
fn linked_clone_starts_only_while_its_template_has_the_same_data() {
    let Some((site, disk)) = site_with_vm() else { return };
    let host = &site[0];
    run(host, &format!("virsh snapshot-create-as a old; qemu-io -c 'write 1M 4k' {disk}"));
    refuses(host, "peerage guest set pve-1/a --template true", "has snapshots");
    refuses(host, "peerage guest set pve-1/a --remove-disk disk0 --yes", "has snapshots");
    run(host, "virsh snapshot-delete a old --metadata; peerage guest set pve-1/a --template true
        peerage guest clone pve-1/a b; virsh snapshot-create-as a new; virsh start b; virsh destroy b");
    refuses(host, "chmod 750 /mnt/nas1; peerage guest start pve-1/b", "Permission denied");
    refuses(host, &format!("qemu-img snapshot -a old {disk}; virsh start b"), "has changed");
}

#[test]
fn vm_that_libvirt_no_longer_defines_can_be_removed() {
    let Some((site, disk)) = site_with_vm() else { return };
    let host = &site[0];
    let id = run(host, "virsh domuuid a; virsh -q undefine a");
    define_other(host, "a", "/srv/boot.raw");
    refuses(host, &format!("peerage guest set pve-1/{id} --cores 1"), "already exists");
    run(host, &format!("peerage guest remove pve-1/{id} --yes; test ! -e {disk}; virsh start a"));
}
