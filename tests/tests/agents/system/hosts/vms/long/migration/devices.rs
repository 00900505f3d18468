//! VMs with a device of their host. It is a USB device that is not plugged in, which any host can
//! name.

use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

const WATCHERS: &str = "systemctl list-units --no-legend 'peerage-usb-*' | wc -l";

#[test]
fn vm_with_a_device_moves_only_while_stopped_to_a_node_with_that_name() {
    let Some(site) = migration_site(3) else { return };
    let first = &site[0];
    let third = &site[2];
    run(first, "peerage device add stick ffff:0001");
    drop(start_counter(first, "pve-1/a", "nas1", "--device stick"));
    wait_for(first, WATCHERS, "1");
    refuses(first, "peerage guest migrate pve-1/a pve-3", "only while it is stopped");

    run(first, "peerage guest kill pve-1/a");
    wait_for(first, WATCHERS, "0");
    refuses(first, "peerage guest migrate pve-1/a pve-3", "peerage device add");
    run(third, "peerage device add stick ffff:0002");
    run(first, "peerage guest migrate pve-1/a");
    assert_eq!(copies(&site, "a"), ["pve-3 shut off"]);

    run(third, "peerage guest start pve-3/a");
    wait_for_counter(&mut console(third, "pve-3/a"), 0);
    wait_for(third, WATCHERS, "1");

    // The running VM keeps a removed device until it stops.
    run(third, "peerage guest set pve-3/a --remove-device stick");
    refuses(third, "peerage guest migrate pve-3/a pve-2", "only while it is stopped");
    run(third, "peerage guest kill pve-3/a; peerage guest start pve-3/a");
    run(third, "peerage guest migrate pve-3/a pve-2");
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
}

#[test]
fn drain_stops_a_vm_with_a_device_and_the_resume_starts_it() {
    let Some(site) = migration_site(2) else { return };
    let first = &site[0];
    site.for_each_parallel(|host| drop(run(host, "peerage device add stick ffff:0001")));
    drop(start_counter(first, "pve-1/a", "san", "--device stick"));
    drop(start_counter(first, "pve-1/b", "san", ""));
    prints(first, "peerage node drain pve-1 --migrate --dry-run", "a runs with a device");

    run(first, "peerage node drain pve-1 --migrate --yes --detach");
    // The guest ignores the request to shut down.
    wait_for(first, "peerage task list --action guest.stop --json", "guest.stop");
    run(first, "virsh destroy a");
    wait_for(first, "peerage task list --action node.drain --status ok --json", "node.drain");
    assert_eq!(copies(&site, "a"), ["pve-1 shut off"]);
    assert_eq!(copies(&site, "b"), ["pve-2 running"]);

    run(first, "peerage node resume pve-1 --migrate");
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    wait_for(first, WATCHERS, "1");
}
