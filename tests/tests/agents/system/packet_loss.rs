//! A smoke test of packet loss on real agents. `agent_sim` and `long::detection` check that loss
//! causes no false positive.

use peerage_tests::netlab::NetworkFault;
use peerage_tests::wait::{LATER, until_count_reaches};
use peerage_tests::{Fleet, Lab, Layout};
use serde_json::json;

/// Number of packets that must be dropped while the test writes.
const LOST_PACKETS: u64 = 100;

#[test]
fn writes_replicate_at_25_percent_loss() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
    let fleet = Fleet::create_in_lab(&lab);

    lab.inject(NetworkFault::Loss(25));

    let mut writes = 0;
    until_count_reaches("packets are dropped", LATER, LOST_PACKETS, || {
        writes += 1;
        let fields = json!({"n": writes, "text": "x".repeat(10_000)});
        fleet[writes % 3].set_fields(&format!("loss/{writes}"), fields.clone());
        fleet.wait_for_fields(&format!("loss/{writes}"), &fields);
        lab.lost_packets()
    });
    fleet.wait_converged();
}
