//! VMs that migrate with their snapshots.

use peerage_tests::hosts::Host;
use serde_json::Value;

use super::{start_migration, wait_for_end};
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

/// Starts the guest, whose counter is 1 in the snapshot `disks`, 2 in `ram`, and then 3.
fn start_with_snapshots(host: &Host, storage: &str) {
    let mut serial = start_counter(host, "pve-1/a", storage, "");
    serial.type_text("w+").expect("=0002;");
    run(
        host,
        "peerage guest snapshot add a disks --description '<b> & ü'
        peerage guest snapshot add a --memory ram",
    );
    serial.type_text("+w").expect("=0003;").expect("=0003;");
}

fn list(host: &Host) -> Value {
    let mut list = host.cli(&["guest", "snapshot", "list", "a", "--json"]).assert_exit(0).json();
    list["snapshots"].as_array_mut().unwrap().sort_by_key(|snapshot| snapshot["name"].to_string());
    list
}

#[track_caller]
fn assert_rolls_back(host: &Host) {
    for (snapshot, counter) in [("ram", 2), ("disks", 1)] {
        let output = run(host, &format!("peerage guest snapshot rollback a {snapshot} --yes"));
        assert!(!output.contains("warning"), "{output}");
        wait_for_counter(&mut console(host, "a"), counter);
    }
}

/// OpenNebula 5530 and 6363: a snapshot was still listed after a migration, but libvirt had lost it.
#[test]
fn running_vm_on_a_shared_storage_keeps_its_snapshots_through_a_drain() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    start_with_snapshots(first, "san");
    run(first, "virsh snapshot-create-as a foreign");
    let before = list(first);

    prints(first, "peerage guest migrate a pve-2 --dry-run", "keeps its snapshots");
    run(second, "peerage node drain pve-1 --migrate --yes");
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
    wait_for_counter(&mut console(second, "a"), 3);
    assert_eq!(list(second), before);
    assert_rolls_back(second);

    run(
        second,
        "peerage guest snapshot remove a foreign --yes; peerage node resume pve-1 --migrate",
    );
    wait_for(first, "virsh domstate a", "running");
    assert_rolls_back(first);
    wait_until_settled(&site);
    assert_eq!(run(second, "ls /var/lib/peerage-vms | grep -c snapshot || true"), "0");
}

#[test]
fn vm_on_a_local_storage_moves_with_its_snapshots_while_it_is_stopped() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    start_with_snapshots(first, "nas1");
    let before = list(first);
    refuses(first, "peerage guest migrate a pve-2", "stop it first");

    run(first, "peerage guest kill a; peerage guest migrate a pve-2; peerage guest start a");
    wait_for_counter(&mut console(first, "a"), 3);
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
    assert_eq!(list(first), before);
    assert_rolls_back(&site[1]);

    run(first, "peerage guest kill a; peerage guest migrate a pve-1 --storage san");
    assert_rolls_back(first);
}

#[test]
fn source_gets_its_snapshots_back_after_a_cancellation_and_a_crash() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    start_with_snapshots(first, "san");
    let before = list(first);

    for fault in ["peerage task cancel TASK", "pkill -KILL -f '^/usr/bin/peerage @vm-worker'"] {
        let task = start_migration(first, "pve-1/a pve-2 --bwlimit 16K");
        wait_for(first, "virsh domjobinfo a", "Outgoing migration");
        run(first, &fault.replace("TASK", &task));
        wait_for_end(first, &task);
        wait_until_settled(&site);
        assert_eq!(copies(&site, "a"), ["pve-1 running"]);
        assert_eq!(list(first), before);
    }
    assert_rolls_back(first);
}

#[test]
fn vm_of_a_dead_host_is_recovered_with_the_memory_of_its_snapshot() {
    let Some(mut site) = migration_site(2) else { return };
    start_with_snapshots(&site[0], "san");
    site[0].power_cut();
    let second = &site[1];
    wait_for(second, "peerage node list | grep pve-1", "down");

    run(second, "peerage guest recover pve-1/a pve-2 --owner-is-off --start");
    for (snapshot, counter) in [("ram", 2), ("disks", 1)] {
        run(second, &format!("peerage guest snapshot rollback pve-2/a {snapshot} --yes"));
        wait_for_counter(&mut console(second, "pve-2/a"), counter);
    }
}
