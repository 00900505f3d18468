//! The storage hangs, or sanlock ends.

use peerage_tests::hosts::Watchdog;
use peerage_tests::wait::until;

use super::share::{HANG, RETURN, share_site};
use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, assert_counter, assert_no_failover, failover_site, qemu_pid, start_protected,
    wait_for_only_copy, wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::site::{prints, run, wait_for};

#[test]
fn host_that_loses_the_storage_kills_its_vm_and_is_not_reset() {
    let Some((site, watchdogs)) = share_site() else { return };
    run(&site[0], HANG);

    wait_until_running(&site[1..], "a");

    assert_eq!(run(&site[0], "pgrep -c qemu-system || true"), "0");
    prints(&site[0], "journalctl -u peerage-failover", "the VM is fenced");
    assert_counter(&site[1], "a", 1);
    run(&site[0], RETURN);
    wait_for_only_copy(&site, "a", "pve-2 running");
    wait_until_ready(&site[0], "a");
    assert!(!watchdogs.iter().any(Watchdog::has_fired));
}

#[test]
fn host_with_a_hung_guard_is_reset_before_another_starts_its_vm() {
    let Some((mut site, watchdogs)) = share_site() else { return };
    run(&site[0], &format!("systemctl kill -s STOP peerage-failover; {HANG}"));

    wait_until_running(&site[1..], "a");

    assert!(watchdogs[0].has_fired() && !watchdogs[1].has_fired());
    site[0].wait_for_reset();
}

#[test]
fn host_whose_sanlock_has_crashed_stops_its_vm() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    run(&site[0], "pkill -KILL -x sanlock");
    wait_for(&site[0], "journalctl -u peerage-failover", "the VM was killed");

    wait_until_running(&site[1..], "a");

    assert!(watchdogs[0].has_fired());
    site[0].wait_for_reset();
}

#[test]
fn long_outage_restarts_the_vm_unless_failover_is_disarmed() {
    let Some((site, watchdogs)) = share_site() else { return };
    let owner = &site[0];
    let on_all = |script: &str| site.for_each_parallel(|host| drop(run(host, script)));
    let pid = qemu_pid(owner, "a");

    run(owner, "peerage failover disarm");
    on_all(HANG);
    wait_for(owner, "peerage failover status", "the storage share cannot be read");
    run(owner, "sleep 30");
    on_all(RETURN);
    let armed = owner.cli(&["failover", "arm", "--json"]).assert_exit(0).json();
    assert_eq!(armed["vms"][0]["candidates"][0], "pve-2");
    wait_until_ready(owner, "a");
    assert_eq!(qemu_pid(owner, "a"), pid);

    on_all(HANG);
    wait_for(owner, "journalctl -u peerage-failover", "the VM is fenced");
    on_all(RETURN);
    let restarts =
        || run(owner, "sleep 1; peerage task list --action guest.auto-start --status ok");
    until("the VM is restarted", AFTER_EXPIRY, restarts, |tasks| tasks.contains("libvirt:a"));
    assert_counter(owner, "a", 1);
    wait_until_ready(owner, "a");
    assert_no_failover(&site, &watchdogs);
}
