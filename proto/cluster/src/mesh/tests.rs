//! Simulates two nodes that keep a connection to each other over a network with delays and
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use peerage_types::address::Address;
use peerage_types::id::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const IDS: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

/// Delay before a connection that lost the tie-break is closed.
const RETIREMENT: Duration = Duration::from_secs(1);

/// Interval at which each node has data for the other.
const SEND_INTERVAL: Duration = Duration::from_millis(250);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn socket_addr(port: u16) -> SocketAddr {
    ([192, 0, 2, 1], port).into()
}

fn ip_addresses(addresses: &[Address]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(Address::ip).collect()
}

/// A simulated connection. `boots` holds the restart counter of each end.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Link {
    id: u64,
    dialler: usize,
    boots: [u64; 2],
    is_direct: bool,
    supersedes: Option<u64>,
}

#[derive(Default)]
struct End {
    routes: Routes,
    boot: u64,
    /// The active connection, and when it was installed.
    link: Option<(Link, Duration)>,
    /// The ID of the connection being dialled.
    dial: Option<u64>,
}

enum Event {
    /// The node has something to send.
    Need,
    /// The node migrates its connection to another path.
    Move,
    Restart,
    Handshaken(Link),
    TimedOut(u64),
    Greeted(Link),
    Closed(u64),
}

struct DialSimulation {
    rng: StdRng,
    now: Duration,
    events: BTreeMap<(Duration, u64), (usize, Event)>,
    count: u64,
    ends: [End; 2],
    /// Maximum packet delay.
    delay_max: Duration,
    /// End of the partition. Dials fail until then.
    partition_end: Duration,
    closed: BTreeSet<u64>,
    failed_dials: u32,
    /// Number of times that a connection was closed while still active at the other end.
    losses: u32,
}

impl DialSimulation {
    fn new(seed: u64, cut_until: Duration) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let delay_max = ms(rng.random_range(1..400));
        let (events, ends, closed) = Default::default();
        let (now, count, failed_dials, losses) = Default::default();
        let mut sim = Self {
            rng,
            now,
            events,
            count,
            ends,
            delay_max,
            partition_end: cut_until,
            closed,
            failed_dials,
            losses,
        };
        for node in [0, 1] {
            let soon = sim.random_delay();
            sim.schedule(soon, node, Event::Need);
        }
        sim
    }

    fn random_delay(&mut self) -> Duration {
        self.delay_max.mul_f64(self.rng.random())
    }

    fn schedule(&mut self, after: Duration, node: usize, event: Event) {
        self.count += 1;
        self.events.insert((self.now + after, self.count), (node, event));
    }

    fn run_until(&mut self, end: Duration) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((now, _), (node, event)) = next.remove_entry();
            self.now = now;
            self.handle_event(node, event);
        }
        self.now = end;
    }

    fn handle_event(&mut self, node: usize, event: Event) {
        let peer = IDS[1 - node];
        let now = self.now;
        let end = &mut self.ends[node];
        match event {
            Event::Need => {
                let is_idle = end.link.is_none() && end.dial.is_none();
                if is_idle && end.routes.begin_dial(peer, false, now).is_ok() {
                    self.ends[node].dial = Some(self.start_dial(node, None));
                }
                self.schedule(SEND_INTERVAL, node, Event::Need);
            }
            Event::Move => {
                if let Some((link, _)) = end.link {
                    self.start_dial(node, Some(link.id));
                }
            }
            Event::Restart => *end = End { boot: end.boot + 1, ..End::default() },
            Event::Handshaken(link) => {
                if link.supersedes.is_some() || end.dial == Some(link.id) {
                    let there = self.random_delay();
                    let back = self.random_delay();
                    self.schedule(there, 1 - node, Event::Greeted(link));
                    self.schedule(there + back, node, Event::Greeted(link));
                }
            }
            Event::TimedOut(name) => {
                if end.dial.take_if(|dial| *dial == name).is_some() {
                    end.routes.dial_failed(peer, Failure::Unreached, now, self.rng.random());
                    self.failed_dials += 1;
                }
            }
            Event::Greeted(link) => self.install_connection(node, link),
            Event::Closed(name) => {
                self.closed.insert(name);
                self.losses += u32::from(end.link.take_if(|(link, _)| link.id == name).is_some());
            }
        }
    }

    fn start_dial(&mut self, dialler: usize, supersedes: Option<u64>) -> u64 {
        let name = self.count;
        let boots = [0, 1].map(|node| self.ends[node].boot);
        self.schedule(DIAL_TIMEOUT, dialler, Event::TimedOut(name));
        if self.now >= self.partition_end {
            let link = Link { id: name, dialler, boots, is_direct: self.rng.random(), supersedes };
            let handshake = self.random_delay() + self.random_delay();
            self.schedule(handshake, dialler, Event::Handshaken(link));
        }
        name
    }

    fn install_connection(&mut self, node: usize, link: Link) {
        let peer = IDS[1 - node];
        let now = self.now;
        let end = &mut self.ends[node];
        if link.boots[node] != end.boot || self.closed.contains(&link.id) {
            return;
        }
        let standing = |Link { id: name, dialler, boots, is_direct, supersedes }| ConnectionRank {
            boot: boots[1 - node],
            dialler: IDS[dialler],
            is_direct,
            name,
            supersedes,
        };
        let present = end.link.map(|(old, since)| ExistingConnection {
            standing: standing(old),
            age: now - since,
            is_doubted: false,
        });
        end.dial = None;
        let precedence = end.routes.install(peer, standing(link), present);
        let loser = match precedence.is_none_or(Precedence::new_wins) {
            true => end.link.replace((link, now)).map(|(old, _)| old),
            false => Some(link),
        };
        if let Some(loser) = loser {
            self.schedule(RETIREMENT, 1 - node, Event::Closed(loser.id));
        }
    }

    /// Whether both ends hold the same connection.
    fn ends_share_connection(&self) -> bool {
        matches!([self.ends[0].link, self.ends[1].link], [Some((a, _)), Some((b, _))] if a == b)
    }
}

#[test]
fn simultaneous_dials_and_migrations_converge() {
    for seed in 0..2_000 {
        let mut sim = DialSimulation::new(seed, Duration::ZERO);
        for round in 1..=5 {
            sim.run_until(ms(round * 10_000));
            assert!(sim.ends_share_connection() && sim.losses == 0, "seed {seed}, round {round}");
            for node in [0, 1] {
                let soon = sim.random_delay();
                sim.schedule(soon, node, Event::Move);
            }
        }
    }
}

#[test]
fn random_restarts_and_migrations_converge() {
    for seed in 0..2_000 {
        let mut sim = DialSimulation::new(seed, Duration::ZERO);
        for _ in 0..12 {
            let event = if sim.rng.random() { Event::Restart } else { Event::Move };
            let when = sim.rng.random_range(0..8_000);
            let node = sim.rng.random_range(0..2);
            sim.schedule(ms(when), node, event);
        }
        sim.run_until(ms(20_000));
        assert!(sim.ends_share_connection(), "seed {seed}");
    }
}

#[test]
fn dials_back_off_in_partition_and_recover_quickly() {
    for seed in 0..200 {
        let cut = ms(600_000 + seed * 53);
        let mut sim = DialSimulation::new(seed, cut);
        sim.run_until(cut);
        // Each node waits for its dial to time out, then for at least half the maximum backoff.
        let most = 2 * (6 + cut.div_duration_f64(DIAL_TIMEOUT + BACKOFF_MAX / 2) as u32);
        assert!(sim.failed_dials <= most, "seed {seed}: {} dials", sim.failed_dials);
        sim.run_until(cut + DIAL_TIMEOUT + BACKOFF_MAX + ms(2_000));
        assert!(sim.ends_share_connection(), "seed {seed}");
    }
}

#[test]
fn gossip_about_a_node_resets_its_backoff() {
    let mut routes = Routes::default();
    let node = IDS[0];
    let now = ms(1);
    routes.begin_dial(node, false, now).unwrap();
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    assert_eq!(routes.begin_dial(node, false, now), Err(DialDelay::Resting(BACKOFF_MIN)));
    assert_eq!(routes.begin_dial(node, true, now), Ok(()));
    assert!(!routes.has_failed(node));
}

#[test]
fn failed_relay_dial_does_not_delay_own_dial() {
    let mut routes = Routes::default();
    let node = IDS[0];
    let now = ms(1);
    routes.begin_dial(node, false, now).unwrap();
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    routes.record_relay_dial_failure(node);
    assert!(routes.is_backing_off(node, now));
    assert_eq!(routes.begin_dial(node, false, now), Ok(()));
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    assert!(routes.begin_dial(node, false, now).is_err());
}

#[test]
fn path_action_leaves_silent_relayed_or_worse_paths() {
    let mut routes = Routes::default();
    let node = IDS[0];
    let roster =
        || RosterAddrs::from(vec![Address::Ip(socket_addr(1)), Address::Ip(socket_addr(2))]);
    let on = |path| Condition { path, dialled: true, is_doubted: false, is_stalled: false };
    let best = on(Path::Direct(socket_addr(1)));
    let worse = on(Path::Direct(socket_addr(2)));
    let relayed = on(Path::Through(IDS[1]));
    routes.record_hello(node, &[], roster(), worse, ip_addresses);
    let want = |condition| routes.path_action(node, condition, roster(), ip_addresses);
    assert_eq!(want(best), PathAction::Nothing);
    assert_eq!(want(Condition { is_stalled: true, ..best }), PathAction::Wider);
    let rescue = PathAction::Rescue { not_through: Some(IDS[1]) };
    assert_eq!(want(Condition { is_doubted: true, ..relayed }), rescue);
    let wait_max = UPGRADE_DELAY_MAX;
    assert_eq!(want(relayed), PathAction::Better { addresses: roster().advertised, wait_max });
    // The node was never reached at its best address, so that address is tried rarely.
    assert!(
        matches!(want(worse), PathAction::Better { wait_max: seldom, .. } if seldom > wait_max)
    );
}

#[test]
fn failed_dial_is_retried_once_if_node_came_back() {
    let mut routes = Routes::default();
    let now = Duration::ZERO;
    let fail = |routes: &mut Routes| {
        routes.dial_failed(IDS[0], Failure::Unreached, now, 0.5);
        routes.retry_dial_if_node_returned(IDS[0], now)
    };
    routes.begin_dial(IDS[0], false, now).unwrap();
    routes.reset_backoff(IDS[0]);
    assert!(fail(&mut routes));
    routes.reset_backoff(IDS[0]);
    assert!(!fail(&mut routes), "the second dial counts, whatever is said meanwhile");

    routes.reset_backoff(IDS[0]);
    routes.begin_dial(IDS[0], false, now).unwrap();
    assert!(!fail(&mut routes), "it was back before the dial began");
}
