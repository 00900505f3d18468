//! A VM's life under its lease. The long tier has what waits for a lease to expire.

use peerage_tests::wait::{LATER, until};

use super::failover_site::{
    assert_counter, assert_no_failover, failover_site, qemu_pid, vm_status, wait_for_only_copy,
    wait_until_ready,
};
use super::migration_site::start_counter;
use super::site::{prints, refuses, run, wait_for};

#[test]
fn vm_is_restarted_migrated_and_disarmed_under_its_lease() {
    let Some((site, watchdogs)) = failover_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    start_counter(first, "pve-1/a", "nas1", "").type_text("w+").expect("=0002;");
    drop(start_counter(first, "pve-1/local", "nas1", ""));
    refuses(first, "peerage guest set local --failover true", "the storage nas1 is not shared");

    // A refused policy moves no disk.
    let protect = "peerage guest set a --move-disk disk0=san --failover true";
    refuses(first, &format!("{protect} --lease-storage san"), "--max-replica-age");
    let warnings = run(first, protect);
    assert!(warnings.contains("if san does not answer for 18 s, a is killed"), "{warnings}");
    assert!(warnings.contains("resets it, together with local"), "{warnings}");
    assert_eq!(wait_until_ready(second, "a")["candidates"][0], "pve-2");
    assert!(watchdogs[0].is_armed() && !watchdogs[1].is_armed());
    refuses(first, "peerage guest set a --add-disk nas1:8M", "disks on both san and nas1");

    let crashed = qemu_pid(first, "a");
    run(first, &format!("kill -KILL {crashed}"));
    wait_for(first, "peerage task list --action guest.auto-start --status ok", "libvirt:a");
    assert_counter(first, "a", 1);

    run(first, "peerage guest migrate pve-1/a pve-2");
    wait_for_only_copy(&site, "a", "pve-2 running");
    assert_eq!(wait_until_ready(first, "a")["node"], "pve-2");
    until("pve-1 leaves the lockspace", LATER, || watchdogs[0].is_armed(), |is_armed| !is_armed);

    prints(first, "peerage failover disarm --reason 'new switch'", "failover is disarmed");
    wait_for(first, "peerage doctor", "has disarmed failover");
    assert_eq!(vm_status(first, "a")["is_ready"], false);
    until("pve-2 leaves the lockspace", LATER, || watchdogs[1].is_armed(), |is_armed| !is_armed);
    assert_no_failover(&site, &watchdogs);
}
