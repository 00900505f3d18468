//! Drains and rollouts that migrate.

use peerage_tests::clients::terminal::TerminalSession;

use crate::long::rollouts::{add_updates, boot_until};
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

/// CloudStack 14108: a plan ignored its own moves. 12045: it chose a node in maintenance. Harvester
/// 5306: a VM that could not move blocked the drain without a reason.
#[test]
fn drain_spreads_the_vms_and_stops_only_what_cannot_move() {
    let Some(site) = migration_site(4) else { return };
    let first = &site[0];
    let mut serials = [("a", "san"), ("b", "nas1")]
        .map(|(name, storage)| start_counter(first, &format!("pve-1/{name}"), storage, ""));
    drop(start_counter(first, "pve-1/c", "nas1", ""));
    run(first, "virsh snapshot-create-as c before");
    run(&site[3], "systemctl stop peerage");
    wait_for(first, "peerage guest migrate pve-1/c --dry-run", "pve-4 does not answer");
    prints(first, "peerage node drain pve-1 --migrate --dry-run", "disk0 has snapshots");
    run(&site[3], "systemctl start peerage");
    site.wait_all_alive();
    run(first, "peerage node drain pve-4 --mark-only");
    // This guest ignores the request to shut down.
    refuses(
        first,
        "peerage node drain pve-1 --migrate --timeout 2s --yes",
        "it cannot be migrated: ",
    );
    let mut moved = [copies(&site, "a"), copies(&site, "b")].concat();
    moved.sort();
    assert_eq!(moved, ["pve-2 running", "pve-3 running"]);

    let mut resume = TerminalSession::spawn(first.command(&["peerage", "node", "resume", "pve-1"]));
    resume.expect("bring 2 VMs back?").type_text("y\n").expect_exit(0);
    for (name, serial) in ["a", "b"].into_iter().zip(&mut serials) {
        assert_eq!(copies(&site, name), ["pve-1 running"]);
        wait_for_counter(serial, 1);
    }
}

/// CloudStack 14026: a second drain moved the VMs again. LXD 15877: a resume raced the drain.
#[test]
fn second_drain_is_refused_and_a_resume_cancels_the_migration() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    let mut serial = start_counter(first, "pve-1/a", "san", "");
    serial.type_text("f+").expect("=0002;");
    run(
        first,
        "peerage settings set options bwlimit=default=256; peerage node drain pve-1 --migrate --yes --detach",
    );
    wait_for(&site[1], "virsh domstate a", "paused");
    refuses(first, "peerage node drain pve-1 --migrate --yes", "is being drained");
    run(first, "peerage node resume pve-1 --migrate");
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    wait_for_counter(&mut serial, 2);
}

#[test]
fn balance_mends_a_rule_that_a_resume_and_a_concurrent_migration_do_not_break() {
    let Some(site) = migration_site(3) else { return };
    let first = &site[0];
    for guest in ["pve-1/a", "pve-1/b"] {
        drop(start_counter(first, guest, "san", ""));
    }
    run(first, "peerage affinity add db --apart a b");
    let find = |name: &str| copies(&site, name).join(",");

    run(first, "peerage guest balance --tolerance 100 --apply --yes");
    wait_until_settled(&site);
    assert_ne!(find("a"), find("b"));
    prints(first, "peerage guest balance --tolerance 100", "no migration is proposed");

    // Both return to pve-1, from where a drain spreads them. Only one comes back.
    run(first, "peerage guest migrate a b pve-1; peerage node drain pve-1 --migrate --yes");
    prints(first, "peerage node resume pve-1 --migrate", "because of the affinity rule db");
    wait_until_settled(&site);
    assert_ne!(find("a"), find("b"));

    // A stopped VM is not listed on its target while its disk is on the way.
    run(first, "peerage guest migrate a b pve-2; peerage guest kill a b");
    run(first, "peerage guest migrate b pve-3; peerage affinity set db --required");
    for host in site.iter() {
        wait_for(host, "peerage affinity list --json", r#""required":true"#);
    }
    let disk = "$(virsh domblklist a | grep -o -m1 '/mnt/san/.*')";
    run(&site[1], &format!("qemu-io -c 'write -P 85 1M 6M' {disk}"));
    run(first, "peerage guest migrate a pve-1 --storage nas1 --bwlimit 16K --detach");
    wait_for(first, "peerage guest migration list", "pve-1 is receiving");
    refuses(first, "peerage guest migrate b pve-1", "rule db keeps the guest off pve-1");
}

#[test]
fn parked_vm_raises_no_backup_warning_and_is_not_promised_back_from_a_dead_node() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    drop(start_counter(first, "pve-1/a", "san", ""));
    run(
        first,
        "peerage storage set san content=images,iso,backup
        peerage guest backup-job add home --storage san --target node:pve-1 --schedule 2-29",
    );
    wait_for(first, "peerage guest backup status", "home");
    run(first, "peerage node drain pve-1 --migrate --yes");
    wait_for(second, "peerage guest backup status", "no longer selects");
    // The warning would begin within 15 s.
    let status = run(second, "sleep 20; peerage status 2>&1 || true");
    assert!(!status.contains("dropped out"), "{status}");

    run(second, "systemctl stop peerage");
    let plan = "peerage node resume pve-1 --migrate --dry-run";
    wait_for(first, plan, "it was last seen on pve-2, which does not answer");
    refuses(first, "peerage node resume pve-1 --migrate", "was not migrated back from pve-2");
    run(first, "peerage node resume pve-1");

    run(second, "systemctl start peerage");
    site.wait_all_alive();
    wait_for(second, "peerage status", "dropped out");
}

#[test]
fn rollout_upgrades_and_reboots_three_hosts_under_running_vms() {
    let Some(mut site) = migration_site(3) else { return };
    add_updates(&site);
    let guests = [("pve-1/a", "san"), ("pve-3/b", "nas1")];
    for (guest, storage) in guests {
        drop(start_counter(&site[0], guest, storage, "--onboot"));
    }
    run(&site[0], "peerage rollout upgrade --migrate --reboot --yes --detach");

    assert_eq!(boot_until(&mut site, "done done done done"), ["pve-1", "pve-2", "pve-3"]);
    wait_until_settled(&site);
    assert_eq!(
        [copies(&site, "a"), copies(&site, "b")].concat(),
        ["pve-1 running", "pve-3 running"]
    );
    // A guest that had booted again would have 0.
    for (guest, _) in guests {
        wait_for_counter(&mut console(&site[1], guest), 1);
    }
}

#[test]
fn drain_does_not_stop_a_vm_that_its_plan_would_migrate() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    for guest in ["pve-1/a", "pve-1/b"] {
        start_counter(first, guest, "san", "").type_text("f+").expect("=0002;");
    }
    run(
        second,
        "systemctl mask --now libvirtd.service libvirtd.socket libvirtd-ro.socket libvirtd-admin.socket",
    );
    refuses(first, "peerage node drain pve-1 --migrate --timeout 1s --yes", "it keeps running");
    run(
        second,
        "systemctl unmask libvirtd.service libvirtd.socket libvirtd-ro.socket libvirtd-admin.socket; systemctl start libvirtd",
    );

    run(
        first,
        "peerage settings set options bwlimit=default=4096; peerage node drain pve-1 --migrate --timeout 1s --yes --detach",
    );
    wait_for(second, "virsh list", "paused");
    run(first, "peerage node drain pve-2 --mark-only");
    wait_for(first, "peerage task list --action node.drain --status running --json", "[]");
    assert_eq!(run(first, "peerage task list --action guest.stop --json 2>/dev/null"), "[]");
}

#[test]
fn drain_does_not_stop_a_vm_whose_target_is_offline() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    drop(start_counter(first, "pve-1/a", "san", ""));
    run(&site[1], "systemctl stop peerage");
    wait_for(first, "peerage guest migrate pve-1/a --dry-run", "pve-2 does not answer");

    refuses(first, "peerage node drain pve-1 --migrate --timeout 1s --yes", "it keeps running");

    assert_eq!(run(first, "peerage task list --action guest.stop --json 2>/dev/null"), "[]");
    run(first, "peerage node drain pve-2 --mark-only");
    prints(
        first,
        "peerage node drain pve-1 --migrate --dry-run",
        "cannot be migrated: pve-2 is in maintenance",
    );
}
