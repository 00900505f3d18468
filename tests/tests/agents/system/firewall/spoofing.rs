//! A guest that tries to pass for another, and connections that outlast a change.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};

use peerage_firewall::nft::{counters_query, parse_counters};
use peerage_firewall::{Action, Direction, DropReason, GuestCounters, Rule, parse_services};
use peerage_tests::wait::{LATER, until};
use socket2::{Domain, Protocol, Socket, Type};

use super::{Segment, addresses, shell, uuid};

const ATTACKER: usize = 1;
const VICTIM: usize = 2;
const STRANGER: usize = 3;

impl Segment {
    fn pings(&self, from: usize, arguments: &str) -> bool {
        self.places[from].run_shell(&format!("ping -c 1 -W 1 {arguments}")).is_ok()
    }

    #[track_caller]
    fn wait_for_ping(&self, from: usize, arguments: &str) {
        until(arguments, LATER, || self.pings(from, arguments), |passes| *passes);
    }

    fn counters(&self, place: usize) -> GuestCounters {
        let guest = &self.host.guests[place - 1];
        let commands = counters_query(&guest.uuid, guest.switches.enabled);
        let outputs = commands
            .iter()
            .map(|command| shell(&self.places[0], &format!("nft --json --numeric {command}")));
        parse_counters(&String::from_iter(outputs), guest)
    }

    /// Returns whether the stranger gets anything that matches `filter` while the attacker runs `attack`.
    fn gets_through(&self, filter: &str, attack: impl FnOnce() + Send) -> bool {
        let witness = &self.places[STRANGER];
        let chain = format!(
            "chain in {{ type filter hook ingress device eth0 priority 0; {filter} counter; }}"
        );
        witness.run_nft(&format!("flush ruleset\ntable netdev witness {{ {chain}\n}}\n")).unwrap();
        self.places[ATTACKER].run_inside(attack);
        // This follows the attack's frames on the same path.
        self.wait_for_ping(ATTACKER, "-I 10.9.0.2 10.9.0.4");
        !shell(witness, "nft list ruleset").contains("packets 0 ")
    }
}

/// Sends a message of ICMPv6 with the hop limit of neighbour discovery.
fn send_icmpv6(message: &[u8]) {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6)).unwrap();
    socket.set_unicast_hops_v6(255).unwrap();
    socket.send_to(message, &std::net::SocketAddr::new(addresses(STRANGER)[1], 0).into()).unwrap();
}

#[test]
fn guest_cannot_pass_for_another_or_for_a_router_unless_it_is_one() {
    let Some(mut segment) = Segment::new(2) else { return };
    segment.switches(ATTACKER).anti_spoofing = true;
    let attacker = segment.places[ATTACKER].clone();
    shell(
        &attacker,
        "ip link add name fake link eth0 up address 02:00:00:00:00:02 type macvlan; ip address add 10.9.1.2/32 dev fake",
    );
    // Without an answer to ARP, the stolen addresses disturb only those attacks that use them.
    shell(
        &attacker,
        "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind; echo 1 >/proc/sys/net/ipv6/ip_nonlocal_bind",
    );

    for is_router in [false, true] {
        segment.switches(ATTACKER).router = is_router;
        segment.load();
        segment.wait_for_ping(ATTACKER, "fd09::4");
        for stolen in [addresses(VICTIM), addresses(0)].concat() {
            let family = usize::from(stolen.is_ipv6());
            let send = || {
                let socket = Socket::new(
                    if stolen.is_ipv4() { Domain::IPV4 } else { Domain::IPV6 },
                    Type::DGRAM,
                    None,
                )
                .unwrap();
                socket.set_ip_transparent_v4(true).unwrap();
                socket.bind(&std::net::SocketAddr::new(stolen, 0).into()).unwrap();
                UdpSocket::from(socket).send_to(b"?", (addresses(STRANGER)[family], 9)).unwrap();
            };
            segment.wait_for_ping(ATTACKER, "10.9.0.4");
            assert_eq!(segment.gets_through("udp dport 9", send), is_router, "{stolen}");
        }

        let claim_gateway = || {
            shell(
                &attacker,
                "ip neighbour flush to 10.9.0.77; ip address add 10.9.0.1/32 dev eth0; ping -c 1 -W 0.1 -I 10.9.0.1 10.9.0.77; ip address delete 10.9.0.1/32 dev eth0",
            );
        };
        let sends_arp = segment
            .gets_through("ether saddr 02:00:00:00:00:01 arp saddr ip 10.9.0.1", claim_gateway);
        assert_eq!(sends_arp, is_router);
        let use_other_mac = || {
            drop(shell(
                &attacker,
                "ip neighbour flush dev fake; ping -c 1 -W 0.1 -I fake 10.9.0.77; true",
            ))
        };
        assert_eq!(segment.gets_through("arp saddr ip 10.9.1.2", use_other_mac), is_router);
        let serve_dhcp = || {
            UdpSocket::bind("0.0.0.0:67").unwrap().send_to(b"?", "10.9.0.4:68").unwrap();
        };
        assert_eq!(segment.gets_through("udp dport 68", serve_dhcp), is_router);

        let advertise_router = || send_icmpv6(&[134, 0, 0, 0, 64, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(
            segment.gets_through("icmpv6 type nd-router-advert", advertise_router),
            is_router
        );
        let victim = "fd09::3".parse::<std::net::Ipv6Addr>().unwrap().octets();
        let advertise_victim =
            || send_icmpv6(&[&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &victim].concat());
        let filter = "ip6 saddr fd09::2 icmpv6 type nd-neighbor-advert @th,184,8 3";
        assert_eq!(segment.gets_through(filter, advertise_victim), is_router);

        if !is_router {
            let drops = segment.counters(ATTACKER).drops;
            let sources = Vec::from_iter(drops.iter().map(|drop| drop.source.as_str()));
            assert!(
                ["10.9.0.3", "fd09::1", "02:00:00:00:00:02"]
                    .iter()
                    .all(|source| sources.contains(source)),
                "{drops:?}"
            );
            assert!(
                drops.iter().all(|drop| drop.reason == DropReason::Spoofed && drop.age_s < 300)
            );

            // An address that nobody else has works at once.
            attacker.run_ip("address add 10.9.0.50/24 dev eth0\naddress add fd09::50/64 dev eth0 nodad preferred_lft 0").unwrap();
            segment.wait_for_ping(STRANGER, "10.9.0.50");
            segment.wait_for_ping(STRANGER, "fd09::50");
        }
    }
}

#[test]
fn connections_outlast_a_change_and_counters_name_the_rule() {
    let Some(mut segment) = Segment::new(2) else { return };
    let [inbound, outbound] = [(STRANGER, VICTIM), (VICTIM, STRANGER)];
    let allow = |services| Rule {
        services: parse_services(services).unwrap(),
        ..Rule::new(Action::Allow, Direction::In)
    };
    segment.switches(VICTIM).enabled = true;
    segment
        .policy
        .settings
        .guests
        .insert(uuid(VICTIM), vec![allow("ping"), allow("tcp/22")].into());
    segment.load();

    let mut connections = [inbound, outbound].map(|(from, to)| {
        let listener = segment.places[to].run_inside(|| TcpListener::bind("0.0.0.0:22").unwrap());
        let client =
            segment.places[from].run_inside(|| TcpStream::connect((addresses(to)[0], 22)).unwrap());
        [client, listener.accept().unwrap().0]
    });
    // Fragments pass in both directions.
    segment.wait_for_ping(STRANGER, "-s 4000 10.9.0.3");
    segment.wait_for_ping(VICTIM, "-s 4000 fd09::4");
    segment.places[STRANGER]
        .run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", "10.9.0.3:53").unwrap());
    let counters = until(
        "the drop is noted",
        LATER,
        || segment.counters(VICTIM),
        |counters| !counters.drops.is_empty(),
    );
    assert_eq!(counters.rules[&1], 1);
    let drop = &counters.drops[0];
    assert_eq!(
        (drop.reason, drop.source.as_str(), drop.service.as_deref()),
        (DropReason::In, "10.9.0.4", Some("udp/53"))
    );

    segment
        .policy
        .settings
        .guests
        .insert(uuid(VICTIM), vec![Rule::new(Action::Drop, Direction::Out)].into());
    segment.load();
    assert!(!segment.pings(STRANGER, "10.9.0.3") && !segment.pings(VICTIM, "10.9.0.4"));
    for [client, server] in &mut connections {
        for (mut sender, mut receiver) in [(&*server, &*client), (&*client, &*server)] {
            receiver.set_read_timeout(Some(LATER)).unwrap();
            sender.write_all(b"!").unwrap();
            receiver.read_exact(&mut [0]).unwrap();
        }
    }
    // The host's own traffic is not filtered.
    segment.wait_for_ping(STRANGER, "10.9.0.1");
}

#[test]
fn guest_cannot_escape_a_drop_with_a_new_address() {
    let Some(mut segment) = Segment::new(2) else { return };
    segment.switches(ATTACKER).anti_spoofing = true;
    let from_attacker = Rule {
        peers: vec![uuid(ATTACKER).parse().unwrap()],
        ..Rule::new(Action::Drop, Direction::In)
    };
    segment.policy.settings.rules = vec![from_attacker].into();
    segment.load();
    let commands =
        "address add 10.9.0.50/24 dev eth0\naddress add fd09::50/64 dev eth0 nodad preferred_lft 0";
    segment.places[ATTACKER].run_ip(commands).unwrap();
    segment.wait_for_ping(ATTACKER, "fd09::4");
    assert!(
        !segment.pings(ATTACKER, "-I 10.9.0.50 10.9.0.3")
            && !segment.pings(ATTACKER, "-I fd09::50 fd09::3")
    );

    // Once it holds the address, that works wherever the rule does not apply.
    segment.host.guests[ATTACKER - 1].addresses.push("10.9.0.50".parse().unwrap());
    segment.publish_claims();
    segment.load();
    segment.wait_for_ping(ATTACKER, "-I 10.9.0.50 10.9.0.4");
    assert!(!segment.pings(ATTACKER, "-I 10.9.0.50 10.9.0.3"));
}
