//! Reports on migrations and drains.

use super::{create, start_task};
use crate::system::hosts::vms::backup_site::{disk_file, disk_io};
use crate::system::hosts::vms::migration_site::{
    copies, live_migration_site, migration_site, start_counter, wait_for_counter,
    wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

const MIGRATE: &str = "peerage guest migrate pve-1/a pve-2";

/// CloudStack 3425: a host entered maintenance while a VM was on its way there.
#[test]
fn node_is_not_drained_while_a_vm_can_arrive() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create(host, "a", "--disk nas1:64M");
    disk_io(host, "a", 1, "write -P 1 0 64M");
    let task = start_task(host, "guest migrate pve-1/a pve-2 --bwlimit 256K", "migrating");
    wait_for(host, "peerage guest migration list", "pve-2 is receiving");
    for node in ["pve-2", "pve-1"] {
        refuses(host, &format!("peerage node drain {node} --yes"), "a migration has not ended");
    }
    run(host, &format!("peerage task cancel {task}"));
    wait_until_settled(&site);
    wait_for(host, "peerage node drain pve-2 --yes", "(drained)");
    refuses(host, MIGRATE, "peerage node resume");
    run(host, &format!("peerage node resume pve-2; {MIGRATE}"));
}

/// The target has accepted the VM, but its worker has not reported the migration yet.
#[test]
fn node_is_not_drained_while_its_receiving_worker_starts() {
    let Some(site) = migration_site(2) else { return };
    create(&site[0], "a", "");
    // Holds the receiving worker of the migration, but not that of the checks before it.
    let wrapper = r#"#!/bin/bash
[ "${!#}" = @vm-worker ] || exec /usr/bin/systemd-run "$@"
exec /usr/bin/systemd-run "${@:1:$#-2}" bash /srv/hold "${@: -2}"
"#;
    let hold = r#"input=$(cat)
if [[ $input = *'"receive"'* && $input = *'"is_dry_run":false'* ]]; then
    touch /run/held
    until [ -e /run/released ]; do sleep 0.1; done
fi
exec "$@" < <(printf %s "$input")"#;
    std::fs::write(site[1].path("/usr/local/sbin/systemd-run"), wrapper).unwrap();
    std::fs::write(site[1].path("/srv/hold"), hold).unwrap();
    run(&site[1], "chmod +x /usr/local/sbin/systemd-run");
    let task = run(&site[0], &format!("{MIGRATE} --detach 2>/dev/null"));
    wait_for(&site[1], "ls /run", "held");
    refuses(&site[1], "peerage node drain pve-2 --yes", "a migration has not ended");
    prints(&site[1], &format!("touch /run/released; peerage task follow {task}"), "a was migrated");
}

/// KubeVirt 18845: a VM could not migrate once its network had a lower MTU.
#[test]
fn remedy_for_a_lowered_mtu_works() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create(host, "a", "--start");
    run(host, "peerage settings set network/overlay mtu=1400");
    site.iter().for_each(|host| wait_for(host, "ip link show backend", "mtu 1400"));
    refuses(host, MIGRATE, "--set-net");
    run(
        host,
        &format!(
            "peerage guest set pve-1/a --set-net net0=backend; peerage guest kill pve-1/a; peerage guest start pve-1/a; {MIGRATE}"
        ),
    );
}

/// KubeVirt 12876: a copy allocated a thin disk. Harvester 10221 and CloudStack 10246: a VM could not
/// migrate once its CD or its template was gone.
#[test]
fn copied_vm_stays_thin_and_needs_neither_its_cd_nor_its_template() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create(host, "base", "--disk nas1:1G");
    run(
        host,
        "peerage guest set pve-1/base --template true; peerage guest clone pve-1/base a --start
        peerage image add san /srv/cd.iso; peerage guest set pve-1/a --iso san/cd.iso",
    );
    run(host, MIGRATE);
    assert_eq!(run(&site[1], &format!("du -m {} | cut -f1", disk_file("a", "vdb"))), "1");
    run(host, "peerage guest remove pve-1/base --yes; peerage guest set pve-2/a --iso none; peerage image remove san/cd.iso --yes
        peerage guest migrate pve-2/a pve-1; peerage guest kill pve-1/a; peerage guest start pve-1/a");
    wait_for_counter(&mut console(host, "pve-1/a"), 0);
}

/// Cloud Hypervisor 8835: a guest rebooted during its migration.
#[test]
fn guest_may_reboot_during_its_migration() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    // The key `r` then resets the machine through the keyboard controller.
    run(
        host,
        r"printf '\260\376\346\144\353\376' | dd of=/mnt/nas1/import/counter.raw bs=1 seek=67 conv=notrunc",
    );
    let mut serial = start_counter(host, "pve-1/a", "nas1", "");
    serial.type_text("wf+").expect("=0002;");
    let task = start_task(host, "guest migrate pve-1/a pve-2 --bwlimit 1M", "migrating");
    wait_for(&site[1], "virsh domstate a", "paused");
    serial.type_text("r");
    prints(host, &format!("peerage task follow {task}"), "a was migrated");
    wait_for_counter(&mut serial, 1);
}

/// CloudStack 1252: a manual migration during a drain turned the VM off. 11286: so did the drains after
/// a failed one.
#[test]
fn disturbed_drains_stop_no_vm() {
    let Some(site) = live_migration_site(2) else { return };
    let host = &site[0];
    let mut serials = ["pve-1/a", "pve-1/b"].map(|guest| start_counter(host, guest, "san", ""));
    serials.iter_mut().for_each(|serial| _ = serial.type_text("f+").expect("=0002;"));
    run(host, "peerage settings set options bwlimit=default=256");
    prints(host, "peerage node drain pve-1 --migrate --yes --detach", "it is migrated if possible");
    let drain = run(host, "peerage task list --action node.drain | awk 'NR == 2 { print $1 }'");
    wait_for(&site[1], "virsh list", "paused");
    let waiting = if run(&site[1], "virsh list --name") == "a" { "b" } else { "a" };
    run(host, &format!("peerage guest migrate pve-1/{waiting} pve-2 --bwlimit 0
        peerage task cancel $(peerage task list --action guest.migrate --status running | awk 'NR == 2 {{ print $1 }}')"));
    refuses(host, &format!("peerage task follow {drain}"), "incomplete");
    wait_until_settled(&site);
    run(host, "peerage guest create pve-2/c --disk san:8M --memory 64M --net none");
    refuses(host, "peerage guest migrate pve-2/c pve-1", "--mark-only if a guest cannot start");
    run(host, "peerage node resume pve-1 --mark-only");
    run(host, "peerage settings set options bwlimit=default=0 --wait all");
    run(host, "peerage guest migrate pve-2/c pve-1; peerage guest remove pve-1/c --yes");
    run(host, "peerage node drain pve-1 --migrate --yes; peerage node resume pve-1");
    run(host, "peerage node drain pve-2 --migrate --yes");
    for (name, serial) in ["a", "b"].into_iter().zip(&mut serials) {
        assert_eq!(copies(&site, name), ["pve-1 running"]);
        wait_for_counter(serial, 2);
    }
}

/// OpenNebula 4048: a VM could not move to another storage of its host.
#[test]
fn remedy_for_moving_disks_within_a_node_works() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create(host, "a", "--start");
    refuses(host, "peerage guest migrate pve-1/a pve-1 --storage san", "--move-disk DISK=STORAGE");
    prints(host, "peerage guest set a --move-disk disk0=san; virsh domblklist a", "/mnt/san/");
}

/// OpenNebula 6767: a locked VM blocked the maintenance. PegaProx 276: a node in maintenance was chosen
/// as a target. Incus 2685: a node could not leave it while migrations failed.
#[test]
fn maintenance_ends_although_a_protected_vm_cannot_return() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    create(host, "a", "--start");
    run(
        host,
        "peerage guest set pve-1/a --protection true; peerage node drain pve-1 --migrate --yes",
    );
    refuses(host, "peerage guest migrate pve-2/a", "maintenance");
    refuses(
        host,
        "peerage helper deny migration; peerage node resume pve-1 --migrate",
        "without --migrate",
    );
    prints(host, "peerage node resume pve-1", "out of maintenance");
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
    refuses(host, "peerage guest kill pve-2/a; peerage guest remove pve-2/a --yes", "is protected");
}
