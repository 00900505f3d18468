//! Tests of the rules, of who holds an address, and of the import. The system tests send real packets.

use std::net::IpAddr;

use super::*;
use crate::pve::{ClusterFirewall, GuestFirewall, ImportedCard};

/// Parses a rule such as `allow in tcp/22 10.0.0.0/8`.
fn rule(text: &str) -> Rule {
    let words = Vec::from_iter(text.split(' '));
    if words[0] == "include" {
        return Rule::include(words[1].parse().ok());
    }
    let list = |index: usize| {
        let text = words.get(index).copied().filter(|text| *text != "any");
        Vec::from_iter(text.into_iter().flat_map(|text| text.split(',')))
    };
    let json = serde_json::json!({
        "action": words[0], "direction": words[1], "services": list(2), "peers": list(3),
    });
    serde_json::from_value(json).unwrap()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn texts(rules: &[Rule]) -> Vec<String> {
    rules.iter().map(Rule::to_string).collect()
}

const ON: Switches = Switches { enabled: true, anti_spoofing: false, router: false };

fn allows_in(policy: &Policy, switches: Switches, from: &str, ports: &str) -> bool {
    let from = Endpoint { address: Some(ip(from)), ..Endpoint::default() };
    let to = Endpoint { guest: Some("web".into()), switches, address: None };
    policy.test(&from, &to, ports.parse().unwrap()).iter().all(Decision::allows)
}

fn policy_with(rules: &[&str]) -> Policy {
    let mut policy = Policy::default();
    policy
        .settings
        .guests
        .insert("web".into(), Vec::from_iter(rules.iter().map(|it| rule(it))).into());
    policy
}

#[test]
fn texts_round_trip_and_typos_are_errors() {
    for text in ["tcp/22", "udp/5000-5100", "icmp", "icmpv6/128", "ip/41", "ssh", "my-app"] {
        assert_eq!(text.parse::<Service>().unwrap().to_string(), text);
    }
    for text in ["22", "tcp/", "tcp/70000", "tcp/9-1", "icmp/300", "gre/1", "22/tcp", "a b", ""] {
        assert!(text.parse::<Service>().is_err(), "{text}");
    }
    assert_eq!("10.1.2.3/8".parse::<Peer>().unwrap().to_string(), "10.0.0.0/8");
    for text in
        ["10.0.0.300", "10.0.0.0/33", "1.1.1.1-1.1.1.9", "fd00::/200", "tag:A B", "set:", ""]
    {
        assert!(text.parse::<Peer>().is_err(), "{text}");
    }
    for (name, _) in built_in_services() {
        let service = Service::Named(name.parse().unwrap());
        assert_eq!(name.parse(), Ok(service.clone()));
        assert!(Settings::default().ports_of(&service).is_some(), "{name}");
    }
}

#[test]
fn new_rule_goes_before_one_that_would_keep_it_from_matching() {
    let settings = policy_with(&["allow in ssh", "drop out any"]).settings;
    let scope = Scope::Guest("web".into());
    let add = |text| {
        let change = RuleChange { add: vec![rule(text)], ..RuleChange::default() };
        settings.changed_rules(&scope, change).map(|rules| texts(&rules))
    };
    assert_eq!(add("allow out dns").unwrap(), ["allow in ssh", "allow out dns", "drop out any"]);
    assert_eq!(add("allow in ssh").unwrap(), ["allow in ssh", "drop out any"]);
    assert!(matches!(add("allow in nothing"), Err(FirewallError::Missing(..))));
    assert_eq!(add("drop in tcp/22 10.0.0.9").unwrap()[0], "drop in tcp/22 from 10.0.0.9");
    assert_eq!(add("drop in tcp/22-23").unwrap()[2], "drop in tcp/22-23");
}

#[test]
fn missing_definition_opens_nothing() {
    for rules in [
        &["include gone", "allow in ssh"][..],
        &["drop in ssh set:gone", "allow in ssh"],
        &["drop in gone", "allow in ssh"],
        &["allow in ssh set:gone"],
        &["allow in gone"],
        &["allow in ssh tag:nobody"],
    ] {
        assert!(!allows_in(&policy_with(rules), ON, "10.0.0.1", "tcp/22"), "{rules:?}");
    }
}

#[test]
fn data_center_decides_before_the_guest_and_without_its_switch() {
    let mut policy = policy_with(&["allow in any"]);
    policy.guests.insert("web".into(), Member { tags: vec!["prod".into()], ..Member::default() });
    let guests = "tag:prod".parse().ok();
    policy.settings.rules = vec![Rule { guests, ..rule("drop in ssh") }].into();
    for switches in [ON, Switches::default()] {
        assert!(!allows_in(&policy, switches, "10.0.0.1", "tcp/22"));
        assert!(allows_in(&policy, switches, "10.0.0.1", "tcp/80"));
    }
}

fn claims(network: &str, kind: ClaimKind, since_ms: u64, is_running: bool) -> AddressClaims {
    AddressClaims {
        networks: vec![(0, network.to_owned())],
        addresses: [(ip("10.0.0.5"), Claim { kind, since_ms })].into(),
        is_running,
        ..AddressClaims::default()
    }
}

#[test]
fn first_claim_wins_unless_a_stopped_guest_of_the_same_pool_has_it() {
    use ClaimKind::{Fixed, Gateway, Observed};
    let holder = |first: AddressClaims, second: AddressClaims, pool| {
        let claimants = [("z-first", None, &first), ("second", pool, &second)];
        let ownership = Ownership::new(Networks::default(), &claimants);
        ownership.holder("lan", ip("10.0.0.5")).map(str::to_owned).unwrap_or_default()
    };
    let running_fixed = claims("lan", Fixed, 2, true);
    assert_eq!(holder(claims("lan", Observed, 1, true), running_fixed.clone(), None), "z-first");
    assert_eq!(holder(claims("lan", Fixed, 1, false), running_fixed.clone(), None), "second");
    assert_eq!(holder(claims("lan", Fixed, 1, false), running_fixed.clone(), Some("p")), "z-first");
    assert_eq!(
        holder(claims("lan", Fixed, 1, false), claims("lan", Observed, 2, true), None),
        "z-first"
    );
    assert_eq!(holder(claims("lab", Fixed, 1, true), running_fixed.clone(), None), "second");
    assert_eq!(holder(claims("lan", Gateway, 1, true), running_fixed, None), "");
}

#[test]
fn guest_holds_no_address_of_another_routed_vnet() {
    let subnets = [("lan", "10.0.0.0/24"), ("dmz", "10.9.0.0/24")];
    let vnets = subnets.map(|(name, subnet)| (name.to_owned(), vec![subnet.parse().unwrap()]));
    let networks = Networks { vnets: vnets.into(), ..Networks::default() };
    let forged = claims("dmz", ClaimKind::Fixed, 1, true);
    let ownership = Ownership::new(networks, &[("a", None, &forged)]);
    assert!(ownership.addresses_of("a", &forged).is_empty());
}

#[test]
fn guest_file_never_opens_more_than_in_proxmox() {
    let text = "[OPTIONS]\r\nenable: 1\r\npolicy_out: REJECT\r\nipfilter: 1\r\n\r\n\
        [ALIASES]\nboss 192.0.2.7 # at home\n[IPSET lan]\n10.0.0.0/30\n!10.0.0.1\n[IPSET empty]\n\
        [RULES]\n\
        IN SSH(ACCEPT) -source boss -log nolog # admin\n\
        IN ACCEPT -i net3 -p tcp -dport 80,8000:8080 -source +guest/lan\n\
        IN ACCEPT -p tcp -dport 443 -source +dc/office\n\
        IN ACCEPT -p udp -sport 53\n\
        IN ACCEPT -source +empty\n\
        OUT DROP -p tcp -sport 1 -dport smtp\n\
        IN ACCEPT -p icmp -icmp-type echo-request -source 10.1.0.0-10.1.0.2\n\
        |IN ACCEPT\n\
        GROUP Web\n";
    let cards = [
        ImportedCard { number: 3, index: 0, is_filtered: true },
        ImportedCard { number: 4, index: 1, is_filtered: false },
    ];
    let firewall = GuestFirewall::parse(text, &cards);
    assert!(firewall.is_enabled);
    assert_eq!(
        texts(&firewall.rules),
        [
            "allow in any on net1",
            "allow out any on net1",
            "allow in ssh from 192.0.2.7",
            "allow in tcp/80,tcp/8000-8080 from 10.0.0.0,10.0.0.2/31 on net0",
            "allow in tcp/443 from set:office",
            "drop out tcp/25",
            "allow in icmp/8 from 10.1.0.0/31,10.1.0.2",
            "include group:web",
            "drop out any",
        ]
    );
    assert_eq!(firewall.rules[2].comment.as_deref(), Some("admin"));
    assert_eq!(firewall.losses.len(), 5, "{:#?}", firewall.losses);
    assert!(!GuestFirewall::parse(text, &cards[1..]).is_enabled);
}

#[test]
fn cluster_file_gives_sets_and_groups_and_lists_the_rules_of_hosts() {
    let text = "[ALIASES]\ngw 10.0.0.1\n[IPSET office] # HQ\ndc/gw\n192.0.2.0/24\n\
        [RULES]\nIN SSH(ACCEPT)\n[group web]\nIN HTTP(ACCEPT) -source +office\nOUT DNS(ACCEPT) -dest dc/gw\n";
    let cluster = ClusterFirewall::parse(text);
    assert_eq!(cluster.sets[&"office".parse().unwrap()].len(), 2);
    let group = &cluster.groups[&"web".parse().unwrap()];
    assert_eq!(texts(group), ["allow in http from set:office", "allow out dns to 10.0.0.1"]);
    assert_eq!(cluster.losses[0].line, "IN SSH(ACCEPT)");
}

fn vnets(subnets: &[(&str, &str)]) -> Networks {
    let vnets = subnets
        .iter()
        .map(|(name, subnet)| (name.to_string(), subnet.parse().into_iter().collect()));
    Networks { vnets: vnets.collect(), ..Networks::default() }
}

#[test]
fn tenants_use_the_same_private_address_beside_a_common_network() {
    let with_public_card = |private: &str, since_ms| {
        let mut claims = claims(private, ClaimKind::Fixed, since_ms, true);
        claims.networks.push((1, "public".to_owned()));
        claims
    };
    let (first, second) = (with_public_card("a", 1), with_public_card("b", 2));
    let ownership =
        Ownership::new(Networks::default(), &[("x", None, &first), ("y", None, &second)]);
    assert_eq!(ownership.addresses_of("y", &second), [ip("10.0.0.5")]);

    // An address in a vnet's subnet is claimed only there.
    let neighbour = claims("public", ClaimKind::Fixed, 3, true);
    let ownership = Ownership::new(
        vnets(&[("a", "10.0.0.0/24")]),
        &[("x", None, &first), ("z", None, &neighbour)],
    );
    assert_eq!(ownership.holder("public", ip("10.0.0.5")), Some("z"));
}

#[test]
fn vnets_on_different_nodes_can_have_the_same_subnet() {
    let own = claims("nat1", ClaimKind::Fixed, 1, true);
    let ownership = Ownership::new(
        vnets(&[("nat1", "10.0.0.0/24"), ("nat2", "10.0.0.0/24")]),
        &[("a", None, &own)],
    );
    assert_eq!(ownership.addresses_of("a", &own), [ip("10.0.0.5")]);
    assert_eq!(ownership.taken("nat1").len(), 1);
}

#[test]
fn lease_of_a_stopped_guest_passes_to_the_next_one() {
    let (stopped, next) =
        (claims("lan", ClaimKind::Observed, 1, false), claims("lan", ClaimKind::Observed, 2, true));
    let ownership =
        Ownership::new(Networks::default(), &[("a", None, &stopped), ("b", Some("pool"), &next)]);
    assert_eq!(ownership.holder("lan", ip("10.0.0.5")), Some("b"));
}

#[test]
fn conflict_keeps_what_either_side_drops_in_effect() {
    let merged = |winner: &[&str], loser: &[&str]| {
        let [mut rules, other] =
            [winner, loser].map(|list| Vec::from_iter(list.iter().map(|text| rule(text))));
        settings::merge_drops(&mut rules, other);
        texts(&rules)
    };
    let loser =
        ["allow in http", "allow in https", "drop in ssh", "include blocklist", "allow in any"];
    assert_eq!(
        merged(&["allow in any"], &loser),
        ["drop in ssh", "include group:blocklist", "allow in any"]
    );
    assert_eq!(
        merged(&["allow out dns"], &["allow out dns", "drop out any"]),
        ["allow out dns", "drop out any"]
    );
}

#[test]
fn alias_and_set_of_one_name_stay_apart() {
    let cluster = ClusterFirewall::parse("[ALIASES]\nadmin 10.0.0.1\n[IPSET admin]\n10.0.0.0/16\n");
    let cards = [ImportedCard { number: 0, index: 0, is_filtered: true }];
    let guest = GuestFirewall::parse(
        "[RULES]\nIN ACCEPT -source admin\nIN ACCEPT -source +admin\n",
        &cards,
    );
    let sets = guest
        .rules
        .iter()
        .flat_map(Rule::definitions)
        .map(|(_, name)| cluster.sets[name][0].to_string());
    assert_eq!(Vec::from_iter(sets), ["10.0.0.1/32", "10.0.0.0/16"]);
}

#[test]
fn test_uses_the_card_that_has_the_address() {
    let mut policy = Policy {
        ownership: Ownership::new(vnets(&[("dmz", "10.9.0.0/24")]), &[]),
        ..Policy::default()
    };
    policy
        .settings
        .guests
        .insert("web".into(), vec![Rule { net: Some(0), ..rule("allow in any") }].into());
    let networks = vec![(0, "lan".to_owned()), (1, "dmz".to_owned())];
    policy.guests.insert("web".into(), Member { networks, ..Member::default() });
    let from = Endpoint { address: Some(ip("192.0.2.1")), ..Endpoint::default() };
    let to = Endpoint { guest: Some("web".into()), switches: ON, address: Some(ip("10.9.0.5")) };
    assert!(!policy.test(&from, &to, "tcp/22".parse().unwrap())[0].allows());
}
