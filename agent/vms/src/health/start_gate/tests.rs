//! When a repeated start may begin.

use std::future::pending;

use tokio::time::sleep;

use super::{StartGate, WAIT_MAX, catch_up};

const CHECKED: bool = false;
const UNCHECKED: bool = true;

#[tokio::test(start_paused = true)]
async fn start_waits_for_a_search_that_follows_the_sync() {
    let mut gate = StartGate::new(sleep(WAIT_MAX / 4));
    gate.poll_sync();
    assert!(!gate.is_open(CHECKED));

    sleep(WAIT_MAX / 2).await;
    assert!(!gate.is_open(CHECKED), "the last search has read the old index");
    gate.poll_sync();
    assert!(gate.is_open(CHECKED));
}

#[tokio::test(start_paused = true)]
async fn silent_node_delays_only_the_vm_of_which_it_has_a_copy() {
    let mut gate = StartGate::new(catch_up(None));
    sleep(WAIT_MAX / 2).await;
    gate.poll_sync();
    assert!(gate.is_open(CHECKED));
    assert!(!gate.is_open(UNCHECKED));
}

#[tokio::test(start_paused = true)]
async fn node_whose_peers_are_down_starts_its_vms_at_the_deadline() {
    let mut gate = StartGate::new(pending());
    sleep(WAIT_MAX / 2).await;
    gate.poll_sync();
    assert!(!gate.is_open(CHECKED));

    sleep(WAIT_MAX / 2).await;
    assert!(gate.is_open(UNCHECKED));
}
