//! Backups that are killed while libvirt is still starting their job.

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, disk_io, wait_until_clean,
};
use crate::system::hosts::vms::site::{run, wait_for};

const WORKERS: &str = "pgrep -f '^/usr/bin/peerage @vm-worker'";
const RESUME_QEMU: &str = "kill -CONT $(cat /run/libvirt/qemu/a.pid)";

/// Begins a backup, and stops QEMU while the job starts, which stands in for a slow disk.
fn pause_starting_job(host: &Host) {
    let script = r#"qemu=$(cat /run/libvirt/qemu/a.pid)
        peerage guest backup pve-1/a >/dev/null 2>&1 &
        until [[ $(</run/libvirt/qemu/a.xml) == *"async='backup'"* ]] || ! kill -0 $!; do :; done
        kill -STOP $qemu
        if grep -q "async='backup'" /run/libvirt/qemu/a.xml && ! virsh backup-dumpxml a; then
            echo caught
        else
            kill -CONT $qemu; wait
        fi"#;
    wait_for(host, &format!("bash <<'END'\n{script}\nEND"), "caught");
}

fn assert_backup_works(host: &Host) {
    wait_until_clean(host);
    run(host, "peerage guest backup pve-1/a");
    assert_same_disks(host, backups(host, "a").last().unwrap(), "a");
}

#[test]
fn cleanup_waits_until_libvirt_has_started_the_job() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    let processes = "systemctl show -P MainPID libvirtd; cat /run/libvirt/qemu/a.pid";
    let before = run(host, processes);

    for round in 1..4 {
        disk_io(host, "a", 1, &format!("write -P {round} {round}M 1k"));
        pause_starting_job(host);
        run(host, &format!("kill -KILL $({WORKERS})"));
        // This is the recovery's worker, once it has had the time to call libvirt.
        wait_for(host, &format!("{WORKERS} --older 2 && echo waiting"), "waiting");
        run(host, RESUME_QEMU);

        assert_backup_works(host);
        assert_eq!(run(host, processes), before);
    }
}

/// virtnbdbackup 205: a job was left over after a restart of libvirtd.
#[test]
fn job_that_libvirt_has_lost_ends_with_a_restart_of_the_vm() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    pause_starting_job(host);
    run(host, &format!("systemctl kill -s KILL --kill-whom main libvirtd; {RESUME_QEMU}"));

    // A recovery reports a problem only after several attempts, each of which waits for a minute.
    let log = || run(host, "sleep 1; journalctl --unit peerage");
    until("the advice", LATER * 4, log, |text| text.contains("stop the VM, restart libvirtd"));
    run(host, "virsh destroy a; systemctl restart libvirtd; virsh start a");
    assert_backup_works(host);
}
