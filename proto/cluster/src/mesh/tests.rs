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

/// How long the losing connection stays open.
const RETIREMENT: Duration = Duration::from_secs(1);

/// Interval at which each node has data for the other.
const NEED_EVERY: Duration = Duration::from_millis(250);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn at(port: u16) -> SocketAddr {
    ([192, 0, 2, 1], port).into()
}

fn known(addresses: &[Address]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(Address::ip).collect()
}

/// A connection, with the boot IDs of both ends.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Link {
    name: u64,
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

struct World {
    rng: StdRng,
    now: Duration,
    events: BTreeMap<(Duration, u64), (usize, Event)>,
    count: u64,
    ends: [End; 2],
    /// Maximum packet delay.
    delay_max: Duration,
    /// End of the partition. Dials fail until then.
    cut_until: Duration,
    closed: BTreeSet<u64>,
    failed_dials: u32,
    /// Number of times that a connection was closed while still active at the other end.
    losses: u32,
}

impl World {
    fn new(seed: u64, cut_until: Duration) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let delay_max = ms(rng.random_range(1..400));
        let (events, ends, closed) = Default::default();
        let (now, count, failed_dials, losses) = Default::default();
        let mut world = Self {
            rng,
            now,
            events,
            count,
            ends,
            delay_max,
            cut_until,
            closed,
            failed_dials,
            losses,
        };
        for node in [0, 1] {
            let soon = world.delay();
            world.plan(soon, node, Event::Need);
        }
        world
    }

    fn delay(&mut self) -> Duration {
        self.delay_max.mul_f64(self.rng.random())
    }

    fn plan(&mut self, after: Duration, node: usize, event: Event) {
        self.count += 1;
        self.events.insert((self.now + after, self.count), (node, event));
    }

    fn run_until(&mut self, end: Duration) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((now, _), (node, event)) = next.remove_entry();
            self.now = now;
            self.happen(node, event);
        }
        self.now = end;
    }

    fn happen(&mut self, node: usize, event: Event) {
        let (peer, now) = (IDS[1 - node], self.now);
        let end = &mut self.ends[node];
        match event {
            Event::Need => {
                let is_idle = end.link.is_none() && end.dial.is_none();
                if is_idle && end.routes.begin_dial(peer, false, now).is_ok() {
                    self.ends[node].dial = Some(self.dial(node, None));
                }
                self.plan(NEED_EVERY, node, Event::Need);
            }
            Event::Move => {
                if let Some((link, _)) = end.link {
                    self.dial(node, Some(link.name));
                }
            }
            Event::Restart => *end = End { boot: end.boot + 1, ..End::default() },
            Event::Handshaken(link) => {
                if link.supersedes.is_some() || end.dial == Some(link.name) {
                    let (there, back) = (self.delay(), self.delay());
                    self.plan(there, 1 - node, Event::Greeted(link));
                    self.plan(there + back, node, Event::Greeted(link));
                }
            }
            Event::TimedOut(name) => {
                if end.dial.take_if(|dial| *dial == name).is_some() {
                    end.routes.dial_failed(peer, Failure::Unreached, now, self.rng.random());
                    self.failed_dials += 1;
                }
            }
            Event::Greeted(link) => self.install(node, link),
            Event::Closed(name) => {
                self.closed.insert(name);
                self.losses += u32::from(end.link.take_if(|(it, _)| it.name == name).is_some());
            }
        }
    }

    fn dial(&mut self, dialler: usize, supersedes: Option<u64>) -> u64 {
        let (name, boots) = (self.count, [0, 1].map(|node| self.ends[node].boot));
        self.plan(DIAL_TIMEOUT, dialler, Event::TimedOut(name));
        if self.now >= self.cut_until {
            let link = Link { name, dialler, boots, is_direct: self.rng.random(), supersedes };
            let handshake = self.delay() + self.delay();
            self.plan(handshake, dialler, Event::Handshaken(link));
        }
        name
    }

    fn install(&mut self, node: usize, link: Link) {
        let (peer, now, end) = (IDS[1 - node], self.now, &mut self.ends[node]);
        if link.boots[node] != end.boot || self.closed.contains(&link.name) {
            return;
        }
        let standing = |Link { name, dialler, boots, is_direct, supersedes }| Standing {
            boot: boots[1 - node],
            dialler: IDS[dialler],
            is_direct,
            name,
            supersedes,
        };
        let present = end.link.map(|(old, since)| Present {
            standing: standing(old),
            age: now - since,
            is_doubted: false,
        });
        end.dial = None;
        let precedence = end.routes.install(peer, standing(link), present);
        let loser = match precedence.is_none_or(Precedence::new_counts) {
            true => end.link.replace((link, now)).map(|(old, _)| old),
            false => Some(link),
        };
        if let Some(loser) = loser {
            self.plan(RETIREMENT, 1 - node, Event::Closed(loser.name));
        }
    }

    /// Whether both ends hold the same connection.
    fn agrees(&self) -> bool {
        matches!([self.ends[0].link, self.ends[1].link], [Some((a, _)), Some((b, _))] if a == b)
    }
}

#[test]
fn two_nodes_that_dial_at_once_and_move_at_once_keep_the_same_connection() {
    for seed in 0..2_000 {
        let mut world = World::new(seed, Duration::ZERO);
        for round in 1..=5 {
            world.run_until(ms(round * 10_000));
            assert!(world.agrees() && world.losses == 0, "seed {seed}, round {round}");
            for node in [0, 1] {
                let soon = world.delay();
                world.plan(soon, node, Event::Move);
            }
        }
    }
}

#[test]
fn after_restarts_and_moves_at_any_time_both_ends_come_to_one_connection() {
    for seed in 0..2_000 {
        let mut world = World::new(seed, Duration::ZERO);
        for _ in 0..12 {
            let event = if world.rng.random() { Event::Restart } else { Event::Move };
            let (when, node) = (world.rng.random_range(0..8_000), world.rng.random_range(0..2));
            world.plan(ms(when), node, event);
        }
        world.run_until(ms(20_000));
        assert!(world.agrees(), "seed {seed}");
    }
}

#[test]
fn a_node_that_is_cut_off_is_dialled_seldom_and_found_soon_after_the_cut_ends() {
    for seed in 0..200 {
        let cut = ms(600_000 + seed * 53);
        let mut world = World::new(seed, cut);
        world.run_until(cut);
        // Each node waits for its dial to time out, then for at least half the maximum backoff.
        let most = 2 * (6 + cut.div_duration_f64(DIAL_TIMEOUT + BACKOFF_MAX / 2) as u32);
        assert!(world.failed_dials <= most, "seed {seed}: {} dials", world.failed_dials);
        world.run_until(cut + DIAL_TIMEOUT + BACKOFF_MAX + ms(2_000));
        assert!(world.agrees(), "seed {seed}");
    }
}

#[test]
fn news_of_a_node_ends_its_rest() {
    let (mut routes, node, now) = (Routes::default(), IDS[0], ms(1));
    routes.begin_dial(node, false, now).unwrap();
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    assert_eq!(routes.begin_dial(node, false, now), Err(Held::Resting(BACKOFF_MIN)));
    assert_eq!(routes.begin_dial(node, true, now), Ok(()));
    assert!(!routes.has_failed(node));
}

#[test]
fn a_dial_that_was_only_to_carry_does_not_hold_back_the_nodes_own() {
    let (mut routes, node, now) = (Routes::default(), IDS[0], ms(1));
    routes.begin_dial(node, false, now).unwrap();
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    routes.failed_to_carry(node);
    assert!(routes.rests(node, now));
    assert_eq!(routes.begin_dial(node, false, now), Ok(()));
    routes.dial_failed(node, Failure::Unreached, now, 1.0);
    assert!(routes.begin_dial(node, false, now).is_err());
}

#[test]
fn a_connection_wants_to_leave_a_silent_path_a_detour_and_a_worse_address() {
    let (mut routes, node) = (Routes::default(), IDS[0]);
    let roster = || Places::from(vec![Address::Ip(at(1)), Address::Ip(at(2))]);
    let on = |path| Condition { path, dialled: true, is_doubted: false, is_stalled: false };
    let (best, worse) = (on(Path::Direct(at(1))), on(Path::Direct(at(2))));
    let detour = on(Path::Through(IDS[1]));
    routes.hear(node, &[], roster(), worse, known);
    let want = |condition| routes.want(node, condition, roster(), known);
    assert_eq!(want(best), Want::Nothing);
    assert_eq!(want(Condition { is_stalled: true, ..best }), Want::Wider);
    let rescue = Want::Rescue { not_through: Some(IDS[1]) };
    assert_eq!(want(Condition { is_doubted: true, ..detour }), rescue);
    let wait_max = BETTERMENT_WAIT_MAX;
    assert_eq!(want(detour), Want::Better { addresses: roster().told, wait_max });
    // The node was never reached at its best address, so that address is tried rarely.
    assert!(matches!(want(worse), Want::Better { wait_max: seldom, .. } if seldom > wait_max));
}

#[test]
fn a_failed_dial_is_repeated_once_if_its_node_came_back_meanwhile() {
    let (mut routes, now) = (Routes::default(), Duration::ZERO);
    let fail = |routes: &mut Routes| {
        routes.dial_failed(IDS[0], Failure::Unreached, now, 0.5);
        routes.dials_again(IDS[0], now)
    };
    routes.begin_dial(IDS[0], false, now).unwrap();
    routes.forgive(IDS[0]);
    assert!(fail(&mut routes));
    routes.forgive(IDS[0]);
    assert!(!fail(&mut routes), "the second dial counts, whatever is said meanwhile");

    routes.forgive(IDS[0]);
    routes.begin_dial(IDS[0], false, now).unwrap();
    assert!(!fail(&mut routes), "it was back before the dial began");
}
