//! A host dies or hangs, and returns.

use peerage_tests::wait::until;

use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, assert_counter, boot, failover_site, start_protected, vm_status,
    wait_for_only_copy, wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::site::{prints, refuses, run, try_run, wait_for};

#[test]
fn second_host_takes_the_vms_over_and_the_first_returns_without_them() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "--onboot true");
    start_protected(&site, "off", "san", "");
    run(&site[0], "peerage guest kill off; peerage guest snapshot add a before");
    let identity = "virsh dumpxml a | grep -E '<uuid>|<mac '";
    let old_identity = run(&site[0], identity);
    run(&site[0], "peerage guest tag a --add prod; virsh dumpxml a >/srv/a.xml");
    wait_for(&site[1], "peerage guest list tag:prod", " a ");

    site[0].power_cut();
    let survivor = &site[1];
    wait_for(survivor, "peerage failover status", "pve-1 has stopped renewing its lease");
    wait_until_running(&site[1..], "a");
    assert_counter(survivor, "a", 1);
    assert_eq!(run(survivor, identity), old_identity);
    prints(survivor, "peerage guest list tag:prod", "pve-2");
    prints(survivor, "peerage guest snapshot list pve-2/a", "before");
    wait_for(survivor, "virsh domstate off", "shut off");
    wait_for(survivor, "peerage events", "a has failed over from pve-1 to pve-2, and runs");
    wait_for(survivor, "peerage events", "off has failed over from pve-1 to pve-2, and stays");
    let tasks = survivor.cli(&["task", "list", "--action", "guest.failover", "--json"]).json();
    let task = tasks[0]["id"].as_str().unwrap();
    prints(survivor, &format!("peerage task show {task}"), " s: acquired the lease");
    prints(survivor, "peerage failover status", "no other node could take it");

    // Without its agent, the former owner still has its definition.
    std::fs::write(site[0].path("/etc/systemd/system/peerage.service"), "").unwrap();
    site[0].power_on();
    site[0].wait_booted();
    refuses(&site[0], "virsh start a", "pve-2");
    refuses(&site[0], "virsh start off", "pve-2");
    run(
        &site[0],
        "rm /etc/systemd/system/peerage.service; systemctl daemon-reload; systemctl start peerage",
    );
    wait_for_only_copy(&site, "a", "pve-2 running");
    wait_for_only_copy(&site, "off", "pve-2 shut off");
    assert_eq!(wait_until_ready(&site[0], "a")["candidates"][0], "pve-1");
    assert!(!watchdogs[1].has_fired());
}

#[test]
fn resume_names_the_node_that_has_taken_over_a_drained_vm() {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    run(&site[0], "peerage node drain pve-1 --timeout 1s --yes || peerage guest kill a");

    site[0].power_cut();
    let is_taken = |state: &String| state == "shut off";
    let state = || try_run(&site[1], "sleep 0.5; virsh domstate a").1;
    until("the VM is taken over", AFTER_EXPIRY, state, is_taken);
    boot(&mut site[0]);
    wait_for_only_copy(&site, "a", "pve-2 shut off");
    // The doctor's check puts the VM into the replicated index, and the write waits for that.
    wait_for(&site[1], "peerage guest list", "pve-2  a ");
    run(&site[1], "peerage doctor || true; peerage settings set notes/a text=b --wait all");

    refuses(&site[0], "peerage node resume pve-1", "run `peerage guest start pve-2/a`");
    refuses(&site[0], "peerage guest migrate pve-2/a pve-1", "pve-1 is in maintenance");
    run(&site[0], "peerage guest start pve-2/a");
    prints(&site[0], "peerage node resume pve-1", "out of maintenance");
}

#[test]
fn one_survivor_of_three_starts_the_vms_in_their_order() {
    let Some((mut site, _watchdogs)) = failover_site(3) else { return };
    start_protected(&site, "web", "san", "--startup 2 --preferred-nodes pve-2");
    start_protected(&site, "db", "san", "--startup order=1,up=5");

    site[1].power_cut();
    site[0].power_cut();
    wait_until_running(&site[2..], "web");

    let started = |name: &str| -> u64 {
        run(&site[2], &format!("stat -c %Y /run/libvirt/qemu/{name}.pid")).parse().unwrap()
    };
    assert!(started("db") + 5 <= started("web"));
    assert_counter(&site[2], "db", 1);
}

#[test]
fn vms_of_a_dead_host_are_kept_apart_and_only_a_required_rule_leaves_one_off() {
    let Some((mut site, _watchdogs)) = failover_site(3) else { return };
    for name in ["a", "b", "c"] {
        start_protected(&site, name, "san", "--preferred-nodes pve-2");
    }
    run(&site[0], "peerage guest set c --startup 9; peerage guest set a --startup 1");
    run(&site[0], "peerage guest set b --startup 2; peerage guest tag a b c --add db");
    run(&site[0], "peerage affinity add db --apart tag:db --required");
    for survivor in &site[1..] {
        wait_for(survivor, "peerage affinity show db", "broken");
    }

    site[0].power_cut();
    assert_eq!(wait_until_running(&site[1..], "a"), 0);
    wait_for(&site[1], "peerage failover status", "the affinity rule db keeps the guest off");
    let has_vm = || try_run(&site[2], "sleep 0.5; virsh list --name").1;
    until("pve-3 runs a VM", AFTER_EXPIRY, has_vm, |names| !names.is_empty());
    // Every node has had its try when the notice about the third VM appears.
    let status = || try_run(&site[2], "sleep 1; peerage status").1;
    until("a VM is left", AFTER_EXPIRY, status, |text| text.contains("no node has taken over"));
    for survivor in &site[1..] {
        assert_eq!(run(survivor, "virsh list --all --name").lines().count(), 1);
    }

    run(&site[1], "peerage affinity set db --required false");
    wait_until_running(&site[1..], "b");
    wait_until_running(&site[1..], "c");
}

#[test]
fn hung_host_is_reset_before_the_preferred_node_starts_its_vm() {
    let Some((mut site, watchdogs)) = failover_site(3) else { return };
    start_protected(&site, "a", "san", "--preferred-nodes pve-3");
    start_protected(&site, "b", "san", "--preferred-nodes pve-2");

    site[0].freeze();
    assert_eq!(wait_until_running(&site[1..], "a"), 1);
    assert!(watchdogs[0].has_fired());
    assert_eq!(wait_until_running(&site[1..], "b"), 0);

    site[0].wait_for_reset();
    boot(&mut site[0]);
    wait_for_only_copy(&site, "a", "pve-3 running");
    // Its old host lease would delay its next takeover.
    let hosts = || run(&site[2], "sleep 1; sanlock client gets -h 1");
    until("pve-1 frees its host lease", AFTER_EXPIRY, hosts, |text| !text.contains("h 1 gen"));
    assert!(!watchdogs[1].has_fired() && !watchdogs[2].has_fired());
}

/// After an outage of the whole site, Proxmox VE starts nothing until it has a quorum.
#[test]
fn host_that_returns_alone_starts_its_own_vm_and_that_of_another() {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "own", "san", "");
    start_protected(&site, "other", "san", "");
    run(&site[0], "peerage guest migrate other pve-2");
    wait_until_ready(&site[0], "other");

    site[0].power_cut();
    site[1].power_cut();
    boot(&mut site[0]);

    for name in ["own", "other"] {
        wait_until_running(&site[..1], name);
        assert_counter(&site[0], name, 1);
    }
}

#[test]
fn vm_of_a_host_that_is_powered_off_moves_unless_memory_lacks() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    start_protected(&site, "big", "san", "--startup 1");
    start_protected(&site, "drained", "san", "");
    run(&site[0], "peerage guest kill drained");
    // All of the machine's memory is never free.
    run(&site[0], "peerage guest set big --memory $(free -m | awk '/^Mem/ { print $2 - 1 }')M");
    wait_for(&site[1], "peerage failover status", "big cannot move to pve-2: the VM has ");

    site[0].power_off();
    wait_for(&site[1], "peerage failover status", "pve-1 has shut down");
    wait_until_running(&site[1..], "a");

    let problem = || vm_status(&site[1], "big")["problem"].to_string();
    until("the failure is shown", AFTER_EXPIRY, problem, |text| text.contains("cannot take it"));
    wait_for(&site[1], "peerage status", "no node has taken over a VM of a failed host");
    prints(&site[1], "peerage failover status", "drained: pve-1 has shut down, and the stopped VM");
    assert!(!watchdogs[0].has_fired());
}

#[test]
fn recovery_waits_for_the_lease_and_refuses_a_host_that_renews_it() {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    run(&site[0], "peerage guest kill a");
    run(&site[1], "peerage helper deny failover");
    let recover = "peerage guest recover pve-1/a pve-2 --owner-is-off --start";

    run(&site[0], "systemctl stop peerage");
    wait_for(&site[1], "peerage node list | grep pve-1", "down");
    refuses(&site[1], recover, "pve-1 still renews the VM's lease");

    site[0].power_cut();
    prints(&site[1], recover, "waits 84 s for its lease");
    assert_counter(&site[1], "a", 1);
    boot(&mut site[0]);
    wait_for_only_copy(&site, "a", "pve-2 running");
}
