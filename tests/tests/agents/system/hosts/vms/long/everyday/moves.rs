//! Disks that move to another storage.

use peerage_tests::hosts::Host;
use serde_json::json;

use super::sequence::{start_writer, stored_records, wait_for_writes};
use crate::system::hosts::vms::backup_site::{
    assert_same_disks, backup_site, backups, wait_until_clean,
};
use crate::system::hosts::vms::migration_site::{start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, hardware, prints, refuses, run, wait_for};

const KILL_WORKER: &str = "pkill -KILL -f '^/usr/bin/peerage @vm-worker'";
const KILL_LIBVIRT: &str = "systemctl kill -s KILL --kill-whom main libvirtd";

fn storage_of_first_disk(host: &Host) -> String {
    hardware(host, "a")["disks"][0]["storage"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_settled(host: &Host, disk_count: usize) {
    wait_until_clean(host);
    wait_for(host, "ls /var/lib/peerage-vms | grep -c mirror || true", "0");
    assert_eq!(
        run(host, "find /mnt -name 'disk*.qcow2' -path '*/images/*' | wc -l"),
        disk_count.to_string()
    );
    assert_eq!(hardware(host, "a")["pending"], json!([]));
}

/// oVirt's engine 866: a bitmap that a move had lost broke the next backup.
#[test]
fn guest_writes_a_whole_sequence_while_its_disks_move() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let mut serial = start_writer(host);
    run(host, "peerage guest backup pve-1/a --storage san");
    refuses(host, "peerage guest set a --move-disk disk0=nas1", "disk0 is already on nas1");
    refuses(host, "peerage guest set a --move-disk disk7=san", "choose from disk0, disk1");
    refuses(host, "peerage guest set a --move-disk disk0=nowhere", "there is no storage");
    refuses(host, "peerage guest set a --move-disk disk0", "DISK=STORAGE");
    prints(host, "peerage guest set a --move-disk disk0=san --dry-run", "32 MiB on san");
    let qemu = run(host, "cat /run/libvirt/qemu/a.pid");

    for moves in ["disk0=san --move-disk disk1=san", "disk0=nas1", "disk0=san"] {
        wait_for_writes(&mut serial);
        run(host, &format!("peerage guest set a --move-disk {moves}"));
        assert_settled(host, 2);
    }
    let written = wait_for_writes(&mut serial);
    assert_eq!(run(host, "cat /run/libvirt/qemu/a.pid"), qemu);

    run(host, "peerage guest pause a; peerage guest set a --move-disk disk1=nas1");
    prints(host, "virsh domstate a", "paused");
    run(host, "peerage guest backup pve-1/a --storage san");
    assert_same_disks(host, backups(host, "a").last().unwrap(), "a");
    run(host, "peerage guest kill a");
    assert!(stored_records(host, "a") >= written);
}

#[test]
fn move_that_is_killed_at_any_stage_loses_no_write() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let mut serial = start_writer(host);

    // Each stage is recognized by a file. If the fault comes too late, it tests a later stage.
    let journal = "/var/lib/peerage-vms/$(virsh domuuid a).mirror";
    let status = "/run/libvirt/qemu/a.xml";
    for (file, stage, fault) in [
        (status, "<mirror", KILL_WORKER),
        (status, "<mirror", KILL_LIBVIRT),
        (journal, "\"is_switching\": true", KILL_WORKER),
        (status, "status='paused'", KILL_WORKER),
        (status, "status='paused'", KILL_LIBVIRT),
        (status, "ready='pivot'", KILL_WORKER),
    ] {
        let storage = if storage_of_first_disk(host) == "san" { "nas1" } else { "san" };
        let stage = stage.replace('"', "\\\"");
        let script = format!(
            r#"file={file}; peerage guest set a --move-disk disk0={storage} & job=$!
            until {{ IFS= read -rd '' text <$file; [[ $text == *"{stage}"* ]]; }} 2>/dev/null || ! kill -0 $job; do :; done
            {fault}; wait $job; true"#
        );
        println!("{stage}: {}", run(host, &format!("bash <<'END'\n{script}\nEND")));
        wait_for(host, "virsh domstate a", "running");
        assert_settled(host, 2);
        if fault == KILL_LIBVIRT {
            // The console has ended with libvirt.
            serial = console(host, "pve-1/a");
        }
        wait_for_writes(&mut serial);
    }

    let written = wait_for_writes(&mut serial);
    run(host, "peerage guest kill a");
    assert!(stored_records(host, "a") >= written);
}

#[test]
fn stopped_disk_moves_with_its_snapshots_and_a_linked_one_becomes_full() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let mut serial = start_counter(host, "pve-1/a", "nas1", "--linked");
    prints(host, "peerage guest set a --move-disk disk0=nas1", "becomes a full copy");
    run(host, "peerage image remove nas1/counter.raw --yes");

    serial.type_text("w+").expect("=0002;");
    run(host, "peerage guest snapshot add a disks; peerage guest snapshot add a ram --memory");
    serial.type_text("+w").expect("=0003;").expect("=0003;");
    refuses(host, "peerage guest set a --move-disk disk0=san", "stop it first");
    run(host, "peerage guest kill a");
    prints(host, "peerage guest set a --move-disk disk0=san", "with its snapshots");
    assert_settled(host, 1);

    run(host, "peerage guest start a");
    wait_for_counter(&mut console(host, "pve-1/a"), 3);
    for (snapshot, counter) in [("ram", 2), ("disks", 1)] {
        run(host, &format!("peerage guest snapshot rollback a {snapshot} --yes"));
        wait_for_counter(&mut console(host, "pve-1/a"), counter);
    }
}
