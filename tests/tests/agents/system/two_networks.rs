//! Multihomed hosts: failover to the best working link, and address changes.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use peerage_tests::netlab::Families;
use peerage_tests::wait::{LATER, eventually};
use peerage_tests::{Agent, Fleet, Lab, Layout, StateReports};
use serde_json::{Value, json};

/// Maximum latency of a write after its preferred link is cut.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn traffic_fails_over_to_second_network_and_back() {
    let Some(lab) = Lab::build_or_skip(Layout::of(3).networks(2).families(Families::V4)) else {
        return;
    };
    let fleet = Fleet::create_from((0..3).map(|host| multihomed_agent(&lab, host)).collect());
    let [first, second] = lab.addresses(1)[..] else { panic!("two networks, two addresses") };
    wait_for_link(&fleet, "pve-2", first, LATER);
    let mut verdicts = StateReports::from_now(&fleet);

    let cut = Instant::now();
    lab.cut_link(1, 0);
    fleet[0].set("after/cut", json!({"x": 1}));
    wait_for_document(&fleet[1], "after/cut", FAILOVER_TIMEOUT);
    eprintln!("a write arrived {:?} after its link was cut", cut.elapsed());
    wait_for_link(&fleet, "pve-2", second, LATER);
    eprintln!("all moved to the second network after {:?}", cut.elapsed());
    verdicts.assert_none_down(&fleet);

    let restored = Instant::now();
    lab.restore_link(1, 0);

    wait_for_link(&fleet, "pve-2", first, LATER);
    eprintln!("all moved back after {:?}", restored.elapsed());
    fleet[0].set("after/return", json!({"x": 1}));
    wait_for_document(&fleet[1], "after/return", FAILOVER_TIMEOUT);
    verdicts.assert_none_down(&fleet);
}

#[test]
fn network_outage_causes_no_false_positive() {
    let Some(lab) = Lab::build_or_skip(Layout::of(4).networks(2).families(Families::V4)) else {
        return;
    };
    let fleet = Fleet::create_from((0..4).map(|host| multihomed_agent(&lab, host)).collect());
    for agent in fleet.iter() {
        let host = host_of(agent);
        wait_for_link(&fleet, agent.name(), lab.addresses(host)[0], LATER);
    }
    let mut verdicts = StateReports::from_now(&fleet);

    (0..4).for_each(|host| lab.cut_link(host, 0));

    for agent in fleet.iter() {
        wait_for_link(&fleet, agent.name(), lab.addresses(host_of(agent))[1], LATER);
    }
    fleet[3].set("after/cut", json!({"x": 1}));
    fleet.wait_for_fields("after/cut", &json!({"x": 1}));
    verdicts.assert_none_down(&fleet);
}

#[test]
fn running_node_is_reached_after_renumbering() {
    let Some(mut lab) = Lab::build_or_skip(Layout::of(4)) else { return };
    let fleet = Fleet::create_in(&lab);

    lab.renumber(2, 200);

    let new = lab.addresses(2);
    for agent in fleet.iter() {
        eventually(&format!("{} learns the new addresses", agent.name()), LATER, || {
            let member = member(agent, "pve-3");
            let listed = member["addresses"].as_array().cloned().unwrap_or_default();
            let ips = listed.iter().filter_map(Value::as_str).map(ip_of).collect::<Vec<_>>();
            if ips == new { Ok(()) } else { Err(member) }
        });
    }
    fleet[2].set("after/move", json!({"x": 1}));
    fleet.wait_for_fields("after/move", &json!({"x": 1}));
    fleet.wait_all_alive();
}

#[test]
fn restarted_node_is_reached_at_new_address() {
    let Some(mut lab) = Lab::build_or_skip(Layout::of(4)) else { return };
    let mut fleet = Fleet::create_in(&lab);
    fleet.kill(&[2]);
    let mut away = fleet.take(2);
    fleet.wait_for_state("pve-3", &["down"], LATER);
    lab.renumber(2, 200);

    away.restart();

    fleet.push(away);
    fleet.wait_all_alive();
    wait_for_any_link(&fleet, "pve-3", &lab.addresses(2), LATER);
}

/// Two of four nodes restart with new addresses. The others cannot find them, but they can still
/// dial the two unchanged nodes.
#[test]
fn cluster_recovers_when_half_is_renumbered() {
    let Some(mut lab) = Lab::build_or_skip(Layout::of(4)) else { return };
    let mut fleet = Fleet::create_in(&lab);
    fleet.kill(&[1, 2]);
    lab.renumber(1, 201);
    lab.renumber(2, 202);

    fleet[1].restart();
    fleet[2].restart();

    fleet.wait_all_alive();
    fleet[1].set("after/move", json!({"x": 1}));
    fleet.wait_for_fields("after/move", &json!({"x": 1}));
}

#[test]
fn ipv6_only_cluster_works() {
    let Some(lab) = Lab::build_or_skip(Layout::of(4).families(Families::V6)) else { return };
    let mut fleet = Fleet::create_in(&lab);
    fleet[1].set("docs/one", json!({"x": 1}));
    fleet.wait_for_fields("docs/one", &json!({"x": 1}));
    for address in fleet[0].members().iter().flat_map(|m| m["addresses"].as_array()).flatten() {
        assert!(address.as_str().is_some_and(|text| text.starts_with('[')), "{address}");
    }
    fleet.kill(&[3]);
    let mut gone = fleet.take(3);
    fleet.wait_for_state("pve-4", &["down"], LATER);
    gone.restart();
    fleet.push(gone);
    fleet.wait_all_alive();
}

#[test]
fn dual_stack_nodes_reach_ipv6_only_node() {
    let Some(lab) = Lab::build_or_skip(Layout::of(4)) else { return };
    lab.host(3)
        .ip("addr flush dev eth0 scope global\naddr add fd77::99/64 dev eth0 nodad\n")
        .unwrap();
    let fleet = Fleet::create_in(&lab);
    fleet[3].set("docs/one", json!({"x": 1}));
    fleet.wait_for_fields("docs/one", &json!({"x": 1}));
    wait_for_any_link(&fleet, "pve-4", &["fd77::99".parse().unwrap()], LATER);
}

/// Hypervisors often have identical bridge addresses, so an address in a join token can also belong
/// to the joining host. The error must say that, instead of reporting an unexpected remote node.
#[test]
fn join_error_identifies_own_address() {
    let Some(lab) = Lab::build_or_skip(Layout::of(2).families(Families::V4)) else { return };
    for host in 0..2 {
        let bridge =
            "link add lan1 type bridge\nlink set lan1 up\naddr add 10.10.1.1/24 dev lan1\n";
        lab.host(host).ip(bridge).unwrap();
    }
    let mut founder = lab.agent(0).args(&["--advertise", "10.10.1.1"]);
    let mut joiner = lab.agent(1);
    founder.restart();
    joiner.restart();
    founder.create("north");
    let token = founder.invite(json!({}));

    let refused = joiner.cli(&["join", &token, "--yes"]).assert_exit(1);

    refused.assert_stderr(&["10.10.1.1:4747", "that address is this very host's"]);
    let me = joiner.status()["node"]["id"].as_str().unwrap()[..8].to_owned();
    assert!(!refused.stderr.contains(&me), "{}", refused.stderr);
}

/// QUIC needs an MTU of 1,228 bytes. With a smaller one, a join fails although ping works, so the
/// error must report the interface's MTU instead of just a timeout.
#[test]
fn join_error_reports_small_mtu() {
    let Some(lab) = Lab::build_or_skip(Layout::of(2).families(Families::V4)) else { return };
    lab.host(1).ip("link set eth0 mtu 1227\n").unwrap();
    let [mut founder, mut joiner] = [lab.agent(0), lab.agent(1)];
    founder.restart();
    joiner.restart();
    founder.create("north");
    let token = founder.invite(json!({}));

    joiner.cli(&["join", &token, "--yes"]).assert_exit(1).assert_stderr(&[
        "1227 bytes",
        "1228",
        "MTU",
    ]);

    lab.host(1).ip("link set eth0 mtu 1228\n").unwrap();
    joiner.join(&token).expect("that is just enough");
}

/// Returns an agent that advertises its addresses in the order of the lab's networks.
fn multihomed_agent(lab: &Lab, host: usize) -> Agent {
    let addresses = lab.addresses(host).iter().map(ToString::to_string).collect::<Vec<_>>();
    let flags = addresses.iter().flat_map(|address| ["--advertise", address]).collect::<Vec<_>>();
    lab.agent(host).args(&flags)
}

/// Waits until every other agent is directly connected to the member at `address`.
#[track_caller]
fn wait_for_link(fleet: &[Agent], name: &str, address: IpAddr, bound: Duration) {
    wait_for_any_link(fleet, name, &[address], bound);
}

#[track_caller]
fn wait_for_any_link(fleet: &[Agent], name: &str, addresses: &[IpAddr], bound: Duration) {
    for agent in fleet.iter().filter(|agent| agent.name() != name) {
        let what = format!("{} reaches {name} at {addresses:?}", agent.name());
        eventually(&what, bound, || {
            let member = member(agent, name);
            let link = member["link"].as_str().map(ip_of);
            if link.is_some_and(|ip| addresses.contains(&ip)) { Ok(()) } else { Err(member) }
        });
    }
}

#[track_caller]
fn wait_for_document(agent: &Agent, path: &str, bound: Duration) {
    eventually(&format!("{} reads {path}", agent.name()), bound, || match agent.fields(path) {
        Value::Null => Err("nothing there"),
        _ => Ok(()),
    });
}

/// Returns the agent's member list entry for `name`.
fn member(agent: &Agent, name: &str) -> Value {
    let members = agent.members();
    members.into_iter().find(|member| member["name"] == name).unwrap_or_default()
}

/// Returns the index of the lab host that the agent runs on.
fn host_of(agent: &Agent) -> usize {
    let number: usize = agent.name().trim_start_matches("pve-").parse().expect("a number");
    number - 1
}

/// Returns the IP address of `ADDRESS:PORT`.
fn ip_of(text: &str) -> IpAddr {
    let address: std::net::SocketAddr = text.parse().expect("agents write whole addresses");
    address.ip().to_canonical()
}
