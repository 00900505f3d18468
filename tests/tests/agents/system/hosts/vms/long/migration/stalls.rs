//! Disk copies that do not finish: the target hangs or fills up, or the guest writes too much.

use std::process::Stdio;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::Site;

use super::{start_migration, wait_for_end};
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, disk_path, run, wait_for};

/// Starts the guest with a second disk, whose data exceeds the buffers between the two hosts.
fn start_with_data(site: &Site) -> TerminalSession {
    let mut serial = start_counter(&site[0], "pve-1/a", "nas1", "--disk nas1:96M");
    serial.type_text("w").expect("=0001;");
    drop(serial);
    let disk = disk_path(&site[0], "a", 1);
    run(&site[0], "peerage guest kill pve-1/a");
    run(&site[0], &format!("qemu-io -f qcow2 -c 'write -P 7 0 96M' {disk}"));
    run(&site[0], "peerage guest start pve-1/a");
    let mut serial = console(&site[0], "pve-1/a");
    wait_for_counter(&mut serial, 1);
    serial
}

/// Starts a migration, and runs `fault` on the target during the copy. Returns the task.
fn migrate_with_fault(site: &Site, fault: &str) -> String {
    let task = start_migration(&site[0], "pve-1/a pve-2 --bwlimit 1M");
    wait_for(&site[1], "find /mnt/nas1 -name 'disk1.*' -size +1M", "disk1");
    run(&site[1], fault);
    task
}

/// Returns a command with which QEMU begins a write for the guest. `range` is its offset and length.
fn write_command(disk: u8, range: &str) -> String {
    let device = format!("/machine/peripheral/virtio-disk{disk}/virtio-backend");
    format!(
        r#"virsh qemu-monitor-command a --hmp 'qemu-io -d {device} "aio_write -q -P 7 {range}"'"#
    )
}

#[track_caller]
fn assert_stays(site: &Site, task: &str, reason: &str) {
    let output = wait_for_end(&site[0], task);
    assert!(output.contains("a stays on pve-1: ") && output.contains(reason), "{output}");
}

/// Incus 4054: a failed migration left its mirror behind, and every later one failed.
fn assert_next_migration_works(site: &Site) {
    wait_until_settled(site);
    assert_eq!(copies(site, "a").len(), 1);
    run(&site[0], "peerage guest migrate pve-1/a pve-2");
    run(&site[1], "qemu-io -rU -f qcow2 -c 'read -P 7 0 96M' /mnt/nas1/images/*/disk1.qcow2");
}

fn hang_target_qemu(is_cancelled: bool, reason: &str) {
    let Some(site) = migration_site(2) else { return };
    let mut serial = start_with_data(&site);
    let task = migrate_with_fault(&site, "pkill -STOP qemu-system");
    serial.type_text("+").expect("=0002;").type_text("w");
    if is_cancelled {
        run(&site[0], &format!("peerage task cancel {task}"));
    }

    assert_stays(&site, &task, reason);

    serial.expect("=0002;").type_text("+w").expect("=0003;").expect("=0003;");
    run(&site[1], "pkill -CONT qemu-system || true");
    assert_next_migration_works(&site);
    wait_for_counter(&mut serial, 3);
    serial.type_text("r").expect("=0003;");
}

#[test]
fn migration_to_a_hung_qemu_can_be_cancelled() {
    hang_target_qemu(true, "cancelled");
}

#[test]
fn migration_to_a_hung_qemu_fails_by_itself() {
    hang_target_qemu(false, "no data was transferred");
}

#[test]
fn stalled_copy_of_a_stopped_vm_fails_by_itself() {
    let Some(site) = migration_site(2) else { return };
    drop(start_with_data(&site));
    run(&site[0], "peerage guest kill pve-1/a");
    let task = migrate_with_fault(&site, "pkill -STOP qemu-nbd");

    assert_stays(&site, &task, "no data was transferred");

    assert_next_migration_works(&site);
}

#[test]
fn running_vm_goes_on_if_the_target_fills_up() {
    let Some(site) = migration_site(2) else { return };
    run(&site[1], "mount -t tmpfs -o size=4G none /mnt/nas1; mkdir /mnt/nas1/images");
    let mut serial = start_with_data(&site);
    let task = migrate_with_fault(&site, "mount -o remount,size=32M /mnt/nas1");

    assert_stays(&site, &task, "No space left on device");

    serial.type_text("+w").expect("=0002;").expect("=0002;");
    wait_until_settled(&site);
    assert_eq!(run(&site[1], "find /mnt/nas1 -type f"), "");
    run(&site[1], "mount -o remount,size=4G /mnt/nas1");
    assert_next_migration_works(&site);
}

/// With synchronous mirror writes, this crashed the source's QEMU.
#[test]
fn guest_that_writes_survives_cancellations() {
    let Some(site) = migration_site(2) else { return };
    let mut serial = start_with_data(&site);
    for counter in 2..4 {
        let task = migrate_with_fault(&site, "true");
        run(&site[0], &format!("{}; peerage task cancel {task}", write_command(0, "512 4M")));
        assert_stays(&site, &task, "cancelled");
        serial.type_text("+").expect(&format!("={counter:04X};"));
        wait_until_settled(&site);
    }
    assert_next_migration_works(&site);
}

#[test]
fn disk_that_is_written_faster_than_it_is_copied_fails_the_migration() {
    let Some(site) = migration_site(2) else { return };
    let mut serial = start_with_data(&site);
    let write = format!("until [ -e /run/done ]; do sleep 5; {}; done", write_command(1, "0 96M"));
    let mut writer = site[0].command(&["sh", "-ec", &write]).stdout(Stdio::null()).spawn().unwrap();
    let task = migrate_with_fault(&site, "true");

    assert_stays(&site, &task, "writes to its disks faster");

    run(&site[0], "touch /run/done");
    assert!(writer.wait().unwrap().success());
    assert_next_migration_works(&site);
    wait_for_counter(&mut serial, 1);
}
