//! The guests' ruleset in the real kernel. Namespaces on a bridge stand in for the guests.
//!
//! `.ci/test-vm BINARY firewall` runs these on Debian's kernel too, which tracks connections in the bridge.

mod random_rules;
mod spoofing;

use std::net::IpAddr;
use std::sync::Arc;

use peerage_firewall::nft::{Bridge, Host, Ruleset, Summary, TRACKING_PROBE, Tracking};
use peerage_firewall::{
    AddressClaims, LocalCard, LocalGuest, Member, Networks, Ownership, Policy, Switches,
};
use peerage_tests::netlab::{Families, Lab, Layout, Namespace};

const BRIDGE: &str = "lan";

/// A host whose bridge has the addresses `10.9.0.1` and `fd09::1`, and a machine on each port.
struct Segment {
    /// The host, and then the machines. Machine N has the addresses that end in N + 1.
    places: Vec<Arc<Namespace>>,
    host: Host,
    policy: Policy,
    loaded: Summary,
    _lab: Lab,
}

fn addresses(place: usize) -> [IpAddr; 2] {
    let number = place + 1;
    [format!("10.9.0.{number}"), format!("fd09::{number}")].map(|text| text.parse().unwrap())
}

fn uuid(place: usize) -> String {
    format!("guest-{place}")
}

#[track_caller]
fn shell(place: &Arc<Namespace>, line: &str) -> String {
    place.run_shell(line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

impl Segment {
    /// The first `guests` machines are guests with fixed addresses. The last one is a stranger.
    fn new(guests: usize) -> Option<Self> {
        let lab = Lab::build_or_skip(Layout::with_hosts(1).families(Families::V4))?;
        let root = lab.host(0).clone();
        root.run_ip(&format!("link add name {BRIDGE} up type bridge mcast_snooping 0")).unwrap();
        let mut host = Host::default();
        if root.run_shell(&format!("echo '{TRACKING_PROBE}' | nft --check --file -")).is_err() {
            host.tracking = Tracking::BrNetfilter;
            shell(
                &root,
                &format!("ip link set {BRIDGE} type bridge nf_call_iptables 1 nf_call_ip6tables 1"),
            );
        }
        println!("tracking: {:?}", host.tracking);
        host.bridges.insert(
            BRIDGE.to_owned(),
            Bridge { addresses: addresses(0).into(), ..Bridge::default() },
        );

        let mut places = vec![root.clone()];
        for place in 1..=guests + 1 {
            let machine = root.attach_guest(BRIDGE).unwrap();
            let mac = [2, 0, 0, 0, 0, place as u8];
            shell(
                &machine,
                &format!("ip link set eth0 down address 02:00:00:00:00:{place:02x} up"),
            );
            places.push(machine);
            let port = Some(format!("guest{}", place - 1));
            let card = LocalCard {
                mac,
                network: BRIDGE.into(),
                bridge: BRIDGE.into(),
                port,
                ..LocalCard::default()
            };
            let guest = LocalGuest {
                uuid: uuid(place),
                cards: vec![card],
                addresses: addresses(place).into(),
                ..LocalGuest::default()
            };
            host.guests.extend((place <= guests).then_some(guest));
        }
        for (place, namespace) in places.iter().enumerate() {
            let [ipv4, ipv6] = addresses(place);
            let device = if place == 0 { BRIDGE } else { "eth0" };
            let commands = format!(
                "address add {ipv4}/24 dev {device}\naddress add {ipv6}/64 dev {device} nodad"
            );
            namespace.run_ip(&commands).unwrap();
        }

        let mut segment =
            Self { places, host, policy: Policy::default(), loaded: Summary::default(), _lab: lab };
        segment.publish_claims();
        Some(segment)
    }

    /// Does what the agent does with the guests' addresses.
    fn publish_claims(&mut self) {
        let claims = Vec::from_iter(self.host.guests.iter().zip(1..).map(|(guest, since_ms)| {
            let mut claims = AddressClaims { is_running: true, ..AddressClaims::default() };
            claims.update(guest, "", &[], since_ms);
            (guest.uuid.as_str(), claims)
        }));
        let claimants = Vec::from_iter(claims.iter().map(|(uuid, claims)| (*uuid, None, claims)));
        self.policy.ownership = Ownership::new(Networks::default(), &claimants);
        for (uuid, claims) in &claims {
            let addresses = self.policy.ownership.addresses_of(uuid, claims);
            let member =
                Member { networks: claims.networks.clone(), addresses, ..Member::default() };
            self.policy.guests.insert((*uuid).to_owned(), member);
        }
    }

    fn switches(&mut self, place: usize) -> &mut Switches {
        &mut self.host.guests[place - 1].switches
    }

    /// Loads only what has changed, and checks that the kernel then has all of the ruleset.
    fn load(&mut self) {
        let ruleset = Ruleset::new(&self.policy, &self.host);
        let script = ruleset.script_after(&self.loaded);
        self.places[0].run_nft(&script).unwrap_or_else(|error| panic!("{error}\n{script}"));
        let listing = shell(&self.places[0], "nft list ruleset");
        assert!(ruleset.summary.matches(&listing), "{listing}");
        self.loaded = ruleset.summary;
    }
}
