//! Tests that unauthenticated peers cannot block joins, exhaust memory or flood the log.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use peerage_tests::clients::http2::{AbuseKind, abusive_requests};
use peerage_tests::clients::https::{connect_https, connect_with_alpn, open_stream};
use peerage_tests::clients::unauthenticated::{ATTACKER_ADDRESS, Attack, RunningAttack};
use peerage_tests::process::rss_bytes;
use peerage_tests::wait::{LATER, eventually, until, until_count_reaches};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// Maximum growth of the agent's resident memory, in bytes. It is twice the result of the
/// benchmark (`--rows strangers`).
const GROWTH_BYTES_MAX: f64 = 60e6;

/// Maximum growth of the agent's resident memory with 256 HTTPS connections, in bytes.
const HTTP_GROWTH_BYTES_MAX: f64 = 100e6;

/// Maximum number of log lines that unauthenticated peers may cause in a minute.
const LINES_MAX: usize = 20;

/// Minimum number of attacker connections before the join starts. An attack from more addresses
/// than this must establish as many connections as it has addresses.
const CONNECTIONS: u64 = 150;

/// Maximum size of a handshake packet, in bytes.
const PACKET_BYTES: usize = 1200;

/// Period of silence after which the agent is assumed to have abandoned the handshake.
const HANDSHAKE_OVER: Duration = Duration::from_secs(6);

/// Asserts that a node can join and a member can reconnect during an attack, and returns the result
/// of `join` and how long the member took.
///
/// Without pre-authentication limits, 128 silent connections or six handshakes per second block all
/// joins, 128 busy connections grow the agent from 11 to 1,118 MB, and the log gets 500 lines per
/// second.
fn assert_agent_withstands_attack<T>(
    attack: Attack,
    sources: usize,
    join: impl FnOnce(&Agent, &str) -> T,
) -> (T, Duration) {
    let mut fleet = Fleet::create(2);
    let before = rss_bytes(fleet[0].pid());
    let lines = fleet[0].log_tail().lines().count();
    let handshakes = || fleet[0].metric("peerage_mesh_handshakes_total") as u64;
    let (attack_begun, handshakes_before) = (Instant::now(), handshakes());
    // Attack all seeds listed in the Join Information.
    let attackers = [0, 1].map(|index| RunningAttack::start(attack, sources, &fleet[index]));
    for attacker in &attackers {
        attacker.wait_for_connections(CONNECTIONS.max(sources as u64));
    }

    until_count_reaches("the flood arrives", LATER, handshakes_before + CONNECTIONS, handshakes);

    let newcomer = Agent::start("pve-3");
    let joined = join(&newcomer, &fleet[0].create_join_token(json!({})));
    fleet.push(newcomer);

    fleet[1].kill();
    let begun = Instant::now();
    fleet[1].restart();
    let alive = || fleet[0].member_state("pve-2");
    until("the member is back", LATER, alive, |state| state == "alive");
    let back = begun.elapsed();
    fleet.wait_all_alive();

    // The attack must still be effective, or the results above would say nothing.
    attackers[0].wait_for_connections(attackers[0].connection_count() + 1);

    let more = rss_bytes(fleet[0].pid()) - before;
    assert!(more < GROWTH_BYTES_MAX, "{attack:?}: the agent grew by {:.1} MB", more / 1e6);
    drop(attackers);
    let log = fleet[0].log_tail();
    let of_them = log.lines().skip(lines).filter(|line| !line.contains("pve-"));
    let lines_max = LINES_MAX * (attack_begun.elapsed().as_secs() as usize / 60 + 1);
    assert!(of_them.clone().count() <= lines_max, "{attack:?}: {:#?}", of_them.collect::<Vec<_>>());
    (joined, back)
}

/// Joins, and tries again if a slow host lets the handshake time out.
fn join_with_retries(newcomer: &Agent, token: &str) {
    eventually("it joins", LATER, || newcomer.join(token));
}

#[test]
fn node_joins_during_a_flood_of_forged_invitations() {
    assert_agent_withstands_attack(Attack::Requests, 1, join_with_retries);
}

#[test]
fn node_joins_while_strangers_fill_receive_windows() {
    assert_agent_withstands_attack(Attack::Windows, 1, join_with_retries);
}

/// Anti-amplification limit: the agent sends a spoofed address at most three times the bytes
/// received from it (RFC 9000, section 8.1).
#[test]
fn unvalidated_address_is_amplification_limited() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, agent.port().unwrap()));
    // Simulate a spoofed source address: capture the attacker's first packet and resend it from a
    // socket that never answers the agent.
    let near = UdpSocket::bind((ATTACKER_ADDRESS, 0)).unwrap();
    let far = UdpSocket::bind((ATTACKER_ADDRESS, 0)).unwrap();
    let attackers =
        RunningAttack::start_at(Attack::Handshakes, 1, &agent, near.local_addr().unwrap());
    let mut packet = [0; 65536];
    let (sent, _) = near.recv_from(&mut packet).unwrap();
    drop(attackers);
    far.send_to(&packet[..sent], to).unwrap();

    far.set_read_timeout(Some(LATER)).unwrap();
    let mut answered = vec![far.recv_from(&mut packet).expect("the agent answers").0];
    far.set_read_timeout(Some(HANDSHAKE_OVER)).unwrap();
    while let Ok((bytes, _)) = far.recv_from(&mut packet) {
        answered.push(bytes);
    }
    let all: usize = answered.iter().sum();
    println!("{sent} bytes had {all} sent, in {} packets", answered.len());
    // Allow one extra packet, because quinn checks the limit before it sends each packet.
    let most = 3 * sent + PACKET_BYTES;
    assert!(all <= most, "{sent} bytes had {answered:?} sent");
}

/// Asserts that memory stays bounded with hundreds of HTTP/2 connections, each with the maximum
/// number of stalled requests. Without limits they take 1.6 GB.
fn assert_stalled_http2_is_bounded(abuse: AbuseKind) {
    let agent = Agent::start("pve-1");
    let before = rss_bytes(agent.pid());
    let sent = abusive_requests(abuse, 32);
    let open: Vec<_> = (0..256)
        .map(|number: u16| {
            let from = Ipv4Addr::new(127, 0, 1, (number % 16) as u8 + 1);
            let mut stream = connect_with_alpn(&agent, from, b"h2").unwrap();
            stream.write_all(&sent).unwrap();
            stream
        })
        .collect();
    let other = connect_https(&agent, Ipv4Addr::new(127, 0, 2, 1)).unwrap();
    open_stream(other, "/sign-in", "Connection: close", "Sign in").unwrap();
    let more = rss_bytes(agent.pid()) - before;
    println!("{abuse:?}: it grew by {:.0} MB", more / 1e6);
    assert!(more < HTTP_GROWTH_BYTES_MAX, "{abuse:?}: it grew by {:.0} MB", more / 1e6);
    drop(open);
}

#[test]
fn endless_http2_requests_are_bounded() {
    assert_stalled_http2_is_bounded(AbuseKind::Endless);
}

#[test]
fn unread_http2_responses_are_bounded() {
    assert_stalled_http2_is_bounded(AbuseKind::Unread);
}

/// The same faults with limits on real time. `agent_sim` checks those limits in virtual time.
#[cfg(feature = "system")]
mod long {
    use peerage_tests::clients::unauthenticated::MANY_SOURCES;

    use super::*;

    /// Maximum durations of a join and of a member's return, ten times the results of the benchmark.
    const JOIN_WITHIN: Duration = Duration::from_secs(20);
    const BACK_WITHIN: Duration = Duration::from_secs(10);

    fn assert_attack_delays_nobody(attack: Attack, sources: usize) {
        let (joined, back) = assert_agent_withstands_attack(attack, sources, |newcomer, token| {
            let begun = Instant::now();
            newcomer.join(token).unwrap();
            begun.elapsed()
        });
        println!("{attack:?}: joined in {joined:?}, back in {back:?}");
        assert!(joined < JOIN_WITHIN && back < BACK_WITHIN, "{attack:?}: {joined:?}, {back:?}");
    }

    #[test]
    fn silent_peers_do_not_block_joins() {
        assert_attack_delays_nobody(Attack::Silence, 1);
    }

    #[test]
    fn full_receive_windows_use_little_memory() {
        assert_attack_delays_nobody(Attack::Windows, 1);
    }

    #[test]
    fn handshake_flood_does_not_block_joins() {
        assert_attack_delays_nobody(Attack::Handshakes, 1);
    }

    #[test]
    fn forged_invitations_block_no_join_and_log_little() {
        assert_attack_delays_nobody(Attack::Requests, 1);
    }

    /// Attackers with one idle connection from each of many addresses must not be able to fill all
    /// of the connection slots for joining nodes.
    #[test]
    fn distributed_silent_peers_do_not_block_joins() {
        assert_attack_delays_nobody(Attack::Silence, MANY_SOURCES);
    }

    #[test]
    fn distributed_full_windows_use_little_memory() {
        assert_attack_delays_nobody(Attack::Windows, MANY_SOURCES);
    }

    #[test]
    fn distributed_handshake_flood_does_not_block_joins() {
        assert_attack_delays_nobody(Attack::Handshakes, MANY_SOURCES);
    }

    #[test]
    fn distributed_forged_invitations_do_not_block_joins() {
        assert_attack_delays_nobody(Attack::Requests, MANY_SOURCES);
    }
}
