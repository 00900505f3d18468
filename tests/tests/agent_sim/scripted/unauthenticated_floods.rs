//! Floods by unauthenticated peers must not block joins, keep members out, or fill the log.
//!
//! quinn puts the real time into its encrypted Retry tokens. The traffic digest of these tests
//! therefore varies between runs, although the number and timing of packets do not.

use std::time::Duration;

use peerage_swim::liveness::State;
use peerage_tests::clients::unauthenticated::MANY_SOURCES;

use super::harness::{Cluster, Flood, FloodKind, TIMEOUT, log_lines, simulate};

/// Maximum duration of a join with a valid invitation.
const JOIN_LATENCY_MAX: Duration = Duration::from_secs(20);

/// Maximum time until a restarted member is connected again.
const RECONNECT_LATENCY_MAX: Duration = Duration::from_secs(10);

/// Number of the attacker's connections that the victim must have rejected before the join starts.
/// Rejections show that the flood has reached the victim's limits.
const REJECTIONS_MIN: u64 = 20;

/// Maximum number of log lines that a flood may cause.
const LOG_LINES_MAX: usize = 20;

/// Number of dialers behind a single address. It exceeds the 192 slots for unverified joins.
const SINGLE_SOURCE_DIALERS: usize = 200;

/// Mean delay between a dialer's attempts. Together, the dialers exceed the victim's handshake rate
/// limits: 100 per second from one address, and 500 in total.
const PAUSE: Duration = Duration::from_millis(200);

#[test]
fn silent_peers_do_not_block_joins() {
    simulate(|cluster| assert_withstands(cluster, single_source(FloodKind::Silence)));
}

#[test]
fn handshake_flood_does_not_block_joins() {
    simulate(|cluster| assert_withstands(cluster, single_source(FloodKind::Handshakes)));
}

#[test]
fn forged_invitations_do_not_block_joins() {
    simulate(|cluster| assert_withstands(cluster, single_source(FloodKind::ForgedInvitations)));
}

#[test]
fn distributed_silent_peers_do_not_block_joins() {
    simulate(|cluster| assert_withstands(cluster, distributed(FloodKind::Silence)));
}

fn single_source(kind: FloodKind) -> Flood {
    Flood { kind, sources: 1, dialers: SINGLE_SOURCE_DIALERS, pause: PAUSE }
}

fn distributed(kind: FloodKind) -> Flood {
    Flood { kind, sources: MANY_SOURCES as u32, dialers: MANY_SOURCES, pause: PAUSE }
}

/// Asserts that a node can join, and reconnect after a restart, while its only seed is flooded.
fn assert_withstands(cluster: &mut Cluster, flood: Flood) {
    cluster.form(1);
    let newcomer = cluster.add_host();
    cluster.wait_until("the agent starts", TIMEOUT, |cluster| cluster.running().len() == 2);
    let lines_before = log_lines().len();
    let counters = cluster.start_flood(flood, 0);
    cluster.wait_until("the flood arrives and reaches the limits", TIMEOUT, |cluster| {
        cluster.node(0).mesh().totals().handshakes_in >= flood.dialers as u64
            && counters.rejected.get() >= REJECTIONS_MIN
    });
    if matches!(flood.kind, FloodKind::ForgedInvitations) {
        assert!(counters.answered.get() > 0, "the victim has read no forged invitation");
    }

    let (start, rejected) = (cluster.now(), counters.rejected.get());
    cluster.join(newcomer, 0);
    let latency = cluster.now() - start;
    println!("the join took {latency:?}");
    assert!(latency <= JOIN_LATENCY_MAX, "the join took {latency:?}");
    assert!(counters.rejected.get() > rejected, "the flood paused during the join");

    cluster.kill(newcomer);
    cluster.restart(newcomer);
    let (rejected, boot) = (counters.rejected.get(), cluster.node(newcomer).boot());
    let latency = cluster.wait_until("the member is back", RECONNECT_LATENCY_MAX, |cluster| {
        let peer = cluster.node(0).mesh().peer(cluster.host(newcomer).id());
        peer.is_some_and(|peer| peer.boot == boot)
            && [(0, newcomer), (newcomer, 0)]
                .iter()
                .all(|(observer, subject)| cluster.state(*observer, *subject) == Some(State::Alive))
    });
    println!("the member was back after {latency:?}");
    assert!(counters.rejected.get() > rejected, "the flood paused during the restart");

    // Leave out the newcomer's own lines, and the victim's lines about it.
    let (name, ip) = (cluster.host(newcomer).name(), cluster.host(newcomer).ip().to_string());
    let mut lines = log_lines().split_off(lines_before);
    lines.retain(|line| !line.contains(&name) && !line.contains(&ip));
    assert!(lines.len() <= LOG_LINES_MAX, "{lines:#?}");
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn distributed_forged_invitations_do_not_block_joins() {
        simulate(|cluster| assert_withstands(cluster, distributed(FloodKind::ForgedInvitations)));
    }

    #[test]
    fn distributed_handshake_flood_does_not_block_joins() {
        simulate(|cluster| assert_withstands(cluster, distributed(FloodKind::Handshakes)));
    }
}
