//! Packet loss, and the loss of one of two networks: neither may be reported as another failure.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::json;

use super::harness::{Cluster, TIMEOUT, simulate};
use crate::host::PORT;

/// How long a lossy network is observed.
const OBSERVATION_TIME: Duration = Duration::from_secs(30);

/// How long large writes are made under loss. Detecting a black hole takes about 10 s.
const BULK_TIME: Duration = Duration::from_secs(20);
const BULK_WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// Size of a large write. It takes many full-sized packets.
const BULK_WRITE_BYTES: usize = 20_000;

/// Maximum time until all connections have moved to the second network.
const FAILOVER_LATENCY_MAX: Duration = Duration::from_secs(15);

#[test]
fn no_false_positive_at_10_percent_loss() {
    simulate(|cluster| assert_no_false_positive_under_loss(cluster, 10));
}

#[test]
fn no_false_positive_at_25_percent_loss() {
    simulate(|cluster| assert_no_false_positive_under_loss(cluster, 25));
}

/// At this loss, ten of the writes would wait for a retransmission, and one loses both its packets.
#[test]
fn lost_push_to_a_distant_node_does_not_wait_for_its_retransmission() {
    const ONE_WAY: Duration = Duration::from_millis(200);
    simulate(|cluster| {
        cluster.add_host();
        cluster.add_host();
        cluster.set_latency(0, 1, ONE_WAY);
        cluster.form(2);

        let mut late = 0;
        with_loss(cluster, 10, |cluster| {
            for round in 0..100 {
                let took = cluster.replicate(0, &[1], "a/b", &json!({"x": round}), TIMEOUT);
                late += usize::from(took > 2 * ONE_WAY);
            }
        });

        assert!(late <= 4, "{late} of 100 writes were late");
    });
}

/// Packet loss that is independent of size must not be mistaken for an MTU black hole.
#[test]
fn packet_loss_is_not_reported_as_black_hole() {
    simulate(|cluster| {
        cluster.form(3);
        let document = json!({ "x": "y".repeat(BULK_WRITE_BYTES) });

        with_loss(cluster, 25, |cluster| {
            for round in 0..BULK_TIME.div_duration_f64(BULK_WRITE_INTERVAL) as usize {
                cluster.set_fields(round % 3, &format!("a/{round}"), &document);
                cluster.run_for(BULK_WRITE_INTERVAL);
            }
        });

        cluster.wait_converged(TIMEOUT);
        assert!(cluster.reports("bulk").is_empty(), "{:#?}", cluster.reports("bulk"));
    });
}

#[test]
fn network_outage_causes_no_false_positive() {
    simulate(|cluster| {
        let first = |host: usize| Ipv4Addr::new(10, 77, 0, host as u8 + 1);
        let second = |host: usize| Ipv4Addr::new(10, 78, 0, host as u8 + 1);
        for host in 0..4 {
            cluster.add_host();
            cluster.medium().routes().add_alias(cluster.host(host).ipv4(), second(host));
        }
        cluster.form(4);
        wait_for_links(cluster, first, TIMEOUT);

        cluster.partition(&[&[0], &[1], &[2], &[3]]);

        let latency = wait_for_links(cluster, second, FAILOVER_LATENCY_MAX);
        println!("all moved to the second network after {latency:?}");
        cluster.replicate(3, &[0, 1, 2], "after/cut", &json!({"x": 1}), Duration::from_secs(1));
        cluster.heal();
        wait_for_links(cluster, first, TIMEOUT);
        cluster.assert_none_down();
    });
}

fn assert_no_false_positive_under_loss(cluster: &mut Cluster, percent: u64) {
    cluster.form(5);

    with_loss(cluster, percent, |cluster| cluster.run_for(OBSERVATION_TIME));

    cluster.wait_all_alive(TIMEOUT);
    cluster.assert_none_down();
    println!("{} suspicions", cluster.reports("suspect").len());
}

/// Runs `script` under packet loss, and asserts that the measured loss is close to `percent`.
fn with_loss(cluster: &mut Cluster, percent: u64, script: impl FnOnce(&mut Cluster)) {
    let sent_before = cluster.medium().count_and_digest().0;
    cluster.lose_packets(percent);
    script(cluster);
    cluster.heal();
    let sent = cluster.medium().count_and_digest().0 - sent_before;
    let dropped = cluster.medium().dropped_count();
    assert!(dropped * 100 >= sent * percent * 3 / 4, "only {dropped} of {sent} packets were lost");
}

/// Waits until every node is directly connected to each other host at its `address`.
#[track_caller]
fn wait_for_links(
    cluster: &mut Cluster,
    address: impl Fn(usize) -> Ipv4Addr,
    limit: Duration,
) -> Duration {
    cluster.wait_until(&format!("all use the network of {}", address(0)), limit, |cluster| {
        cluster.running().into_iter().all(|observer| {
            cluster.others(observer).into_iter().all(|subject| {
                let link = SocketAddr::from((address(subject), PORT)).to_string();
                cluster.member(observer, subject).link == Some(link)
            })
        })
    })
}
