use serde_json::{Value, json};

use super::{new_vnet, plan_of_a};

fn subnet(vnet: &str, n: u8) -> Value {
    json!({"type": "subnet", "vnet": vnet, "cidr": format!("10.{n}.0.0/24"), "gateway": format!("10.{n}.0.1")})
}

#[test]
fn fields_that_cannot_work_are_problems() {
    let range = json!([{"start": "10.9.0.5", "end": "10.9.0.6"}]);
    for (zone, fields, expected) in [
        (json!({"type": "simple"}), json!({"gateway": "10.9.0.255"}), "broadcast address"),
        (json!({"type": "simple"}), json!({"gateway": "10.9.0.0"}), "broadcast address"),
        (json!({"type": "simple"}), json!({"dhcp-range": range}), "set dhcp=true in network/z"),
        (json!({"type": "vxlan"}), json!({"dhcp-range": range}), "set `nodes` to that node"),
        (json!({"type": "simple"}), json!({"gateway": null, "snat": true}), "need a gateway"),
        (json!({"type": "simple"}), json!({"cidr": "10.9.0.0/31"}), ""),
    ] {
        let mut document = subnet("lan", 9);
        document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let planned = plan_of_a(json!({"z": zone, "lan": new_vnet("z", 7), "s": document}));
        let problem = planned.problems.get("s").cloned().unwrap_or_default();
        assert!(
            problem.contains(expected) && problem.is_empty() == expected.is_empty(),
            "{fields}: {problem}"
        );
    }
}

#[test]
fn ipv6_subnet_needs_an_mtu_of_1280() {
    let mut vnet = new_vnet("z", 7);
    vnet["@record"]["underlay_mtu"] = 1280.into();
    let ipv6 =
        json!({"type": "subnet", "vnet": "lan", "cidr": "fd00:9::/64", "gateway": "fd00:9::1"});
    let planned =
        plan_of_a(json!({"z": {"type": "vxlan"}, "lan": vnet, "s4": subnet("lan", 9), "s6": ipv6}));
    assert_eq!(Vec::from_iter(planned.problems.keys()), ["s6"]);
    assert!(planned.problems["s6"].contains("MTU of 1230"));
    assert_eq!(planned.plan.elements().len(), 1);
}

#[test]
fn vnets_on_different_nodes_are_not_routed_to_each_other() {
    let blocked_with = |nodes: Value| {
        let mut db = new_vnet("z", 8);
        db["nodes"] = nodes;
        let all = json!({"z": {"type": "vxlan"}, "web": new_vnet("z", 7), "db": db, "web4": subnet("web", 7), "db4": subnet("db", 8)});
        plan_of_a(all).plan.blocked_routes.len()
    };
    assert_eq!([blocked_with(Value::Null), blocked_with(json!(["a", "b"]))], [0, 2]);
}

#[test]
fn both_kinds_of_gateway_on_a_legacy_vnet_are_reported() {
    let mut single = subnet("lan", 8);
    single["nodes"] = json!(["a"]);
    let vnet = json!({"type": "vnet", "zone": "z", "tag": 7});
    let planned = plan_of_a(
        json!({"z": {"type": "vxlan"}, "lan": vnet, "one": single, "all": subnet("lan", 9)}),
    );
    assert!(planned.problems["all"].contains("legacy=false"));
    assert!(planned.warnings["lan"].contains("legacy=false"));
}
