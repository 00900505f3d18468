//! A VM is recovered from its replica, and its old host returns.

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::replica::{
    MIB, RECOVER, assert_receives_less, assert_replica_equal, create_vm, has_notice, kill_source,
    replicate, replicated_guests, wait_for_round, wait_for_status, write,
};
use crate::system::hosts::vms::backup_site::disk_file;
use crate::system::hosts::vms::migration_site::{copies, migration_site};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// Returns the UUID, tags and MAC address of a host's VM, and whether ada may open its console.
fn identity(host: &Host) -> [Value; 4] {
    let guest = format!("{}/a", host.name());
    let shown = host.cli(&["guest", "show", &guest, "--json"]).assert_exit(0).json();
    let path = shown["path"].as_str().unwrap();
    let verdict = host.cli(&["user", "can", "ada", "guest.console", path, "--json"]).json();
    let vm = host.cli(&["guest", "hardware", &guest, "--json"]).assert_exit(0).json();
    [&shown["id"], &shown["tags"], &vm["nets"][0]["mac"], &verdict["allowed"]].map(Value::clone)
}

#[track_caller]
fn assert_pattern(host: &Host, pattern: u8) {
    run(host, &format!("qemu-io -r -U -c 'read -P {pattern} 1M 1M' {}", disk_file("a", "vda")));
}

/// Waits until both hosts report the diverged copy on pve-1.
#[track_caller]
fn wait_for_divergence(site: &Site) {
    wait_for(&site[0], "peerage doctor", "is stale");
    until("pve-2 raises the notice", LATER, || has_notice(&site[1]), |raised| *raised);
    for host in site.iter() {
        until(
            "the status names the diverged copy",
            LATER,
            || replicated_guests(host),
            |guests| guests.iter().any(|guest| guest["diverged_on"] == json!(["pve-1"])),
        );
    }
}

#[test]
fn vm_is_recovered_from_its_replica_and_migrates_back() {
    let Some(mut site) = migration_site(2) else { return };
    let source = &site[0];
    let uuid = create_vm(source, 96, "--memory 64M --firmware uefi --onboot --start");
    run(
        source,
        "peerage guest tag pve-1/a --add prod; peerage user add ada
        peerage grant add --to user:ada --role VmUser --path /nodes/pve-1/guests/a",
    );
    let original = identity(source);
    replicate(source);
    prints(&site[1], "peerage guest replicate a --status", "pve-2");
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);

    write(source, 0, "-P 1 1M 1M");
    for range in [MIB..2 * MIB, 0..MIB / 16] {
        wait_for_status(source, "pve-2", |replica| {
            replica["sent"].as_u64().is_some_and(|sent| range.contains(&sent))
        });
    }
    assert_replica_equal(source, &site[1], &uuid);
    let checksum =
        format!("qemu-img convert -U {} /srv/raw; md5sum /srv/raw", disk_file("a", "vdb"));
    let data = run(source, &checksum);

    // The partition keeps the last write from the replica.
    site.network().partition(&[&[0], &[1]]);
    write(&site[0], 0, "-P 2 1M 1M");
    kill_source(&mut site);
    site.network().heal();
    refuses(&site[1], "peerage guest recover a", "--owner-is-off");
    prints(&site[1], &format!("{RECOVER} --start"), "replica");
    assert_eq!(identity(&site[1]), original);
    assert_eq!(run(&site[1], &checksum), data);
    assert_pattern(&site[1], 1);

    site[0].power_on();
    site[0].wait_booted();
    let first = &site[0];
    let second = &site[1];
    wait_for_divergence(&site);
    wait_for(first, "systemctl is-active peerage-vms-start", "inactive");
    wait_for_round(second, "pve-1");
    assert_eq!(copies(&site, "a"), ["pve-1 shut off", "pve-2 running"]);
    assert_pattern(first, 2);

    refuses(second, "peerage guest migrate pve-2/a pve-1", "peerage guest remove pve-1/a");
    run(first, "peerage guest remove pve-1/a --yes");
    until("the notice ends", LATER, || has_notice(second), |raised| !raised);
    assert_replica_equal(second, first, &uuid);

    // The limit is above the VM's memory, and below the data on its disks.
    write(second, 0, "-P 3 1M 1M");
    assert_receives_less(first, 80 * MIB, || {
        run(second, "peerage guest migrate pve-2/a pve-1");
    });
    assert_receives_less(second, 8 * MIB, || {
        write(first, 1, "-P 4 1M 1M");
        wait_for_round(first, "pve-2");
    });
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    assert_pattern(first, 3);
    assert_replica_equal(first, second, &uuid);
    assert_eq!(identity(first), original);
}

#[test]
fn replica_has_the_uefi_variables_and_the_tpm_state() {
    let Some(mut site) = migration_site(2) else { return };
    run(&site[0], "peerage guest create pve-1/a --disk nas1:8M --memory 128M --os windows");
    replicate(&site[0]);
    run(&site[0], "peerage guest start a; peerage guest kill a");
    replicate(&site[0]);
    let firmware = "cd /var/lib/libvirt; md5sum qemu/nvram/* swtpm/*/tpm2/*.permall";
    let original = run(&site[0], firmware);

    kill_source(&mut site);
    run(&site[1], RECOVER);

    assert_eq!(run(&site[1], firmware), original);
    run(&site[1], "peerage guest start pve-2/a");
}

#[test]
fn recovery_behind_a_partition_is_reported_and_deletes_neither_copy() {
    let Some(mut site) = migration_site(2) else { return };
    create_vm(&site[0], 4, "--memory 64M --start");
    replicate(&site[0]);
    refuses(&site[1], RECOVER, "pve-1");

    site.network().partition(&[&[0], &[1]]);
    site.wait_for_state("pve-1", &["down"], LATER);
    run(&site[1], &format!("{RECOVER} --start"));
    write(&site[0], 0, "-P 1 1M 1M");
    write(&site[1], 0, "-P 2 1M 1M");
    site.network().heal();

    wait_for_divergence(&site);
    wait_for(&site[0], "virsh domstate a", "paused");
    wait_for_round(&site[1], "pve-1");
    assert_eq!(copies(&site, "a"), ["pve-1 paused", "pve-2 running"]);
    assert_pattern(&site[0], 1);
    assert_pattern(&site[1], 2);
}
