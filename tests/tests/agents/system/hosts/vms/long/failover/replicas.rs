//! VMs with local disks, which fail over from their replicas.

use peerage_tests::hosts::Site;
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, assert_counter, assert_no_failover, boot, failover_site, start_protected,
    vm_status, wait_for_only_copy, wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::migration_site::{copies, start_counter};
use crate::system::hosts::vms::site::{console, prints, refuses, run, try_run, wait_for};

const REPLICATE: &str = "peerage guest replicate a --to pve-2 --every 15s --wait";
const PROTECT: &str = "peerage guest set pve-1/a --failover true --max-replica-age";

/// Starts the counter guest on a local storage of pve-1, with 1 on its disk, and protects it.
fn start_replicated(site: &Site, max_age: &str) {
    start_counter(&site[0], "pve-1/a", "nas1", "").type_text("w+").expect("=0002;");
    run(&site[0], &format!("{REPLICATE}; {PROTECT} {max_age}"));
    wait_until_ready(&site[0], "a");
}

#[test]
fn vm_fails_over_from_its_replica_and_never_from_its_diverged_copy() {
    let Some((mut site, watchdogs)) = failover_site(2) else { return };
    start_replicated(&site, "2m");
    run(&site[0], "peerage guest tag a --add prod; peerage settings set notes/a text=b --wait all");

    site[0].power_cut();
    wait_until_running(&site[1..], "a");
    assert_counter(&site[1], "a", 1);
    prints(&site[1], "peerage guest list tag:prod", "pve-2");
    console(&site[1], "pve-2/a").type_text("+w+").expect("=0003;");

    boot(&mut site[0]);
    wait_for(&site[0], "peerage doctor", "is stale");
    refuses(&site[0], "virsh start a", "pve-2");
    refuses(&site[0], "peerage guest set pve-1/a --failover true", "stale");
    wait_for(&site[1], "peerage failover status", "diverged copy");

    // The copy must not take the lease while its successor has none.
    run(
        &site[1],
        "peerage guest set pve-2/a --failover false; peerage guest replicate pve-2/a --wait",
    );
    refuses(&site[0], "virsh start a", "pve-2");
    run(&site[1], "peerage guest set pve-2/a --failover true --max-replica-age 2m");
    assert_eq!(copies(&site, "a"), ["pve-1 shut off", "pve-2 running"]);

    run(&site[0], "peerage guest remove pve-1/a --yes");
    assert_eq!(wait_until_ready(&site[1], "a")["candidates"][0], "pve-1");
    assert!(!watchdogs[1].has_fired());
    site[1].power_cut();
    wait_until_running(&site[..1], "a");
    assert_counter(&site[0], "a", 2);
}

#[test]
fn old_replica_is_taken_only_by_hand() {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_replicated(&site, "30s");
    run(&site[0], "peerage guest replicate a --every 1h --wait");
    wait_for(&site[0], "peerage failover status", "older than the limit of 30 s");
    refuses(&site[1], "peerage guest recover a --owner-is-off --yes", "pve-1");
    // The age counts up to the last renewal, which can be some seconds ago.
    let age = || {
        site[0].client().get("replication").unwrap()["guests"][0]["replicas"][0]["age_ms"].as_u64()
    };
    until("the replica is old", LATER, age, |age| *age > Some(45_000));

    site[0].power_cut();
    let survivor = &site[1];
    let tasks = || {
        try_run(survivor, "sleep 1; peerage task list --action guest.failover --status failed").1
    };
    until("the takeover is refused", AFTER_EXPIRY, tasks, |tasks| tasks.contains("guest.failover"));
    refuses(survivor, "virsh domstate a", "failed to get domain");

    run(survivor, "peerage guest recover a --owner-is-off --yes --start");
    assert_counter(survivor, "a", 1);
    until(
        "it is armed",
        LATER,
        || vm_status(survivor, "a"),
        |vm| vm["node"] == "pve-2" && vm["lease"] == "held",
    );
}

#[test]
fn lease_follows_a_vm_that_migrates_to_its_replica() {
    let Some((site, watchdogs)) = failover_site(2) else { return };
    start_replicated(&site, "2m");
    for (host, from, to) in [(&site[0], "pve-1", "pve-2"), (&site[1], "pve-2", "pve-1")] {
        run(host, &format!("peerage guest migrate {from}/a {to}"));
        wait_for_only_copy(&site, "a", &format!("{to} running"));
        let is_ready = |vm: &serde_json::Value| vm["is_ready"] == true && vm["node"] == to;
        assert_eq!(
            until("it is ready", LATER, || vm_status(host, "a"), is_ready)["candidates"][0],
            from
        );
    }
    assert_counter(&site[0], "a", 2);
    assert_no_failover(&site, &watchdogs);
}

#[test]
fn failover_from_a_replica_needs_a_maximum_age_and_a_lease_storage() {
    let Some((site, _watchdogs)) = failover_site(2) else { return };
    let host = &site[0];
    run(host, "peerage guest create pve-1/a --disk nas1:8M --memory 64M --firmware uefi");
    refuses(host, "peerage guest set a --failover true", "--max-replica-age");
    refuses(host, "peerage guest set a --max-replica-age 5m", "--failover true");
    refuses(host, "peerage guest set a --failover true --lease-storage san", "--max-replica-age");
    refuses(host, &format!("{PROTECT} 5s"), "at least 30 s");
    refuses(host, &format!("{PROTECT} 5m --lease-storage nas1"), "a shared NFS 4 storage");

    prints(host, &format!("{PROTECT} 5m"), "until it has a replica");
    wait_for(host, "peerage failover status", "no complete replica");
    run(host, REPLICATE);
    wait_until_ready(host, "a");
    run(host, "peerage guest set a --max-replica-age 10m; peerage guest clone a b");
    prints(host, "peerage guest hardware a", "10m");
    assert!(!run(host, "peerage guest hardware b").contains("lease-storage"));

    start_protected(&site, "shared", "san", "");
    refuses(host, "peerage guest set shared --max-replica-age 5m", "--failover false");
    refuses(host, "peerage guest set a --move-disk disk0=san", "keep its disks local");

    // The lease's storage is lost.
    run(host, "echo damaged >/mnt/san/failover/settings.json");
    refuses(host, "peerage guest set a --failover false", "--force");
    run(host, "peerage guest set a --failover false --force; peerage guest start a");
}

#[test]
fn source_that_dies_during_a_migration_keeps_its_diverged_copy() {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_replicated(&site, "5m");
    run(&site[0], "peerage guest migrate pve-1/a pve-2 --bwlimit 50K --detach");
    wait_for(&site[1], "virsh domstate a", "paused");

    site[0].power_cut();
    wait_until_running(&site[1..], "a");
    assert_counter(&site[1], "a", 1);

    boot(&mut site[0]);
    wait_for(&site[0], "peerage guest migration list --json", "[]");
    assert_eq!(copies(&site, "a"), ["pve-1 shut off", "pve-2 running"]);
    refuses(&site[0], "virsh start a", "pve-2");
    run(&site[0], "peerage guest remove pve-1/a --yes");
    wait_until_ready(&site[1], "a");
}
