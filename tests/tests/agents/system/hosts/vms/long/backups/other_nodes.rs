//! Backups on the local storage of a node that their VM has left.

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, add_storage, backup_site, backups, directory, disk_file, disk_io, label,
    wait_until_clean,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const RESTORE: &str = "peerage guest restore local/a --in-place --yes";

/// Leaves a full backup with the pattern 1, and an increment with 2, on pve-1. The VM is then on
/// pve-2, and has the pattern 3.
fn migrated_vm(hosts: usize) -> Option<Site> {
    let site = backup_site(hosts)?;
    add_storage(&site, "local", "true");
    run(&site[0], &format!("peerage guest create pve-1/a {TWO_DISKS} --firmware uefi --start"));
    disk_io(&site[0], "a", 1, "write -P 9 1M 2M");
    for pattern in [1, 2] {
        disk_io(&site[0], "a", 1, &format!("write -P {pattern} 0 64k"));
        run(&site[0], "peerage guest backup pve-1/a --storage local");
    }
    run(&site[0], "virsh destroy a; peerage guest migrate pve-1/a pve-2");
    disk_io(&site[1], "a", 1, "write -P 3 0 64k");
    Some(site)
}

#[track_caller]
fn assert_pattern(host: &Host, vm: &str, pattern: u8) {
    let reads = format!("-c 'read -P {pattern} 0 64k' -c 'read -P 9 1M 2M' -c 'read -P 0 3M 1M'");
    run(host, &format!("qemu-io -r -U {reads} {}", disk_file(vm, "vdb")));
    run(host, &format!("qemu-img compare -U /srv/counter.raw {}", disk_file(vm, "vda")));
}

/// CockroachDB 65920: a restore did not find the files on a node's local storage. Harvester 2621:
/// a backup was taken for that of another VM of the same name.
#[test]
fn backups_are_listed_and_restored_from_any_node() {
    let Some(site) = migrated_vm(3) else { return };
    let owner = &site[1];
    let third = &site[2];
    for host in site.iter() {
        assert_eq!(backups(host, "a").len(), 2);
        prints(host, "peerage guest backup list pve-2/a", "stored on pve-1");
    }
    let all = backups(third, "a");
    prints(third, "peerage guest backup verify local/a", "is intact");

    run(third, RESTORE);
    assert_pattern(owner, "a", 2);
    run(&site[0], &format!("peerage guest restore {} --in-place --yes", label(&all[0])));
    assert_pattern(owner, "a", 1);
    run(third, "peerage guest restore local/a copy");
    assert_pattern(third, "copy", 2);
    assert_eq!(
        run(third, "cat /var/lib/libvirt/qemu/nvram/* | sha256sum"),
        run(&site[0], &format!("sha256sum <{}/nvram.fd", directory(&all[1])))
    );

    // The restoring node needs no storage for backups.
    run(third, "peerage storage set local nodes=pve-1 --wait all");
    let page = format!("/guests/pve-2/libvirt/{}", run(owner, "virsh domuuid a"));
    in_browser(third, |browser| {
        browser.open_page(&format!("{page}/backups"));
        browser.wait_for_text("#backups", "local on pve-1");
        browser.click_text("Verify");
        browser.wait_for_text_within(LATER, "#output", "is intact");

        browser.open_page("/backup/vms");
        browser.click(&format!("a[href*='{}']", all[1]["backup"].as_str().unwrap()));
        browser.choose_option("Restore as", "The original guest, in place");
        browser.fill_field("Name", "a");
        browser.click("#restore button");
        browser.wait_for_text_within(LATER, "#output", "was restored");
    });
    assert_pattern(owner, "a", 2);

    run(third, &format!("peerage guest backup remove {} --yes", label(&all[1])));
    run(third, "peerage storage set local nodes=pve-1,pve-3 --wait all");
    run(owner, "peerage guest remove pve-2/a --yes");
    run(third, &format!("peerage guest create pve-3/a {TWO_DISKS}"));
    refuses(third, RESTORE, "no backup");
    run(third, "peerage guest backup pve-3/a --storage local");
    run(&site[0], "peerage guest restore local/a old --start");
    assert_pattern(&site[0], "old", 1);
}

#[test]
fn failed_transfer_leaves_the_vm_unchanged() {
    let Some(site) = migrated_vm(2) else { return };
    let holder = &site[0];
    let owner = &site[1];
    let assert_unchanged = || {
        wait_until_clean(owner);
        wait_until_clean(holder);
        assert_pattern(owner, "a", 3);
        assert_eq!(run(owner, "ls /mnt/nas1/images/* | grep -c qcow2"), "2");
    };
    let all = backups(holder, "a");

    for host in [holder, owner] {
        run(host, "peerage helper deny migration");
        refuses(owner, RESTORE, "peerage helper allow migration");
        run(host, "peerage helper allow migration --yes");
    }

    run(owner, "peerage settings set options bwlimit=migration=32 --wait all");
    for fault in [
        "peerage task cancel $task",
        "kill -KILL $(pgrep -x qemu-nbd)",
        "kill -KILL $(pgrep -f '^/usr/bin/peerage @vm-worker')",
        "systemctl restart peerage",
    ] {
        let task = run(owner, &format!("{RESTORE} --detach 2>/dev/null"));
        wait_for(holder, "pgrep -a qemu-nbd", "disk1");
        let remove = format!("peerage guest backup remove {} --yes", label(&all[1]));
        refuses(holder, &remove, "another task is using the backups");
        run(holder, &format!("task={task}; {fault}"));
        assert_unchanged();
        println!("{}", run(owner, &format!("peerage task show {task} || true")));
    }
    run(owner, "peerage settings unset options bwlimit --wait all");

    let base = format!("{}/disk1.qcow2", directory(&all[0]));
    run(holder, &format!("cp {base} /srv/intact; qemu-io -c 'write 1M 1k' {base}"));
    refuses(owner, RESTORE, "pve-1 cannot send the backup");
    assert_unchanged();
    run(holder, &format!("cp /srv/intact {base}; peerage guest backup verify local/a"));
    run(owner, &format!("{RESTORE} --start"));
    assert_pattern(owner, "a", 2);
}
