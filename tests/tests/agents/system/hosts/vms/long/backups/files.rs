//! Single files from the backup of a VM, with the real guestfish.

use std::time::Duration;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::until;

use super::offsite::{add_offsite, serve};
use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, add_storage, allow_backups, backup_site, backups, label,
};
use crate::system::hosts::vms::migration_site::prepare_migrations;
use crate::system::hosts::vms::site::{prints, refuses, run};

const FILES: &str = "peerage guest backup files local/a";

/// The appliance is emulated.
const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

/// Makes a disk with a root on ext4, `/srv` on XFS in LVM, and NTFS outside the fstab. The disk of
/// `/data` is missing. The appliance is killed with its file systems mounted, so their journals are
/// dirty.
const MAKE_DISK: &str = r#"sparse /mnt/nas1/import/files.raw 1G
run
part-init /dev/sda mbr
part-add /dev/sda p 2048 131071
part-add /dev/sda p 131072 262143
part-add /dev/sda p 262144 -1
mkfs ext4 /dev/sda1
mkfs ntfs /dev/sda2
pvcreate /dev/sda3
vgcreate vg /dev/sda3
lvcreate data vg 400
mkfs xfs /dev/vg/data
mount /dev/sda2 /
write /report.txt ntfs
umount-all
mount /dev/sda1 /
mkdir /bin
mkdir /data
mkdir /etc
mkdir /srv
write /etc/debian_version 12.0
write /etc/fstab "/dev/sda1 / ext4 defaults 0 1\n/dev/vg/data /srv xfs defaults 0 2\n"
write-append /etc/fstab "UUID=5f1c7e0a-3b52-4d8e-9a41-7c2d6b90e3f4 /data ext4 defaults 0 2\n"
write "/etc/a\n!b\xff" odd
ln-s /srv/big /etc/link
mount /dev/vg/data /srv
fill-pattern x 5000000 /srv/big
sync
kill-subprocess
"#;

/// Creates the VM `a` with the disk of [`MAKE_DISK`].
fn create_vm(host: &Host) {
    std::fs::write(host.path("/srv/make-disk"), MAKE_DISK).unwrap();
    run(
        host,
        "systemd-run --unit make-disk -E LIBGUESTFS_BACKEND=direct guestfish -f /srv/make-disk",
    );
    let state = || run(host, "systemctl is-active make-disk || true");
    until("the disk is made", BOOT_TIMEOUT, state, |state| state != "active");
    run(
        host,
        "peerage guest create pve-1/a --image nas1/files.raw --disk nas1:32G --memory 64M --net backend",
    );
}

/// Repeats a listing until the appliance has booted. It goes on booting after its client has left.
fn wait_for_listing(host: &Host, command: &str) -> String {
    let list = || run(host, &format!("timeout 60 {command} 2>&1 || echo exit $?"));
    until("the appliance runs", BOOT_TIMEOUT, list, |output| !output.contains("exit 124"))
}

#[test]
fn files_come_from_ext4_xfs_lvm_and_ntfs_on_another_node() {
    let Some(kit) = HostKit::with_guestfish() else { return };
    let site = prepare_migrations(Site::with_shared_dir(&kit, 2, "/mnt/san"));
    allow_backups(&site);
    add_storage(&site, "local", "true");
    let holder = &site[0];
    let other = &site[1];
    create_vm(holder);
    run(holder, "peerage guest backup pve-1/a --storage local; chmod 600 /boot/vmlinuz*");

    let root = wait_for_listing(other, FILES);
    assert!(root.contains("etc/") && root.contains("@vg-data/"), "{root}");
    assert!(backups(holder, "a")[0]["verified_ms"].is_null());
    assert_ne!(run(holder, "ps -o uid= -C guestfish | head -1").trim(), "0");

    prints(other, &format!("{FILES} /etc"), r"a\x0a!b\xff");
    assert_eq!(run(other, &format!(r"{FILES} '/etc/a\x0a!b\xff' --get --output -")), "odd");
    assert_eq!(run(other, &format!("{FILES} /@sda2/report.txt --get --output -")), "ntfs");
    prints(other, &format!("{FILES} /etc --get --output - | tar -t"), "./fstab");
    refuses(other, &format!("{FILES} /missing"), "has no file /missing");
    refuses(other, &format!("{FILES} /data --get"), "file system of /data could not be mounted");
    refuses(other, &format!("{FILES} / --get"), "would lack /data");
    prints(other, &format!("{FILES} /@sda1 --get --output - | tar -t"), "./etc/fstab");

    let get = format!("cd /srv; {FILES} /etc/link --get");
    assert_eq!(run(other, &format!("{get} 2>/dev/null; wc -c <link")), "5000000");
    let reader = run(holder, "pgrep -o guestfish");
    refuses(other, &get, "--force");
    prints(other, &format!("{FILES} /etc"), "fstab");
    assert_eq!(run(holder, "pgrep -o guestfish"), reader);
    prints(holder, "peerage task list", "backup.download");

    in_browser(other, |browser| {
        browser.open_page("/backup/vms");
        browser.click("#backups a[href$='/files']");
        browser.click_text("etc/");
        browser.wait_for_text("#files", "fstab");
    });

    // An idle reader does not hold the backup.
    run(other, &format!("peerage guest backup remove {} --yes", label(&backups(holder, "a")[0])));
}

#[test]
fn idle_reader_does_not_lock_restic_and_obeys_the_allowlist() {
    let Some(kit) = HostKit::with_guestfish() else { return };
    let site = prepare_migrations(Site::with_shared_dir(&kit, 1, "/mnt/san"));
    allow_backups(&site);
    let address = serve(&site, "restic", "rclone serve restic --addr :8000 /srv/repository", 8000);
    add_offsite(&site, &format!("repository=rest:http://{address}:8000/"));
    let host = &site[0];
    create_vm(host);
    run(host, &format!("peerage guest create pve-1/b {TWO_DISKS}"));
    for vm in ["a", "b"] {
        run(host, &format!("peerage guest backup {vm} --storage offsite"));
    }
    let other_backup = label(&backups(host, "b")[0]);

    let files = "peerage guest backup files offsite/a";
    let listing = wait_for_listing(host, &format!("{files} /etc"));
    assert!(listing.contains("fstab"), "{listing}");
    assert_eq!(run(host, &format!("{files} /etc/debian_version --get --output -")), "12.0");
    run(host, &format!("peerage guest backup remove {other_backup} --yes"));
    assert!(backups(host, "b").is_empty());

    run(host, "pgrep guestfish; peerage helper deny migration");
    refuses(host, files, "peerage helper allow migration");
}

#[test]
fn host_without_guestfish_or_permission_names_the_remedy() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup pve-1/a"));
    refuses(host, "peerage guest backup files san/a", "install the package guestfish");
    // An existing target is refused before the backup is opened.
    refuses(host, "peerage guest backup files san/a --get --output /srv/counter.raw", "--force");
    run(host, "peerage helper deny migration");
    refuses(host, "peerage guest backup files san/a", "peerage helper allow migration");
}
