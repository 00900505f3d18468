//! Self-tests of the network lab: connectivity and fault injection.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use peerage_tests::netlab::{Families, NetworkFault};
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Lab, Layout};

/// Receive timeout for a packet. All hosts are on this machine.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(300);

/// Number of packets sent to measure the loss rate.
const PACKETS: usize = 2_000;

#[test]
fn hosts_reach_each_other_on_every_network_and_in_both_families() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(3).networks(2)) else { return };
    assert_eq!(lab.addresses(2).len(), 4);
    for to in lab.addresses(2) {
        assert!(is_reachable(&lab, 0, to), "{to}");
    }
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2).families(Families::V6)) else {
        return;
    };
    assert!(lab.addresses(1).iter().all(IpAddr::is_ipv6));
    assert!(is_reachable(&lab, 0, lab.addresses(1)[0]));
}

/// Large labs use static neighbour entries, which must be updated when a host is renumbered.
#[test]
fn large_lab_stays_connected_after_renumbering() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(48)) else { return };
    for host in 0..lab.host_count() {
        for to in lab.addresses((host + 5) % 48) {
            assert!(is_reachable(&lab, host, to), "{to}");
        }
    }
    lab.renumber(40, 500);
    for to in lab.addresses(40) {
        assert!(is_reachable(&lab, 7, to), "{to}");
        assert!(is_reachable(&lab, 40, lab.addresses(7)[0]));
    }
}

#[test]
fn partition_blocks_traffic_until_healed() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
    lab.partition(&[&[0, 1], &[2], &[3]]);
    let reached = |lab: &Lab, from, to: usize| {
        lab.addresses(to).into_iter().filter(|to| is_reachable(lab, from, *to)).count()
    };
    assert_eq!(reached(&lab, 0, 1), 2);
    assert_eq!(reached(&lab, 0, 2), 0);
    assert_eq!(reached(&lab, 3, 2), 0);
    lab.heal();
    for to in lab.addresses(2) {
        wait_until_reachable(&lab, 3, to);
    }
}

#[test]
fn one_way_and_pair_faults_affect_only_their_path() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
    lab.inject(NetworkFault::OneWay { from: 0, to: 1 });
    for (to, back) in lab.addresses(1).into_iter().zip(lab.addresses(0)) {
        assert!(!is_reachable(&lab, 0, to), "{to}");
        assert!(is_reachable(&lab, 1, back), "{back}");
    }
    lab.heal();
    lab.inject(NetworkFault::PairCut(0, 1));
    assert!(!is_reachable(&lab, 0, lab.addresses(1)[0]));
    assert!(!is_reachable(&lab, 1, lab.addresses(0)[0]));
    assert!(is_reachable(&lab, 0, lab.addresses(2)[0]));
    assert!(is_reachable(&lab, 2, lab.addresses(1)[0]));
}

#[test]
fn packet_loss_matches_configured_rate() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
    let arrive = |lab: &Lab, to| count_arrivals(lab, 0, lab.addresses(to)[0], PACKETS).unwrap();
    assert_eq!(arrive(&lab, 1), PACKETS);
    lab.inject(NetworkFault::LossAt(1, 25));
    let share = arrive(&lab, 1) * 100 / PACKETS;
    assert!((70..80).contains(&share), "{share} % arrived");
    assert_eq!(arrive(&lab, 2), PACKETS, "the loss is at one host");
    lab.heal();
    lab.inject(NetworkFault::Loss(10));
    let share = arrive(&lab, 2) * 100 / PACKETS;
    assert!((86..94).contains(&share), "{share} % arrived");
}

#[test]
fn link_cut_restore_and_renumbering_work() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(2).networks(2)) else { return };
    let [first, .., second] = lab.addresses(1)[..] else { panic!("it has four") };
    lab.cut_link(1, 0);
    assert!(!is_reachable(&lab, 0, first));
    assert!(is_reachable(&lab, 0, second));
    lab.restore_link(1, 0);
    wait_until_reachable(&lab, 0, first);

    lab.renumber(1, 300);

    assert!(!is_reachable(&lab, 0, first));
    for to in lab.addresses(1) {
        assert!(is_reachable(&lab, 0, to), "{to}");
    }
}

/// Waits until packets from host `from` arrive at `to`. This can take a while after a fault,
/// because a host retries a failed neighbour lookup only once per second.
#[track_caller]
fn wait_until_reachable(lab: &Lab, from: usize, to: IpAddr) {
    until(
        &format!("a packet arrives at {to}"),
        SOON,
        || is_reachable(lab, from, to),
        |passes| *passes,
    );
}

/// Returns whether a packet from host `from` arrives at `to`.
fn is_reachable(lab: &Lab, from: usize, to: IpAddr) -> bool {
    count_arrivals(lab, from, to, 1).is_ok_and(|arrived| arrived == 1)
}

/// Sends `packets` packets from host `from` to `to`, and returns how many arrive.
fn count_arrivals(lab: &Lab, from: usize, to: IpAddr, packets: usize) -> io::Result<usize> {
    let anywhere = if to.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" };
    let owner = (0..lab.host_count()).find(|host| lab.addresses(*host).contains(&to));
    // If no host has the address, nothing is delivered, so any receiving socket will do.
    let inbox = lab.host(owner.unwrap_or(from)).run_inside(|| UdpSocket::bind(anywhere))?;
    inbox.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
    let outbox = lab.host(from).run_inside(|| UdpSocket::bind(anywhere))?;
    let port = inbox.local_addr()?.port();
    let mut arrived = 0;
    for sent in 1..=packets {
        outbox.send_to(b"packet", (to, port))?;
        // Limit the packets in flight, so that none is lost to a full socket buffer.
        if sent % 50 == 0 || sent == packets {
            while arrived < sent && inbox.recv(&mut [0; 16]).is_ok() {
                arrived += 1;
            }
            inbox.set_read_timeout(Some(RECEIVE_TIMEOUT / 30))?;
        }
    }
    Ok(arrived)
}
