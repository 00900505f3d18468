mod gateways;
mod leases;
mod tunnels;

use serde_json::{Value, json};

use super::*;

fn documents(all: Value) -> Documents {
    serde_json::from_value(all).unwrap()
}

fn host(name: &str, addresses: &str) -> Host {
    let addresses = addresses.split(' ').map(|address| address.parse().unwrap()).collect();
    Host { id: format!("id-{name}"), name: name.to_owned(), addresses, ..Host::default() }
}

fn cluster_of_a() -> Cluster {
    let me = host("a", "10.0.0.1 fd00::1");
    let others = vec![host("b", "fd00::2 10.0.0.2"), host("c", "10.0.0.3")];
    Cluster {
        own_addresses: me.addresses.iter().copied().collect(),
        me,
        others,
        ..Cluster::default()
    }
}

fn plan_of_a(all: Value) -> NodePlan {
    plan_for_host(&documents(all), &cluster_of_a())
}

/// Returns a vnet as this version creates it.
fn new_vnet(zone: &str, tag: u32) -> Value {
    let record = json!({"is_adopted": false, "underlay_mtu": 1500, "is_ipv6": false});
    json!({"type": "vnet", "zone": zone, "tag": tag, "@record": record})
}

#[test]
fn document_that_lost_its_parent_fails_and_one_with_a_disabled_parent_is_off() {
    let mut all = json!({
        "lan": {"type": "vnet", "zone": "z"},
        "s": {"type": "subnet", "vnet": "lan", "cidr": "10.9.0.0/24"},
    });
    let planned = plan_of_a(all.clone());
    assert!(["lan", "s"].iter().all(|id| planned.problems[*id].contains("zone z does not exist")));
    all["z"] = json!({"type": "bridge"});
    assert!(plan_of_a(all.clone()).problems.contains_key("lan"));
    all["z"] = json!({"type": "simple", "disable": true});
    assert_eq!(plan_of_a(all), NodePlan::default());
}

#[test]
fn plan_of_8b12463e_is_read_as_legacy() {
    let saved = r#"{"links":[{"document":"lan","name":"pvx7","kind":{"vxlan":{"vni":7,"port":4789,
        "is_ipv6":false,"peers":["10.0.0.2"]}},"is_of_vnet":true,"autostart":true,"mtu":null,"mac":null,
        "ports":[],"addresses":[],"gateways":[],"subnets":[],"is_anycast":false,"isolates_ports":false}]}"#;
    assert!(!serde_json::from_str::<Plan>(saved).unwrap().links[0].is_guest_only);
}

#[test]
fn refusal_withholds_one_element_until_its_document_changes() {
    let mut all = documents(json!({
        "br0": {"type": "bridge", "bridge_ports": ["eth0", "eth1"], "nodes": ["a"], "cidr": "10.8.0.2/24", "gateway": "10.8.0.1"},
    }));
    let plan = plan_for_host(&all, &cluster_of_a()).plan;
    let mut checkpoint = Checkpoint::default();
    let elements = Vec::from_iter(plan.elements());
    for element in [&elements[0], &elements[2]] {
        assert!(checkpoint.refuse(element.clone(), "no".to_owned(), &all));
    }
    checkpoint.release_edited(&all);
    // The default route goes with its address.
    assert_eq!(
        Vec::from_iter(plan.without(&checkpoint.refused()).elements()),
        [elements[1].clone()]
    );
    all.get_mut("br0").unwrap().insert("comment".to_owned(), "again".into());
    checkpoint.release_edited(&all);
    assert!(checkpoint.refused().is_empty());
}

#[test]
fn tunnel_peers_are_the_other_nodes_of_the_vnet() {
    let peers_with = |zone: Value| {
        let planned = plan_of_a(json!({"z": zone, "lan": {"type": "vnet", "zone": "z", "tag": 7}}));
        let LinkKind::Vxlan { peers, .. } = &planned.plan.links[0].kind else {
            panic!("{planned:?}")
        };
        (json!(peers), planned.problems.len())
    };
    assert_eq!(peers_with(json!({"type": "vxlan"})), (json!(["10.0.0.2", "10.0.0.3"]), 0));
    assert_eq!(peers_with(json!({"type": "vxlan", "nodes": ["a", "c"]})), (json!(["10.0.0.3"]), 0));
    let listed = json!({"type": "vxlan", "peers": ["b", "fd00::9", "c", "fd00::8"]});
    assert_eq!(peers_with(listed), (json!(["fd00::2", "fd00::8", "fd00::9"]), 2));
}

#[test]
fn devices_come_after_those_they_are_built_on() {
    let planned = plan_of_a(json!({
        "a-net": {"type": "vnet", "zone": "zone", "tag": 5},
        "br0": {"type": "bridge", "bridge_ports": ["lag"], "bridge_vlan_aware": true},
        "lag": {"type": "bond", "slaves": ["eth1", "eth2"], "bond_mode": "active-backup"},
        "zone": {"type": "qinq", "bridge": "br0", "tag": 100},
        "off": {"type": "bridge", "disable": true},
        "of-b": {"type": "bridge", "nodes": ["b"]},
        "card": {"type": "eth"},
    }));
    let order = Vec::from_iter(planned.plan.links.iter().map(|link| link.document.as_str()));
    assert_eq!(order, ["lag", "br0", "zone", "a-net", "a-net"], "{planned:?}");
    assert_eq!(Vec::from_iter(planned.documents), ["a-net", "br0", "lag", "zone"]);
}

#[test]
fn gateway_is_on_the_host_unless_the_network_is_physical() {
    let bridge_with = |zone: &str, nodes: Value| {
        let mut subnet =
            json!({"type": "subnet", "vnet": "lan", "cidr": "10.9.0.0/24", "gateway": "10.9.0.1"});
        subnet["nodes"] = nodes;
        let all = json!({
            "z": {"type": zone, "bridge": "br0"},
            "lan": {"type": "vnet", "zone": "z", "tag": 7},
            "s": subnet,
        });
        let bridge = plan_of_a(all).plan.links.pop().unwrap();
        (bridge.addresses.len(), bridge.is_anycast)
    };
    assert_eq!(bridge_with("simple", Value::Null), (1, false));
    assert_eq!(bridge_with("vxlan", Value::Null), (1, true));
    assert_eq!(bridge_with("vxlan", json!(["a"])), (1, false));
    assert_eq!(bridge_with("vlan", Value::Null), (0, false));
    assert_eq!(bridge_with("vlan", json!(["a"])), (1, false));
    let zone_of_one_node = plan_of_a(json!({
        "z": {"type": "vlan", "bridge": "br0", "nodes": ["a"]},
        "lan": {"type": "vnet", "zone": "z", "tag": 7},
        "s": {"type": "subnet", "vnet": "lan", "cidr": "10.9.0.0/24", "gateway": "10.9.0.1"},
    }));
    assert!(zone_of_one_node.plan.links.iter().all(|link| link.addresses.is_empty()));
}

#[test]
fn conflicts_are_found_only_on_shared_nodes() {
    let stored = json!({
        "z": {"type": "vlan", "bridge": "br0", "nodes": ["a", "b"]},
        "other": {"type": "simple"},
        "lan": {"type": "vnet", "zone": "z", "tag": 7},
        "dmz": {"type": "vnet", "zone": "other"},
        "s": {"type": "subnet", "vnet": "lan", "cidr": "10.9.0.0/16"},
        "br0": {"type": "bridge", "bridge_ports": ["eth1"], "nodes": ["a"]},
    });
    for (new, expected) in [
        (json!({"type": "vnet", "zone": "z", "tag": 7}), "network/lan also uses VLAN 7 on br0"),
        (json!({"type": "vnet", "zone": "z"}), "tag is missing"),
        (json!({"type": "vnet", "zone": "z", "tag": 5000}), "from 1 to 4094"),
        (json!({"type": "subnet", "vnet": "dmz", "cidr": "10.9.4.0/24"}), "overlapping"),
        (json!({"type": "subnet", "vnet": "dmz", "cidr": "10.0.0.0/8"}), "overlapping"),
        (json!({"type": "subnet", "vnet": "dmz", "cidr": "10.9.4.0/24", "nodes": ["c"]}), ""),
        (json!({"type": "bridge", "iface": "lan"}), "also uses the device name lan"),
        (json!({"type": "bridge", "iface": "br0", "nodes": ["b"]}), ""),
        (json!({"type": "bridge", "iface": "a:b"}), "is not a valid device name"),
        (json!({"type": "bond", "slaves": ["eth1"]}), "also uses the port eth1"),
        (json!({"type": "bond", "slaves": ["eth2"], "bond-primary": "eth2"}), "has no primary"),
        (json!({"type": "bond", "slaves": ["eth1"], "disable": true}), ""),
        (json!({"type": "bridge", "cidr": "10.1.0.5/24"}), "exactly one node"),
        (
            json!({"type": "bridge", "cidr": "10.1.0.5/24", "gateway": "10.2.0.1", "nodes": ["a"]}),
            "outside",
        ),
    ] {
        let mut all = stored.clone();
        all["new"] = new.clone();
        let conflicts = find_conflicts(&documents(all));
        let found =
            conflicts.iter().find(|conflict| conflict.document == "new").map(ToString::to_string);
        let found = found.unwrap_or_default();
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{new}: {found}"
        );
    }
}

#[test]
fn plan_cannot_carry_commands_or_rules() {
    let plan = plan_of_a(json!({"lag": {"type": "bond", "slaves": ["eth1"]}})).plan;
    let text = serde_json::to_string(&plan).unwrap();
    assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan);
    for (from, to) in [("eth1", "a\\\" accept"), ("eth1", "-x"), ("eth1", "a/b"), ("layer2", "a b")]
    {
        assert!(serde_json::from_str::<Plan>(&text.replace(from, to)).is_err(), "{to}");
    }
}

#[test]
fn vnet_has_dhcp_only_where_a_range_is_served() {
    let range = json!([{"start": "10.0.0.9", "end": "10.0.0.99"}]);
    let subnet = json!({
        "type": "subnet", "vnet": "v", "cidr": "10.0.0.0/24", "gateway": "10.0.0.1",
        "dhcp-range": range,
    });
    let dhcp = |zone: Value, subnet_nodes: Option<&str>| {
        let mut subnet = subnet.clone();
        if let Some(node) = subnet_nodes {
            subnet["nodes"] = json!([node]);
        }
        let all = documents(json!({"z": zone, "v": new_vnet("z", 7), "s": subnet}));
        vnet_dhcp(&all, &host("a", "192.0.2.1"))["v"]
    };
    assert_eq!(dhcp(json!({"type": "simple", "dhcp": true}), None), VnetDhcp::Own);
    assert_eq!(dhcp(json!({"type": "simple", "dhcp": true}), Some("id-a")), VnetDhcp::Own);
    assert_eq!(dhcp(json!({"type": "simple", "dhcp": true}), Some("b")), VnetDhcp::Absent);
    assert_eq!(dhcp(json!({"type": "simple"}), None), VnetDhcp::Absent);
    assert_eq!(dhcp(json!({"type": "vxlan"}), Some("b")), VnetDhcp::Own);
    assert_eq!(dhcp(json!({"type": "vxlan"}), None), VnetDhcp::Absent);
    assert_eq!(dhcp(json!({"type": "vlan", "bridge": "vmbr0"}), None), VnetDhcp::External);
}
