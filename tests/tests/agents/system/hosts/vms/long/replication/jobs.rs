//! Replication jobs, and the policies that are refused.

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use super::replica::{
    RECOVER, create_vm, kill_source, replicated_guests, wait_for_round, wait_until_deleted,
};
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// Waits until exactly these guests have a current replica.
#[track_caller]
fn wait_for_replicas(host: &Host, expected: &[&str]) {
    let names = || {
        let mut guests = replicated_guests(host);
        guests.retain(|guest| guest["replicas"][0]["state"] == "ok");
        let mut names =
            Vec::from_iter(guests.iter().map(|guest| guest["name"].as_str().unwrap().to_owned()));
        names.sort();
        names
    };
    until("the job's guests are replicated", LATER, names, |names| names == expected);
}

/// Xen Orchestra 6811: replicas of several VMs on one storage could be taken for each other.
#[test]
fn job_replicates_the_vms_that_have_its_tag() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    run(
        host,
        "for vm in a b c; do peerage guest create pve-1/$vm --disk nas1:4M --memory 64M --net none; done
        peerage guest tag pve-1/a pve-1/b --add prod
        peerage guest replication-job add main --to pve-2 --target tag:prod --exclude name:b --every 15s",
    );
    wait_for_replicas(host, &["a"]);
    assert_eq!(replicated_guests(host)[0]["job"], "main");
    prints(&site[1], "peerage guest replication-job list", "tag:prod");

    run(host, "peerage guest tag pve-1/c --add prod");
    wait_for_replicas(host, &["a", "c"]);
    run(host, "peerage guest replication-job set main --exclude name:a");
    wait_for_replicas(host, &["b", "c"]);

    prints(
        host,
        "peerage guest replication-job add typo --to pve-2 --target name:wbe",
        "selects no guest",
    );
    run(host, "peerage guest replication-job remove main --yes");
    wait_until_deleted(&site[1]);
}

#[test]
fn wrong_input_and_missing_permissions_are_refused() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create_vm(host, 4, "--memory 64M");
    for (arguments, reason) in [
        ("replicate nothing --to pve-2", "nothing"),
        ("replicate a --to pve-9", "pve-9"),
        ("replicate a --every 15s", "node"),
        ("replicate a --to pve-2 --every 5s", "15"),
        ("replicate a --to pve-2 --bwlimit fast", "--bwlimit"),
        ("replicate a --to pve-2 --storage nowhere", "nowhere"),
        ("replicate a --to pve-2 --storage san", "shared"),
        ("replication-job add main --to pve-9", "pve-9"),
        ("replication-job set missing --every 1m", "missing"),
    ] {
        refuses(host, &format!("peerage guest {arguments}"), reason);
    }

    run(
        host,
        "peerage role add reader guest.audit; peerage grant add --to local:others --role reader /",
    );
    for arguments in ["replicate a --to pve-2", "replication-job add main --to pve-2"] {
        refuses(host, &format!("runuser -u nobody -- peerage guest {arguments}"), "guest.");
    }
    assert!(replicated_guests(host).is_empty());

    let replicate = "peerage guest replicate a --to pve-2 --every 15s";
    for denying in site.iter() {
        run(denying, "peerage helper deny migration");
        refuses(host, &format!("{replicate} --wait"), "peerage helper allow");
        run(denying, "peerage helper allow migration --yes");
        run(host, replicate);
        wait_for_round(host, "pve-2");
    }
}

#[test]
fn replica_on_a_removed_storage_is_reported_and_moves_to_another() {
    let Some(mut site) = migration_site(2) else { return };
    let host = &site[0];
    create_vm(host, 4, "--memory 64M");
    run(host, "peerage storage add spare type=dir path=/mnt/spare content=images --wait all");
    run(
        host,
        "peerage guest replicate a --to pve-2 --storage spare --wait; peerage guest replicate a --storage ''",
    );
    prints(host, "peerage storage remove spare --yes --wait all", "pve-2/a (replica)");
    refuses(host, "peerage guest replicate a --every 15s --wait", "spare");
    wait_for(host, "peerage doctor", "the last round of a has failed");
    run(host, "peerage guest replicate a --storage nas1 --wait");

    kill_source(&mut site);
    let survivor = &site[1];
    prints(survivor, "peerage node remove pve-1 --yes", "replica");
    refuses(survivor, "peerage guest replicate a --off --yes", "--discard");
    run(survivor, RECOVER);
}

#[test]
fn policy_can_change_after_a_migration_to_a_storage_of_only_its_target() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create_vm(host, 4, "--memory 64M");
    run(
        host,
        "peerage storage add spare type=dir path=/mnt/spare content=images nodes=pve-2 --wait all
        peerage guest replicate a --to pve-2 --storage spare --wait
        peerage guest migrate pve-1/a pve-2",
    );
    prints(&site[1], "peerage guest replicate pve-2/a --every 15s --wait", "pve-1");
}
