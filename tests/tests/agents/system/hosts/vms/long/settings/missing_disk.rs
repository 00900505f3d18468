//! The disk of a `dir` storage is not mounted.

use crate::system::hosts::vms::backup_site::{add_storage, backup_site};
use crate::system::hosts::vms::site::{refuses, run, wait_for};

/// Server Fault 337602: backups filled the root file system after a mount had failed.
#[test]
fn storage_without_its_disk_fails_and_gets_no_writes() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let missing = "the disk that was mounted at /mnt/usb is missing";
    let backup = "peerage guest backup pve-1/a --storage usb";
    let state = "peerage storage list | grep ^usb";
    add_storage(&site, "usb", "mount -t tmpfs disk");
    run(host, "peerage guest create pve-1/a --disk nas1:8M --memory 64M --net none");

    // The backup comes before the next probe.
    refuses(host, &format!("umount /mnt/usb; {backup}"), missing);
    wait_for(host, state, missing);
    wait_for(host, "peerage doctor", missing);
    assert_eq!(run(host, "ls -A /mnt/usb"), "");

    run(host, "mount -t tmpfs disk /mnt/usb");
    wait_for(host, state, "active");
    run(host, "umount /mnt/usb; systemctl restart peerage");
    wait_for(host, state, "`rm /etc/peerage/storage/mnt+usb.disk`");
    run(host, "rm /etc/peerage/storage/mnt+usb.disk");
    wait_for(host, state, "active");
    run(host, backup);
}
