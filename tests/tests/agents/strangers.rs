//! Unauthenticated peers cannot block joins, exhaust memory or flood the log.
//!
//! The limits are ten times the benchmark results (`--rows strangers`), and twice for memory.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use peerage_tests::http2::{Ill, requests};
use peerage_tests::pages::{begin, secure, secure_with};
use peerage_tests::patience::{LATER, until};
use peerage_tests::process::rss_bytes;
use peerage_tests::strangers::{Attack, STRANGERS_AT, UnderWay};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// Maximum duration of a join with a valid invitation.
const JOIN_WITHIN: Duration = Duration::from_secs(20);
const BACK_WITHIN: Duration = Duration::from_secs(10);

/// Maximum growth of the agent's resident memory, in bytes.
const MORE_BYTES: f64 = 60e6;

/// Maximum growth of the agent's resident memory with 256 HTTPS connections, in bytes.
const HTTP_MORE_BYTES: f64 = 100e6;

/// Maximum number of log lines that unauthenticated peers may cause.
const LINES_MAX: usize = 20;

/// Minimum number of attacker connections before the join starts. Raised to the number of source
/// addresses if that is larger, so that all slots are taken.
const CONNECTIONS: u64 = 150;

/// Maximum size of a handshake packet, in bytes.
const PACKET_BYTES: usize = 1200;

/// Period of silence after which the agent is assumed to have abandoned the handshake.
const HANDSHAKE_OVER: Duration = Duration::from_secs(6);

/// Asserts that a node can join and a member can reconnect during an attack.
///
/// Without pre-authentication limits, 128 silent connections or six handshakes per second block all
/// joins, 128 busy connections grow the agent from 11 to 1,118 MB, and the log gets 500 lines per
/// second.
fn hold_out(attack: Attack, sources: usize) {
    let mut fleet = Fleet::found(2);
    let before = rss_bytes(fleet[0].pid());
    let lines = fleet[0].log().lines().count();
    // Attack all seeds listed in the Join Information.
    let strangers = [0, 1].map(|index| UnderWay::begin(attack, sources, &fleet[index]));
    let enough = CONNECTIONS.max(sources as u64);
    for strangers in &strangers {
        until("it is under way", LATER, || strangers.connections(), |begun| *begun >= enough);
    }

    let newcomer = Agent::start("pve-3");
    let begun = Instant::now();
    newcomer.join(&fleet[0].invite(json!({}))).unwrap();
    let joined = begun.elapsed();
    assert!(joined < JOIN_WITHIN, "{attack:?}: {joined:?}");
    fleet.push(newcomer);

    fleet[1].kill();
    let begun = Instant::now();
    fleet[1].restart();
    let alive = || fleet[0].state_of("pve-2");
    until("the member is back", BACK_WITHIN, alive, |state| state == "alive");
    fleet.all_see_all();
    println!("{attack:?}: joined in {joined:?}, back in {:?}", begun.elapsed());

    let more = rss_bytes(fleet[0].pid()) - before;
    assert!(more < MORE_BYTES, "{attack:?}: the agent grew by {:.1} MB", more / 1e6);
    drop(strangers);
    let log = fleet[0].log();
    let of_them = log.lines().skip(lines).filter(|line| !line.contains("pve-"));
    assert!(of_them.clone().count() <= LINES_MAX, "{attack:?}: {:#?}", of_them.collect::<Vec<_>>());
}

#[test]
fn silent_strangers_keep_nobody_out() {
    hold_out(Attack::Silence, 1);
}

#[test]
fn strangers_that_fill_their_windows_take_little_memory() {
    hold_out(Attack::Windows, 1);
}

#[test]
fn strangers_that_begin_handshakes_keep_nobody_out() {
    hold_out(Attack::Handshakes, 1);
}

#[test]
fn strangers_with_made_up_invitations_keep_nobody_out_and_leave_few_lines() {
    hold_out(Attack::Requests, 1);
}

/// Anti-amplification limit: the agent sends a spoofed address at most three times the bytes
/// received from it (RFC 9000, section 8.1).
#[test]
fn an_unproven_address_is_sent_little() {
    let agent = Agent::start("pve-1");
    agent.create("north");
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, agent.port().unwrap()));
    // The test proxies the first packet, so the agent's responses never reach the attacker.
    let near = UdpSocket::bind((STRANGERS_AT, 0)).unwrap();
    let far = UdpSocket::bind((STRANGERS_AT, 0)).unwrap();
    let strangers = UnderWay::begin_at(Attack::Handshakes, 1, &agent, near.local_addr().unwrap());
    let mut packet = [0; 65536];
    let (sent, _) = near.recv_from(&mut packet).unwrap();
    drop(strangers);
    far.send_to(&packet[..sent], to).unwrap();

    far.set_read_timeout(Some(HANDSHAKE_OVER)).unwrap();
    let mut answered = Vec::new();
    while let Ok((bytes, _)) = far.recv_from(&mut packet) {
        answered.push(bytes);
    }
    let all: usize = answered.iter().sum();
    println!("{sent} bytes had {all} sent, in {} packets", answered.len());
    // quinn checks the bound before each packet, so the last one may go beyond it.
    let most = 3 * sent + PACKET_BYTES;
    assert!(!answered.is_empty() && all <= most, "{sent} bytes had {answered:?} sent");
}

/// Asserts that memory stays bounded with hundreds of HTTP/2 connections, each with the maximum
/// number of stalled requests. Without limits they take 1.6 GB.
fn read_and_write_nothing(ill: Ill) {
    let agent = Agent::start("pve-1");
    let before = rss_bytes(agent.pid());
    let sent = requests(ill, 32);
    let open: Vec<_> = (0..256)
        .map(|number: u16| {
            let from = Ipv4Addr::new(127, 0, 1, (number % 16) as u8 + 1);
            let mut stream = secure_with(&agent, from, b"h2").unwrap();
            stream.write_all(&sent).unwrap();
            stream
        })
        .collect();
    let other = secure(&agent, Ipv4Addr::new(127, 0, 2, 1)).unwrap();
    begin(other, "/sign-in", "Connection: close", "Sign in").unwrap();
    let more = rss_bytes(agent.pid()) - before;
    println!("{ill:?}: it grew by {:.0} MB", more / 1e6);
    assert!(more < HTTP_MORE_BYTES, "{ill:?}: it grew by {:.0} MB", more / 1e6);
    drop(open);
}

#[test]
fn requests_over_http_2_that_never_end_take_little_memory_and_hold_up_nobody_else() {
    read_and_write_nothing(Ill::Endless);
}

#[test]
fn answers_over_http_2_that_nobody_takes_take_little_memory_and_hold_up_nobody_else() {
    read_and_write_nothing(Ill::Unread);
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::strangers::MANY_SOURCES;

    use super::*;

    /// Attackers with one connection per address must not be able to occupy every slot for joiners.
    #[test]
    fn silent_strangers_of_many_addresses_keep_nobody_out() {
        hold_out(Attack::Silence, MANY_SOURCES);
    }

    #[test]
    fn strangers_of_many_addresses_that_fill_their_windows_take_little_memory() {
        hold_out(Attack::Windows, MANY_SOURCES);
    }

    #[test]
    fn strangers_of_many_addresses_that_begin_handshakes_keep_nobody_out() {
        hold_out(Attack::Handshakes, MANY_SOURCES);
    }

    #[test]
    fn strangers_of_many_addresses_with_made_up_invitations_keep_nobody_out() {
        hold_out(Attack::Requests, MANY_SOURCES);
    }
}
