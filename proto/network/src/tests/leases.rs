use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::json;

use super::{documents, host, new_vnet};
use crate::{
    Claims, Cluster, Leases, NodePlan, Subnet, dnsmasq_options, has_lost_claim, next_claims,
    parse_leases, plan_for_host, storage_servers,
};

/// Nodes that share a simple zone, with their stored claims and the leases of their DHCP servers.
struct Site {
    leases: BTreeMap<&'static str, Leases>,
    claims: BTreeMap<String, Claims>,
}

impl Site {
    fn new(nodes: &[&'static str]) -> Self {
        let leases = nodes.iter().map(|node| (*node, Leases::new())).collect();
        Self { leases, claims: BTreeMap::new() }
    }

    fn plan(&self, node: &str) -> NodePlan {
        let others = self.leases.keys().filter(|other| **other != node);
        let cluster = Cluster {
            me: host(node, "10.0.0.1"),
            others: others.map(|other| host(other, "10.0.0.2")).collect(),
            claims: self.claims.clone(),
            ..Cluster::default()
        };
        let subnet = json!({
            "type": "subnet", "vnet": "lan", "cidr": "10.9.0.0/24", "gateway": "10.9.0.1",
            "dhcp-range": [{"start": "10.9.0.50", "end": "10.9.0.89"}],
        });
        let all =
            json!({"z": {"type": "simple", "dhcp": true}, "lan": new_vnet("z", 7), "s": subnet});
        plan_for_host(&documents(all), &cluster)
    }

    /// Runs rounds in which all nodes claim at once, until none changes its claims.
    fn converge(&mut self) {
        for _ in 0..20 {
            let mut claims = BTreeMap::new();
            for (node, leases) in &self.leases {
                let leases = [("s".to_owned(), leases.clone())].into();
                claims.insert(format!("id-{node}"), next_claims(&self.plan(node).pools, &leases));
            }
            if std::mem::replace(&mut self.claims, claims) == self.claims {
                return;
            }
        }
        panic!("{:?}", self.claims);
    }

    fn subnet(&self, node: &str) -> Subnet {
        self.plan(node).plan.links[0].subnets[0].clone()
    }

    fn served(&self, node: &str) -> BTreeSet<IpAddr> {
        let ranges = self.subnet(node).dhcp_ranges;
        let mut all = BTreeSet::from_iter((0..=255).map(address));
        all.retain(|ip| ranges.iter().any(|range| (range.start..=range.end).contains(ip)));
        all
    }

    fn lease(&mut self, node: &'static str, address: IpAddr, client: u8) {
        let line = format!("0 52:54:00:00:00:{client:02x} {address} * *");
        self.leases.entry(node).or_default().extend(parse_leases(&line));
    }
}

fn address(last: u8) -> IpAddr {
    [10, 9, 0, last].into()
}

#[test]
fn nodes_never_serve_the_same_address_and_one_can_use_what_the_others_do_not() {
    let mut site = Site::new(&["a", "b", "c"]);
    site.converge();
    for client in 0.. {
        let served = ["a", "b", "c"].map(|node| site.served(node));
        let count: usize = served.iter().map(BTreeSet::len).sum();
        assert_eq!(BTreeSet::from_iter(served.iter().flatten()).len(), count);

        let free = served[0].iter().find(|ip| !site.leases["a"].contains_key(ip));
        let Some(free) = free else { break };
        site.lease("a", *free, client);
        site.converge();
    }
    // Each of the others keeps six spare addresses.
    assert_eq!(site.leases["a"].len(), 40 - 2 * 6);
    assert!(site.plan("a").warnings["s"].contains("enlarge the range"));
    assert_eq!(site.subnet("b").reservations, site.leases["a"]);
}

#[test]
fn existing_leases_stay_unless_they_clash() {
    let mut site = Site::new(&["a"]);
    site.lease("a", address(60), 1);
    site.converge();
    assert_eq!(site.served("a").len(), 40);

    site.lease("b", address(60), 2);
    site.lease("b", address(61), 3);
    assert_eq!(site.served("b").len(), 40);
    site.converge();
    assert!(site.served("a").contains(&address(60)) && site.served("b").contains(&address(61)));
    assert!(!site.served("b").contains(&address(60)) && !site.served("a").contains(&address(61)));
}

#[test]
fn only_the_loser_of_concurrent_claims_has_to_claim_again() {
    let mut site = Site::new(&["a", "b"]);
    let losers = |site: &Site| ["id-a", "id-b"].map(|node| has_lost_claim(node, &site.claims));
    let spare = Claims::from([("s".to_owned(), [(address(60), None)].into())]);
    site.claims = [("id-a".to_owned(), spare.clone()), ("id-b".to_owned(), spare)].into();
    assert_eq!(losers(&site), [false, true]);

    site.lease("b", address(60), 1);
    let leases = [("s".to_owned(), site.leases["b"].clone())].into();
    site.claims.insert("id-b".to_owned(), next_claims(&site.plan("b").pools, &leases));
    assert_eq!(losers(&site), [true, false]);

    site.converge();
    assert_eq!(losers(&site), [false, false]);
}

#[test]
fn migrated_guest_keeps_its_address_after_its_first_lease_has_expired() {
    let mut site = Site::new(&["a", "b"]);
    site.lease("a", address(60), 1);
    site.converge();
    let options = dnsmasq_options(&site.plan("b").plan.links[0]).unwrap();
    assert!(options.contains(&"dhcp-host=52:54:00:00:00:01,10.9.0.60".to_owned()), "{options:?}");

    site.lease("b", address(60), 1);
    site.converge();
    site.leases.insert("a", Leases::new());
    site.converge();
    assert!(site.served("b").contains(&address(60)) && !site.served("a").contains(&address(60)));
}

#[test]
fn lease_file_yields_only_clients_that_are_safe_in_a_configuration() {
    let file = "9 52:54:00:00:00:01 10.9.0.5 web 01:52:54:00:00:00:01\nduid 00:01:00:01\n\
                9 77 fd00::5 * 00:04:aa:bb\n9 x,script 10.9.0.6 * *\n";
    let expected = json!({"10.9.0.5": "52:54:00:00:00:01", "fd00::5": "00:04:aa:bb"});
    assert_eq!(json!(parse_leases(file)), expected);
}

#[test]
fn storage_whose_name_is_unknown_closes_its_ports_on_every_server() {
    let storages = documents(json!({
        "a": {"type": "cifs", "server": "nas"},
        "b": {"type": "nfs", "server": "fd00::9", "options": "soft,port=2050"},
        "c": {"type": "iscsi", "portal": "10.0.0.9:3261"},
        "d": {"type": "rbd", "monhost": ["10.0.0.8"]},
    }));
    let services = storage_servers(storages.values(), |address| Vec::from_iter(address.ip()));
    let text = Vec::from_iter(services.iter().map(|service| match service.address {
        Some(address) => format!("{address}/{}", service.port),
        None => service.port.to_string(),
    }));
    let expected =
        "139 445 2049 3260 10.0.0.8/3300 10.0.0.8/6789 10.0.0.9/3261 fd00::9/2049 fd00::9/2050";
    assert_eq!(text.join(" "), expected);
}
