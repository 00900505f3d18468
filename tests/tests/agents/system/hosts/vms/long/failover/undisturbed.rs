//! What must stop and move no VM.

use std::time::{Duration, Instant};

use peerage_tests::hosts::Host;
use peerage_tests::wait::until;

use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, assert_counter, assert_no_failover, boot, failover_site, qemu_pid,
    start_protected, vm_status, wait_for_only_copy, wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::site::{prints, run, try_run, wait_for};

/// Longer than a lease lasts without a renewal.
const LEASE_LIFETIME: Duration = Duration::from_secs(100);

/// Keeps checking that a host has no VM, for as long as a failover would take.
fn assert_takes_nothing(host: &Host) {
    let started = Instant::now();
    let check = || assert_eq!(run(host, "sleep 1; virsh -q list --all --name"), "");
    until("a lease would have expired", AFTER_EXPIRY, check, |()| {
        started.elapsed() > LEASE_LIFETIME
    });
}

#[test]
fn partition_restarts_and_an_upgrade_leave_the_vm_alone() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    let pid = qemu_pid(&site[0], "a");

    site.network().partition(&[&[0], &[1]]);
    wait_for(&site[1], "peerage failover status", "pve-1 renews its lease, but its agent has not");
    let owner = &site[0];
    for unit in ["peerage", "peerage-hands", "libvirtd", "peerage-failover"] {
        run(owner, &format!("systemctl restart {unit}"));
        try_run(owner, &format!("systemctl kill -s KILL --kill-whom main {unit}"));
    }
    owner.install();
    run(owner, "systemctl stop peerage libvirtd");
    assert_takes_nothing(&site[1]);

    run(owner, "systemctl start peerage");
    site.network().heal();
    wait_until_ready(&site[1], "a");
    assert_eq!(qemu_pid(&site[0], "a"), pid);
    assert_counter(&site[0], "a", 2);
    assert_no_failover(&site, &watchdogs);
}

#[test]
fn clean_reboot_keeps_the_vms_on_their_host() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    start_protected(&site, "off", "san", "--onboot true");
    run(&site[0], "peerage guest kill off");

    site[0].begin_reboot();
    wait_for(&site[1], "peerage failover status", "pve-1 has shut down");
    run(&site[1], "peerage failover disarm; peerage failover arm");
    assert_takes_nothing(&site[1]);
    boot(&mut site[0]);

    wait_until_running(&site[..1], "a");
    assert_counter(&site[0], "a", 1);
    wait_until_ready(&site[1], "off");
    wait_for_only_copy(&site, "off", "pve-1 shut off");
    assert_no_failover(&site, &watchdogs);
}

#[test]
fn vm_that_keeps_crashing_is_reported_and_one_that_is_stopped_stays_off() {
    let Some((site, watchdogs)) = failover_site(2) else { return };
    let owner = &site[0];
    start_protected(&site, "a", "san", "");
    let mut crashed = String::new();
    for _ in 0..4 {
        let next = || {
            wait_until_running(&site[..1], "a");
            qemu_pid(owner, "a")
        };
        crashed = until("it is restarted", AFTER_EXPIRY, next, |pid| *pid != crashed);
        run(owner, &format!("kill -KILL {crashed}"));
    }
    wait_for(&site[1], "peerage failover status", "4 times in a row, and stays off");
    wait_for(owner, "peerage status", "a VM keeps failing");
    prints(owner, "virsh domstate a", "shut off");

    // To libvirt, a guest that powers itself off is a QEMU that shuts down. QEMU may exit before
    // its monitor has replied.
    let power_off = "virsh qemu-monitor-command a --hmp 'o /w 0x604 0x2000' || true";
    for stop in ["virsh destroy a", power_off] {
        run(owner, "peerage guest start a");
        assert_counter(owner, "a", 1);
        assert_eq!(wait_until_ready(owner, "a")["wanted"], "running");
        run(owner, stop);
        let status = || vm_status(&site[1], "a");
        until("the stop is recorded", AFTER_EXPIRY, status, |vm| vm["wanted"] == "stopped");
        prints(owner, "virsh domstate a", "shut off");
    }
    assert_no_failover(&site, &watchdogs);
}
