//! Multihomed hosts: failover to the best working link, and address changes.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use peerage_tests::netlab::Families;
use peerage_tests::wait::{LATER, eventually};
use peerage_tests::{Agent, Fleet, Lab, Layout, StateReports};
use serde_json::{Value, json};

#[test]
fn traffic_fails_over_to_second_network_and_back() {
    fail_over_and_back(LATER);
}

/// Cuts a node's preferred link and restores it. After each step, a write must arrive within
/// `write_timeout`. Returns the reports since before the cut.
fn fail_over_and_back(write_timeout: Duration) -> Option<StateReports> {
    let lab = Lab::build_or_skip(Layout::with_hosts(3).networks(2).families(Families::V4))?;
    let fleet =
        Fleet::create_from_agents((0..3).map(|host| multihomed_agent(&lab, host)).collect());
    let [first, second] = lab.addresses(1)[..] else { panic!("two networks, two addresses") };
    wait_for_link(&fleet, "pve-2", first, LATER);
    let reports = StateReports::from_now(&fleet);

    let cut = Instant::now();
    lab.cut_link(1, 0);
    fleet[0].set_fields("after/cut", json!({"x": 1}));
    wait_for_document(&fleet[1], "after/cut", write_timeout);
    eprintln!("a write arrived {:?} after its link was cut", cut.elapsed());
    wait_for_link(&fleet, "pve-2", second, LATER);
    eprintln!("all moved to the second network after {:?}", cut.elapsed());

    let restored = Instant::now();
    lab.restore_link(1, 0);

    wait_for_link(&fleet, "pve-2", first, LATER);
    eprintln!("all moved back after {:?}", restored.elapsed());
    fleet[0].set_fields("after/return", json!({"x": 1}));
    wait_for_document(&fleet[1], "after/return", write_timeout);
    Some(reports.finish(&fleet))
}

#[test]
fn running_node_is_reached_after_renumbering() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
    let fleet = Fleet::create_in_lab(&lab);

    lab.renumber(2, 200);

    let new = lab.addresses(2);
    for agent in fleet.iter() {
        eventually(&format!("{} learns the new addresses", agent.name()), LATER, || {
            let member = member_row(agent, "pve-3");
            let listed = member["addresses"].as_array().cloned().unwrap_or_default();
            let ips = listed.iter().filter_map(Value::as_str).map(parse_ip).collect::<Vec<_>>();
            if ips == new { Ok(()) } else { Err(member) }
        });
    }
    fleet[2].set_fields("after/move", json!({"x": 1}));
    fleet.wait_for_fields("after/move", &json!({"x": 1}));
    fleet.wait_all_alive();
}

#[test]
fn restarted_node_is_reached_at_new_address() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
    let mut fleet = Fleet::create_in_lab(&lab);
    fleet.kill_agents(&[2]);
    let mut away = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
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
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
    let mut fleet = Fleet::create_in_lab(&lab);
    fleet.kill_agents(&[1, 2]);
    lab.renumber(1, 201);
    lab.renumber(2, 202);

    fleet[1].restart();
    fleet[2].restart();

    fleet.wait_all_alive();
    fleet[1].set_fields("after/move", json!({"x": 1}));
    fleet.wait_for_fields("after/move", &json!({"x": 1}));
}

#[test]
fn ipv6_only_cluster_works() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(4).families(Families::V6)) else {
        return;
    };
    let mut fleet = Fleet::create_in_lab(&lab);
    fleet[1].set_fields("docs/one", json!({"x": 1}));
    fleet.wait_for_fields("docs/one", &json!({"x": 1}));
    for address in fleet[0].members().iter().flat_map(|m| m["addresses"].as_array()).flatten() {
        assert!(address.as_str().is_some_and(|text| text.starts_with('[')), "{address}");
    }
    fleet.kill_agents(&[3]);
    let mut gone = fleet.take_agent(3);
    fleet.wait_for_member_state("pve-4", &["down"], LATER);
    gone.restart();
    fleet.push(gone);
    fleet.wait_all_alive();
}

#[test]
fn dual_stack_nodes_reach_ipv6_only_node() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
    lab.host(3)
        .run_ip("addr flush dev eth0 scope global\naddr add fd77::99/64 dev eth0 nodad\n")
        .unwrap();
    let fleet = Fleet::create_in_lab(&lab);
    fleet[3].set_fields("docs/one", json!({"x": 1}));
    fleet.wait_for_fields("docs/one", &json!({"x": 1}));
    wait_for_any_link(&fleet, "pve-4", &["fd77::99".parse().unwrap()], LATER);
}

/// Hypervisors often have identical bridge addresses, so an address in a join token can also belong
/// to the joining host. The error must say that, instead of reporting an unexpected remote node.
#[test]
fn join_error_says_if_seed_address_is_the_joiners_own() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2).families(Families::V4)) else {
        return;
    };
    for host in 0..2 {
        let bridge =
            "link add lan1 type bridge\nlink set lan1 up\naddr add 10.10.1.1/24 dev lan1\n";
        lab.host(host).run_ip(bridge).unwrap();
    }
    let mut founder = lab.new_agent(0).args(&["--advertise", "10.10.1.1"]);
    let mut joiner = lab.new_agent(1);
    founder.restart();
    joiner.restart();
    founder.create_cluster("north");
    let token = founder.create_join_token(json!({}));

    let refused = joiner.run_cli(&["join", &token, "--yes"]).assert_exit(1);

    refused.assert_stderr_contains(&["10.10.1.1:4747", "that address belongs to this host"]);
    let me = joiner.status()["node"]["id"].as_str().unwrap()[..8].to_owned();
    assert!(!refused.stderr.contains(&me), "{}", refused.stderr);
}

/// QUIC needs an MTU of 1,228 bytes. With a smaller one, a join fails although ping works, so the
/// error must report the interface's MTU instead of just a timeout.
#[test]
fn join_error_reports_small_mtu() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2).families(Families::V4)) else {
        return;
    };
    lab.host(1).run_ip("link set eth0 mtu 1227\n").unwrap();
    let [mut founder, mut joiner] = [lab.new_agent(0), lab.new_agent(1)];
    founder.restart();
    joiner.restart();
    founder.create_cluster("north");
    let token = founder.create_join_token(json!({}));

    joiner.run_cli(&["join", &token, "--yes"]).assert_exit(1).assert_stderr_contains(&[
        "1227 bytes",
        "1228",
        "MTU",
    ]);

    lab.host(1).run_ip("link set eth0 mtu 1228\n").unwrap();
    joiner.join(&token).expect("that is just enough");
}

/// Returns an agent that advertises its addresses in the order of the lab's networks.
fn multihomed_agent(lab: &Lab, host: usize) -> Agent {
    let addresses = lab.addresses(host).iter().map(ToString::to_string).collect::<Vec<_>>();
    let flags = addresses.iter().flat_map(|address| ["--advertise", address]).collect::<Vec<_>>();
    lab.new_agent(host).args(&flags)
}

/// Waits until every other agent is directly connected to the member at `address`.
#[track_caller]
fn wait_for_link(fleet: &[Agent], name: &str, address: IpAddr, timeout: Duration) {
    wait_for_any_link(fleet, name, &[address], timeout);
}

#[track_caller]
fn wait_for_any_link(fleet: &[Agent], name: &str, addresses: &[IpAddr], timeout: Duration) {
    for agent in fleet.iter().filter(|agent| agent.name() != name) {
        let what = format!("{} reaches {name} at {addresses:?}", agent.name());
        eventually(&what, timeout, || {
            let member = member_row(agent, name);
            let link = member["link"].as_str().map(parse_ip);
            if link.is_some_and(|ip| addresses.contains(&ip)) { Ok(()) } else { Err(member) }
        });
    }
}

#[track_caller]
fn wait_for_document(agent: &Agent, path: &str, timeout: Duration) {
    eventually(&format!("{} reads {path}", agent.name()), timeout, || {
        match agent.document_fields(path) {
            Value::Null => Err("nothing there"),
            _ => Ok(()),
        }
    });
}

/// Returns the agent's member list entry for `name`.
fn member_row(agent: &Agent, name: &str) -> Value {
    let members = agent.members();
    members.into_iter().find(|member| member["name"] == name).unwrap_or_default()
}

/// Returns the IP address of `ADDRESS:PORT`.
fn parse_ip(text: &str) -> IpAddr {
    let address: std::net::SocketAddr = text.parse().expect("agents write whole addresses");
    address.ip().to_canonical()
}

/// More nodes, and limits on real time. `agent_sim` checks the same in virtual time.
mod long {
    use super::*;

    /// Maximum latency of a write after its preferred link is cut.
    const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

    #[test]
    fn failover_is_prompt_and_causes_no_false_positive() {
        if let Some(reports) = fail_over_and_back(FAILOVER_TIMEOUT) {
            assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
        }
    }

    #[test]
    fn network_outage_causes_no_false_positive() {
        let Some(lab) =
            Lab::build_or_skip(Layout::with_hosts(4).networks(2).families(Families::V4))
        else {
            return;
        };
        let fleet =
            Fleet::create_from_agents((0..4).map(|host| multihomed_agent(&lab, host)).collect());
        for agent in fleet.iter() {
            let host = lab_host_index(agent);
            wait_for_link(&fleet, agent.name(), lab.addresses(host)[0], LATER);
        }
        let mut reports = StateReports::from_now(&fleet);

        (0..4).for_each(|host| lab.cut_link(host, 0));

        for agent in fleet.iter() {
            wait_for_link(&fleet, agent.name(), lab.addresses(lab_host_index(agent))[1], LATER);
        }
        fleet[3].set_fields("after/cut", json!({"x": 1}));
        fleet.wait_for_fields("after/cut", &json!({"x": 1}));
        reports.assert_none_down(&fleet);
    }

    /// Returns the index of the lab host that the agent runs on.
    fn lab_host_index(agent: &Agent) -> usize {
        let number: usize = agent.name().trim_start_matches("pve-").parse().expect("a number");
        number - 1
    }
}
