//! Sends real packets through random rule sets, and compares what arrives with `Policy::test`.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use peerage_firewall::{Action, Direction, Endpoint, Rule, Switches, parse_services};
use peerage_tests::wait::{LATER, until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use socket2::{Domain, Socket, Type};

use super::{Segment, addresses, shell, uuid};

const GUESTS: usize = 3;

/// These ports exist only in the test's namespaces.
const PORTS: [u16; 3] = [5000, 5001, 40_000];

const SERVICES: &[&str] = &[
    "any",
    "tcp",
    "udp",
    "tcp/5000",
    "udp/5000",
    "tcp/5000-5001",
    "udp/5001-40000",
    "tcp/40000,udp/5000",
    "tcp/5000,tcp/5000-5001",
    "app",
    "missing",
    "missing,udp/5001",
    "ping",
];
const PEERS: &[&str] = &[
    "10.9.0.1",
    "10.9.0.2/31",
    "10.9.0.0/24",
    "fd09::3",
    "fd09::4/127",
    "::/0",
    "set:office",
    "set:empty",
    "set:missing",
    "guest-1",
    "guest-2",
    "guest-gone",
    "tag:web",
    "tag:db",
    "pool:a",
    "pool:b",
    "pool-tag:web",
];

fn random_rules(rng: &mut StdRng, groups: &[&str], selectors: &[Option<&str>]) -> Vec<Rule> {
    let rules = (0..rng.random_range(0..6)).map(|_| {
        let action = *[Action::Allow, Action::Allow, Action::Drop].choose(rng).unwrap();
        let direction = *[Direction::In, Direction::In, Direction::Out].choose(rng).unwrap();
        let mut rule = Rule::new(action, direction);
        rule.services = parse_services(SERVICES.choose(rng).unwrap()).unwrap();
        rule.peers = (0..rng.random_range(0..3))
            .map(|_| PEERS.choose(rng).unwrap().parse().unwrap())
            .collect();
        if let Some(group) = groups.choose(rng).filter(|_| rng.random_ratio(1, 6)) {
            rule = Rule::include(group.parse().ok());
        }
        rule.net = *[None, None, None, Some(0), Some(1)]
            .choose(rng)
            .filter(|_| !groups.is_empty())
            .unwrap_or(&None);
        rule.guests = selectors.choose(rng).copied().flatten().map(|text| text.parse().unwrap());
        rule
    });
    rules.collect()
}

fn shuffle(segment: &mut Segment, rng: &mut StdRng) {
    let groups = ["web", "web", "web", "missing"];
    let settings = &mut segment.policy.settings;
    let name = |text: &str| text.parse().unwrap();
    settings.groups.insert(name("web"), random_rules(rng, &[], &[]).into());
    settings.services.insert(
        name("app"),
        ["tcp/5001", "udp/40000"].map(|text| text.parse().unwrap()).to_vec().into(),
    );
    let office = ["10.9.0.4/30", "10.9.0.5/32", "10.9.0.2/32", "fd09::2/127", "fd09::5/128"];
    settings.sets.insert(
        name("office"),
        Vec::from_iter(office.sample(rng, 3).map(|text| text.parse().unwrap())).into(),
    );
    settings.sets.insert(name("empty"), Vec::new().into());
    settings.rules =
        random_rules(rng, &groups, &[None, Some("tag:web"), Some("pool:a"), Some("pool:b")]).into();
    settings.rules.entries.truncate(2);

    for place in 1..=GUESTS {
        segment.policy.settings.guests.insert(uuid(place), random_rules(rng, &groups, &[]).into());
        *segment.switches(place) = Switches {
            enabled: rng.random_ratio(2, 3),
            anti_spoofing: rng.random(),
            router: rng.random_ratio(1, 5),
        };
        let member = segment.policy.guests.get_mut(&uuid(place)).unwrap();
        member.tags =
            ["web", "db"].into_iter().filter(|_| rng.random()).map(str::to_owned).collect();
        member.pool = [None, Some("a"), Some("b")].choose(rng).unwrap().map(str::to_owned);
        member.possible_pools = BTreeSet::from_iter(member.pool.clone());
    }
}

/// One attempt to open a connection, or to get a datagram answered.
struct Probe {
    socket: Socket,
    is_tcp: bool,
    is_allowed: bool,
    description: String,
}

impl Probe {
    fn has_passed(&self) -> bool {
        if self.is_tcp {
            self.socket.peer_addr().is_ok()
        } else {
            self.socket.peek_sender().is_ok()
        }
    }
}

/// Starts a probe from one place to each port of all others. Each has a source port of its own, so that
/// it is a new connection.
fn start_probes(segment: &Segment, from: usize, source_port: &mut u16) -> Vec<Probe> {
    let endpoint = |place: usize, family: usize| {
        let guest = place.checked_sub(1).and_then(|index| segment.host.guests.get(index));
        Endpoint {
            guest: guest.map(|guest| guest.uuid.clone()),
            switches: guest.map(|guest| guest.switches).unwrap_or_default(),
            address: Some(addresses(place)[family]),
        }
    };
    let mut probes = Vec::new();
    for to in (0..segment.places.len()).filter(|to| *to != from) {
        for (family, port) in (0..2).flat_map(|family| PORTS.map(|port| (family, port))) {
            for (protocol, kind) in [("tcp", Type::STREAM), ("udp", Type::DGRAM)] {
                let destination = SocketAddr::new(addresses(to)[family], port);
                let socket = Socket::new(Domain::for_address(destination), kind, None).unwrap();
                socket.set_nonblocking(true).unwrap();
                *source_port += 1;
                socket
                    .bind(&SocketAddr::new(addresses(from)[family], *source_port).into())
                    .unwrap();
                // A connection is in progress, and the host's own drop can fail a send.
                let _ = socket.connect(&destination.into()).and_then(|()| socket.send(b"?"));

                let ports = format!("{protocol}/{port}").parse().unwrap();
                let decisions =
                    segment.policy.test(&endpoint(from, family), &endpoint(to, family), ports);
                probes.push(Probe {
                    socket,
                    is_tcp: kind == Type::STREAM,
                    is_allowed: decisions.iter().all(|decision| decision.allows()),
                    description: format!(
                        "{protocol} from place {from} to {destination}: {decisions:?}"
                    ),
                });
            }
        }
    }
    probes
}

fn run(seed: u64, rounds: usize) {
    let Some(mut segment) = Segment::new(GUESTS) else { return };
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut listeners = Vec::new();
    let mut echoes = Vec::new();
    for (place, namespace) in segment.places.iter().enumerate() {
        for address in
            addresses(place).into_iter().flat_map(|ip| PORTS.map(|port| SocketAddr::new(ip, port)))
        {
            let (listener, echo) = namespace.run_inside(|| {
                (TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap())
            });
            listener.set_nonblocking(true).and_then(|()| echo.set_nonblocking(true)).unwrap();
            listeners.push(listener);
            echoes.push(echo);
        }
    }

    let mut source_port = 6000;
    let mut outcomes = [0; 2];
    for round in 0..rounds {
        shuffle(&mut segment, &mut rng);
        segment.load();
        let mut probes = Vec::new();
        for (from, namespace) in segment.places.iter().enumerate() {
            // Neighbour discovery must get through each ruleset too.
            shell(namespace, "ip neighbour flush all");
            probes.extend(namespace.run_inside(|| start_probes(&segment, from, &mut source_port)));
        }

        let mut askers = BTreeSet::new();
        let find_missing = || {
            for echo in &echoes {
                while let Ok((_, sender)) = echo.recv_from(&mut [0]) {
                    askers.insert(sender.port());
                    echo.send_to(b"!", sender).unwrap();
                }
            }
            let missing = probes.iter().find(|probe| probe.is_allowed && !probe.has_passed());
            missing.map(|probe| probe.description.clone())
        };
        until(
            &format!("all that round {round} allows passes"),
            LATER,
            find_missing,
            Option::is_none,
        );
        for probe in &probes {
            let port = probe.socket.local_addr().unwrap().as_socket().unwrap().port();
            let has_arrived = probe.has_passed() || askers.contains(&port);
            assert_eq!(has_arrived, probe.is_allowed, "round {round}, {}", probe.description);
            outcomes[usize::from(has_arrived)] += 1;
        }
        for listener in &listeners {
            while listener.accept().is_ok() {}
        }
    }
    assert!(outcomes.iter().all(|count| *count > rounds * 20), "dropped and passed: {outcomes:?}");
}

#[test]
fn packets_pass_exactly_where_the_test_says_so() {
    run(1, 25);
}

mod long {
    #[test]
    fn packets_pass_exactly_where_the_test_says_so() {
        for _ in 0..5 {
            super::run(rand::random(), 100);
        }
    }
}
