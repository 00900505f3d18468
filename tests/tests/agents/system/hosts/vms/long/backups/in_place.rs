//! Restores in place over a VM that has changed since its backup.

use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, disk_file, disk_io,
};
use crate::system::hosts::vms::site::{hardware, prints, run};

const RESTORE: &str = "peerage guest restore san/a --in-place --yes";

#[test]
fn new_disk_under_an_old_name_keeps_its_data() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup pve-1/a
        peerage guest set pve-1/a --remove-disk disk1 --yes; peerage guest set pve-1/a --add-disk nas1:4M"));
    disk_io(host, "a", 1, "write -P 5 0 1k");
    prints(host, RESTORE, "detached as disk2");
    run(host, &format!("{RESTORE} --start"));
    assert_same_disks(host, &backups(host, "a")[0], "a");
    let disks = &hardware(host, "a")["disks"];
    assert!(disks[3].is_null(), "{disks}");
    run(host, &format!("qemu-io -c 'read -P 5 0 1k' {}", disks[2]["path"]));
}

#[test]
fn vm_with_snapshots_and_lost_disks_is_restored() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup pve-1/a
        for it in one two; do peerage guest snapshot add pve-1/a $it; done; rm {}; echo garbage >{}
        for it in one two; do peerage guest snapshot remove pve-1/a $it --yes; done; {RESTORE}",
            disk_file("a", "vda"),
            disk_file("a", "vdb")
        ),
    );
    assert_same_disks(host, &backups(host, "a")[0], "a");
}

#[test]
fn name_stands_for_the_vm_that_has_it_now() {
    let Some(site) = backup_site(1) else { return };
    run(&site[0], &format!("peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup pve-1/a
        peerage guest remove pve-1/a --yes; peerage guest restore san/a --copy; peerage guest backup pve-1/a"));
    prints(&site[0], RESTORE, "was restored");
}
