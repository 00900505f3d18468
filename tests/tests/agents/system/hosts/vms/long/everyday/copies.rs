//! Clones of running VMs, and single disks that come back from a backup.

use serde_json::json;

use super::sequence::{start_writer, stored_records, wait_for_writes};
use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, add_storage, backup_site, disk_io, wait_until_clean,
};
use crate::system::hosts::vms::migration_site::{copies, wait_for_counter, wait_until_settled};
use crate::system::hosts::vms::site::{console, hardware, prints, refuses, run, wait_for};

#[test]
fn clones_of_a_writing_guest_have_one_instant_of_both_disks() {
    let Some(site) = backup_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    let mut serial = start_writer(first);

    for (host, clone) in [(first, "b"), (second, "pve-2/c"), (second, "pve-2/d --storage san")] {
        let before = wait_for_writes(&mut serial);
        prints(second, &format!("peerage guest clone pve-1/a {clone}"), "as after a power failure");
        let name = &clone.trim_start_matches("pve-2/")[..1];
        let records = stored_records(host, name);
        assert!((before..wait_for_writes(&mut serial)).contains(&records), "{clone}");
    }
    assert_eq!(copies(&site, "c"), ["pve-2 shut off"]);

    prints(first, "peerage guest clone a pve-2/e --start", "pve-2/e is running");
    wait_for_counter(&mut console(first, "pve-2/e"), 0);
    refuses(first, "peerage guest clone a pve-9/f", "pve-9");
    refuses(first, "peerage guest clone a pve-2/f --storage nowhere", "no active storage nowhere");

    run(second, "peerage helper deny migration");
    refuses(first, "peerage guest clone a pve-2/f", "was removed");
    assert_eq!(copies(&site, "f"), [""; 0]);
    wait_until_settled(&site);
    wait_until_clean(first);
}

#[test]
fn killed_clone_leaves_its_source_running_and_nothing_else() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let mut serial = start_writer(host);
    let script = r#"peerage guest clone a b & job=$!
        until [[ $(</run/libvirt/qemu/a.xml) == *"<domainbackup"* ]] || ! kill -0 $job; do :; done
        pkill -KILL -f '^/usr/bin/peerage @vm-worker'; ! wait $job"#;
    run(host, &format!("bash <<'END'\n{script}\nEND"));

    wait_until_clean(host);
    wait_for(host, "ls /mnt/nas1/images | wc -l", "1");
    wait_for_writes(&mut serial);
    run(host, "peerage guest clone a b");
}

/// CloudStack 13922: a restore matched the disks by their position, and swapped them.
#[test]
fn one_disk_of_a_backup_is_added_to_a_running_vm_on_any_node() {
    let Some(site) = backup_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    add_storage(&site, "vault", "true");
    run(first, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    run(first, &format!("peerage guest create pve-2/b {TWO_DISKS} --start"));
    disk_io(first, "a", 1, "write -P 5 0 1M");
    run(first, "peerage guest backup a --storage vault; peerage guest snapshot add a before");
    disk_io(first, "a", 1, "write -P 6 0 1M");

    refuses(first, "peerage guest restore vault/a --disk disk5", "choose from disk0, disk1");
    refuses(first, "peerage guest restore vault/a --to b", "--disk");
    for (host, vm, option) in [(first, "a", ""), (second, "b", "--to b")] {
        let output = run(second, &format!("peerage guest restore vault/a --disk disk1 {option}"));
        assert!(output.contains("is now disk2"), "{output}");
        assert_eq!(output.contains("is detached when the VM stops"), vm == "a", "{output}");
        disk_io(host, vm, 2, "read -q -P 5 0 1M");
    }
    disk_io(first, "a", 1, "read -q -P 6 0 1M");
    run(first, "peerage guest reset a --yes");
    wait_for(first, "virsh domstate a | grep running && virsh domblklist a | grep -c qcow2", "2");
    run(first, "peerage guest kill a; peerage guest set a --remove-disk disk2 --yes");
    assert_eq!(hardware(first, "a")["boot"], json!(["disk0", "cdrom"]));
    assert!(!run(first, "peerage guest health").contains("restored copy"));
}

#[test]
fn restored_disk_is_dropped_at_a_reboot_after_a_migration() {
    let Some(site) = backup_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    add_storage(&site, "vault", "true");
    run(first, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    run(
        first,
        "peerage guest backup a --storage vault; peerage guest restore vault/a --disk disk1",
    );
    run(first, "peerage guest migrate a pve-2");
    wait_until_settled(&site);

    let disks = "virsh domstate a | grep running && virsh domblklist a | grep -c qcow2";
    prints(second, disks, "3");
    wait_for(second, "pgrep -f 'virsh.* even[t]' && echo watching", "watching");
    run(second, "peerage guest reset a --yes");
    wait_for(second, disks, "2");
}
