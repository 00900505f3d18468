//! A pool that is overcommitted, full, degraded or unreachable.

use std::thread;

use super::site::{ceph_site, start_counter_on_rbd, wait_for_status};
use crate::system::hosts::vms::failover_site::assert_counter;
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

const CREATE: &str = "peerage guest create pve-1/b --memory 64M --net none --disk";

/// Ceph 14167: commands waited without end on a full pool.
#[test]
fn overcommitted_full_and_degraded_pools_are_named() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    run(host, &format!("{CREATE} rbd:100G"));
    wait_for_status(host, "it is overcommitted: its volumes can grow to 100\u{a0}GiB");

    run(host, "ceph-admin ceph osd pool set-quota vms max_bytes 1000");
    wait_for(host, "ceph-admin ceph health detail", "POOL_FULL");
    wait_for_status(host, "the pool is full");
    refuses(host, "peerage guest set a --add-disk rbd:8M", "the storage rbd is full");
    refuses(host, "peerage guest snapshot add a one", "the storage rbd is full");
    prints(host, "peerage guest backup a; virsh domstate a", "running");
    // Ceph 56310: nothing could be removed to free space.
    refuses(host, "peerage guest remove b --yes", "will be retried: the storage rbd is full");
    assert_eq!(run(host, "ceph-admin rbd ls vms | wc -l"), "1");

    run(host, "ceph-admin ceph osd pool set-quota vms max_bytes 0");
    run(
        host,
        "ceph-admin ceph osd pool set vms size 2; ceph-admin ceph osd pool set vms min_size 1",
    );
    wait_for(host, "ceph-admin ceph health detail", "PG_DEGRADED");
    wait_for_status(host, "the pool is degraded");
    wait_for(host, "ceph-admin rados -p vms listomapkeys peerage.vms | wc -l", "1");
    wait_for(host, &format!("{CREATE} rbd:8M"), "was created");
    console(host, "pve-1/a").type_text("w+").expect("=0003;");
}

/// external-storage 1000: a timeout was taken for a missing image.
#[test]
fn unreachable_pool_is_not_taken_for_empty_and_holds_nothing_else_up() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    run(host, "peerage guest kill a; pkill -STOP ceph-osd");

    refuses(host, "peerage guest remove a --yes", "the storage rbd is unreachable");
    thread::scope(|scope| {
        scope.spawn(|| refuses(host, "peerage guest start a", "the storage rbd is unreachable"));
        run(host, &format!("{CREATE} nas1:8M --start; peerage guest backup b"));
    });
    wait_for_status(host, "the pool is unreachable");

    run(host, "pkill -CONT ceph-osd");
    wait_for(host, "peerage guest start a && echo started", "started");
    assert_counter(host, "a", 1);
}
