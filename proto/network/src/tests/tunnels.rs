use std::net::IpAddr;
use std::time::Duration;

use serde_json::json;

use super::{cluster_of_a, documents, host, new_vnet};
use crate::*;

/// Runs the monitor in virtual time, as the agent does.
struct Simulation {
    cluster: Cluster,
    monitor: TunnelMonitor,
    now: Duration,
}

impl Simulation {
    fn new(cluster: Cluster) -> Self {
        Self { cluster, monitor: TunnelMonitor::default(), now: Duration::ZERO }
    }

    /// Waits for the next round and runs it. Returns the number of probes and the state.
    fn round(&mut self, outcome: impl Fn(IpAddr) -> ProbeOutcome) -> (usize, TunnelState) {
        let all = documents(json!({"z": {"type": "vxlan"}, "lan": new_vnet("z", 7)}));
        let tunnels = plan_for_host(&all, &self.cluster).tunnels;
        self.monitor.update(&tunnels);
        self.now += if self.monitor.is_urgent(&tunnels) {
            Duration::from_millis(250)
        } else {
            CHECK_INTERVAL
        };
        let probes = self.monitor.start_round(&tunnels, self.now);
        let outcomes = Vec::from_iter(probes.iter().map(|probe| outcome(probe.address)));
        if outcomes.contains(&ProbeOutcome::Lost) {
            self.now += Duration::from_millis(1500);
        }
        self.monitor.end_round(&outcomes, self.now);
        self.cluster.endpoints = self.monitor.endpoints();
        (probes.len(), self.monitor.states(&tunnels).remove("lan").unwrap())
    }

    /// Runs rounds until the state is not pending.
    fn settle(&mut self, outcome: impl Fn(IpAddr) -> ProbeOutcome) -> TunnelState {
        let mut states = (0..200).map(|_| self.round(&outcome).1);
        states.find(|state| *state != TunnelState::Pending).unwrap()
    }

    fn endpoint(&self, name: &str) -> String {
        self.cluster.endpoints["lan"][&format!("id-{name}")].to_string()
    }
}

fn lost_at(lost: &str) -> impl Fn(IpAddr) -> ProbeOutcome {
    move |address| {
        if address.to_string() == lost { ProbeOutcome::Lost } else { ProbeOutcome::Answered }
    }
}

#[test]
fn broken_tunnel_is_reported_within_15_seconds() {
    let mut simulation = Simulation::new(cluster_of_a());
    assert_eq!(simulation.settle(lost_at("")), TunnelState::Working);
    let broken_at = simulation.now;
    let TunnelState::Failed(why) = simulation.settle(lost_at("10.0.0.3")) else { panic!() };
    assert!(
        why.contains("from c (10.0.0.3):") && simulation.now - broken_at < Duration::from_secs(15)
    );

    simulation.cluster.others[1].is_offline = true;
    assert_eq!(simulation.settle(lost_at("10.0.0.3")), TunnelState::Working);
}

#[test]
fn new_peer_has_time_to_set_up_its_end() {
    let mut simulation = Simulation::new(cluster_of_a());
    assert!((0..4).all(|_| simulation.round(lost_at("10.0.0.3")).1 == TunnelState::Pending));
    assert!(matches!(simulation.settle(lost_at("10.0.0.3")), TunnelState::Failed(_)));
}

#[test]
fn tunnel_moves_only_to_an_address_that_answers() {
    let mut cluster = cluster_of_a();
    cluster.others = vec![Host {
        mesh_path: "10.1.0.2".parse().ok(),
        ..host("b", "10.0.0.2 10.1.0.2 10.2.0.2")
    }];
    let mut simulation = Simulation::new(cluster);
    simulation.settle(lost_at(""));
    assert_eq!(simulation.endpoint("b"), "10.1.0.2");

    (0..10).for_each(|_| drop(simulation.round(|_| ProbeOutcome::Lost)));
    assert_eq!(simulation.endpoint("b"), "10.1.0.2");
    let only_third = |address: IpAddr| {
        if address.to_string() == "10.2.0.2" { ProbeOutcome::Answered } else { ProbeOutcome::Lost }
    };
    (0..10).for_each(|_| drop(simulation.round(only_third)));
    assert_eq!(
        (simulation.settle(only_third), &*simulation.endpoint("b")),
        (TunnelState::Working, "10.2.0.2")
    );

    (0..2).for_each(|_| drop(simulation.round(lost_at(""))));
    assert_eq!(simulation.endpoint("b"), "10.1.0.2");
}

#[test]
fn probes_of_a_round_do_not_grow_with_the_cluster() {
    let mut cluster = cluster_of_a();
    let member =
        |n: u32| host(&n.to_string(), &format!("192.168.{0}.{1} 100.64.{0}.{1}", n / 250, n % 250));
    cluster.others = (1..1000).map(member).collect();
    cluster.others[0].mesh_path = "100.64.0.1".parse().ok();
    let mut simulation = Simulation::new(cluster);
    let rounds = Vec::from_iter((0..34).map(|_| simulation.round(lost_at(""))));
    assert!(rounds.iter().all(|(probes, _)| *probes <= 32));
    assert_eq!((&rounds[29].1, &rounds[33].1), (&TunnelState::Pending, &TunnelState::Working));
    // The mesh has no connection to this member, but reaches another in the same network.
    assert_eq!(simulation.endpoint("999"), "100.64.3.249");
}

#[test]
fn name_in_peers_that_is_no_member_is_a_problem() {
    let all = json!({"z": {"type": "vxlan", "peers": ["a", "b", "pve.example.org"]}, "lan": new_vnet("z", 7)});
    let problems = plan_for_host(&documents(all), &cluster_of_a()).problems;
    assert!(["z", "lan"].iter().all(|id| problems[*id].contains("DNS names are not resolved")));
}

#[test]
fn zone_alone_reports_an_unknown_name_and_an_omitted_node_fails() {
    let alone = json!({"z": {"type": "vxlan", "peers": ["pve.example.org"]}});
    assert!(plan_for_host(&documents(alone), &cluster_of_a()).problems.contains_key("z"));
    let problems_with = |peers: &[&str]| {
        let all = json!({"z": {"type": "vxlan", "peers": peers}, "lan": new_vnet("z", 7)});
        plan_for_host(&documents(all), &cluster_of_a()).problems
    };
    assert!(problems_with(&["b", "c"])["lan"].contains("not in the zone's `peers`"));
    assert!(
        problems_with(&["10.0.0.1", "c"]).is_empty() && problems_with(&["192.0.2.1"]).is_empty()
    );
}

#[test]
fn peer_stays_after_a_rename() {
    let all =
        documents(json!({"z": {"type": "vxlan", "peers": ["a", "b"]}, "lan": new_vnet("z", 7)}));
    let mut cluster = cluster_of_a();
    let mut checkpoint = Checkpoint::default();
    checkpoint.track_peer_names(&all, &mut cluster);
    let before = plan_for_host(&all, &cluster).plan;
    let mut renamed = cluster_of_a();
    renamed.others[0].name = "other".to_owned();
    checkpoint.track_peer_names(&all, &mut renamed);
    assert_eq!(plan_for_host(&all, &renamed).plan, before);
}

#[test]
fn peer_with_only_dns_names_keeps_its_last_address() {
    let mut cluster = cluster_of_a();
    cluster.others =
        vec![Host { addresses: Vec::new(), mesh_path: "10.0.0.2".parse().ok(), ..host("b", "::") }];
    let mut simulation = Simulation::new(cluster);
    simulation.settle(lost_at(""));
    simulation.cluster.others[0].mesh_path = None;
    simulation.settle(lost_at(""));
    assert_eq!(simulation.endpoint("b"), "10.0.0.2");
}
