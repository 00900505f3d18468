//! The storage, the network or the cluster of a VM with failover changes.

use peerage_tests::hosts::{Host, Watchdog};
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::failover_site::{
    assert_no_failover, failover_site, qemu_pid, start_protected, vm_status, wait_until_ready,
    wait_until_running,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

fn wait_until_disarmed(watchdog: &Watchdog) {
    until("it leaves the lockspace", LATER, || watchdog.is_armed(), |is_armed| !is_armed);
}

fn assert_restarts_after_a_crash(hosts: &[Host]) {
    let crashed = qemu_pid(&hosts[0], "a");
    run(&hosts[0], &format!("kill -KILL {crashed}"));
    let next = || {
        wait_until_running(hosts, "a");
        qemu_pid(&hosts[0], "a")
    };
    until("it is restarted", LATER, next, |pid| *pid != crashed);
}

#[test]
fn vm_stays_supervised_when_its_storage_or_its_cluster_is_gone() {
    let Some((site, watchdogs)) = failover_site(2) else { return };
    let owner = &site[0];
    start_protected(&site, "a", "san", "");

    run(owner, "peerage storage set san is_mountpoint=/mnt/san --wait all");
    run(owner, "systemctl restart peerage");
    wait_until_ready(owner, "a");

    run(owner, "peerage storage set san content=iso --wait all; systemctl restart peerage");
    wait_for(owner, "peerage failover status", "no other node could take it");
    wait_for(owner, "peerage failover status", "cannot move to pve-2: it cannot use san for VMs");
    assert_restarts_after_a_crash(&site[..1]);
    run(owner, "peerage failover disarm; peerage storage set san content=iso,images");
    run(owner, "peerage failover arm");
    wait_until_ready(owner, "a");
    assert_no_failover(&site, &watchdogs);

    prints(owner, "peerage leave --yes 2>&1", "VMs with failover lose it");
    wait_until_disarmed(&watchdogs[0]);
    wait_for(owner, "peerage failover status", "disarmed");
    prints(owner, "virsh domstate a", "running");
    wait_for(&site[1], "peerage failover status", "no VM has failover");
}

#[test]
fn vm_takes_the_new_id_of_its_storage_only_without_failover() {
    let Some((site, _watchdogs)) = failover_site(2) else { return };
    let owner = &site[0];
    start_protected(&site, "a", "san", "");
    run(
        owner,
        "peerage storage remove san --yes
        peerage storage add new type=dir path=/mnt/san content=images,iso shared=true",
    );
    wait_for(owner, "peerage settings status storage/new", "applied on 2 of 2");

    let migrate = "peerage guest migrate pve-1/a pve-2 --storage new";
    refuses(owner, migrate, "`peerage guest set a --failover false`");
    run(owner, &format!("peerage guest set a --failover false; {migrate}"));
    run(owner, "peerage guest set pve-2/a --failover true");
    assert_eq!(wait_until_ready(owner, "a")["storage"], "new");
}

#[test]
fn vm_that_cannot_start_is_reported_disarmed_and_stopped() {
    let Some((site, watchdogs)) = failover_site(2) else { return };
    let owner = &site[0];
    start_protected(&site, "a", "san", "");
    run(owner, "peerage network remove backend --yes");
    wait_for(owner, "ip link show backend", "does not exist");
    run(owner, &format!("kill -KILL {}", qemu_pid(owner, "a")));
    wait_for(owner, "peerage failover status | grep pve-1/a:", "backend");

    run(owner, "peerage failover disarm");
    wait_until_disarmed(&watchdogs[0]);
    run(owner, "peerage guest stop a");
    until("the stop is recorded", LATER, || vm_status(owner, "a"), |vm| vm["wanted"] == "stopped");
}
