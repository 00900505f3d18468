//! Random edits, joins, partitions, address losses and boots on three hosts. After each, no host stays
//! cut off, and a vnet that is active everywhere carries full-size packets between all nodes.
//!
//! `PEERAGE_NETWORK_SEED` selects the sequence. The timing of the agents is real, and varies.

use peerage_tests::netlab::NetworkFault;
use peerage_tests::wait::{LATER, until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::site::{Site, wait_for_ping};

const HOSTS: usize = 3;

/// The number of steps after which the faults of the MTU are removed.
const STEPS_PER_RECOVERY: usize = 5;

mod long {
    #[test]
    fn random_seed() {
        let seed = std::env::var("PEERAGE_NETWORK_SEED").map(|seed| seed.parse().unwrap());
        super::run(seed.unwrap_or_else(|_| rand::random()), 60);
    }

    #[test]
    fn hosts_stay_reachable_and_active_means_that_packets_arrive() {
        super::run(
            std::env::var("PEERAGE_NETWORK_SEED").map_or(1, |seed| seed.parse().unwrap()),
            15,
        );
    }
}

fn run(seed: u64, steps: usize) {
    let Some(mut site) = Site::ipv4(HOSTS, HOSTS - 1) else { return };
    println!("PEERAGE_NETWORK_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    site.add_overlay();
    let join_at = rng.random_range(0..steps / 2);
    for step in 0..steps {
        if step == join_at {
            site.join();
        }
        take_step(&mut site, &mut rng);
        assert_connected(&site);
        check_guests(&site);
        // Otherwise the vnet could stay failed, which proves nothing.
        if step % STEPS_PER_RECOVERY == STEPS_PER_RECOVERY - 1 {
            site.lab.set_path_mtu(1, 0, 1500);
            site.set("overlay", json!({"mtu": 1450}));
            site.wait_until_active("lan");
            until("the vnet recovers", LATER, || check_guests(&site), |is_active| *is_active);
        }
    }
}

fn take_step(site: &mut Site, rng: &mut StdRng) {
    let host = rng.random_range(0..site.helpers.len());
    let edit = random_edit(rng, host);
    let kind = rng.random_range(0..8);
    println!("step of kind {kind} on host {host}, with {edit:?}");
    let write = |site: &Site| {
        drop(site.fleet[host].try_set_fields(&format!("network/{}", edit.0), edit.1.clone()))
    };
    match kind {
        0 => {
            site.lab.inject(NetworkFault::PairCut(host, (host + 1) % HOSTS));
            site.lab.inject(NetworkFault::PairCut(host, (host + 2) % HOSTS));
            write(site);
            site.wait_for_output(
                host,
                &format!("ping -c 2 10.77.0.{} ; true", (host + 1) % HOSTS + 1),
                " 0 received",
            );
            site.lab.heal();
        }
        1 => {
            // The edit meets a host whose uplink looks unused.
            let address = site.lab.addresses(host)[0];
            site.shell(host, "ip -4 address flush dev eth0");
            write(site);
            site.shell(host, &format!("sleep 3; ip address add {address}/16 dev eth0"));
        }
        2 => {
            write(site);
            site.boot(host);
            site.start_services(host);
        }
        3 => site.lab.set_path_mtu(1, 0, *[1400, 1500, 1500].choose(rng).unwrap()),
        _ => write(site),
    }
}

/// Returns an edit. Half of them would cut a host off.
fn random_edit(rng: &mut StdRng, host: usize) -> (&'static str, Value) {
    let (nodes, comment) = ([format!("pve-{}", host + 1)], rng.random::<u16>().to_string());
    let subnet = |cidr: &str, gateway: &str| json!({"type": "subnet", "vnet": "lan", "cidr": cidr, "gateway": gateway, "snat": true, "comment": comment});
    match rng.random_range(0..8) {
        0 | 1 => {
            ("uplink", json!({"type": "bridge", "bridge_ports": ["eth0"], "comment": comment}))
        }
        2 => ("lan4", subnet("10.77.0.0/24", "10.77.0.200")),
        3 => (
            "shadow",
            json!({"type": "bridge", "cidr": "10.77.0.100/25", "nodes": nodes, "comment": comment}),
        ),
        4 => ("lan4", subnet("10.5.0.0/24", "10.5.0.1")),
        5 => ("lan", json!({"tag": rng.random_range(100..103)})),
        6 => ("overlay", json!({"mtu": *[1300, 1450, 1450, 1500].choose(rng).unwrap()})),
        _ => ("overlay", json!({"vxlan-port": rng.random_range(4789..4791)})),
    }
}

fn assert_connected(site: &Site) {
    let members = site.helpers.len();
    for (host, agent) in site.fleet.iter().enumerate() {
        wait_for_ping(
            site.lab.host(host),
            &site.lab.addresses((host + 1) % members)[0].to_string(),
        );
        let is_complete =
            |all: &Vec<Value>| all.iter().filter(|it| it["state"] == "alive").count() == members;
        until("all members are alive", LATER, || agent.members(), is_complete);
    }
}

/// Waits until the vnet has failed on some node, or is active and carries full-size packets. A status
/// that is out of date must therefore be corrected. Returns whether it is active.
fn check_guests(site: &Site) -> bool {
    let members = site.helpers.len();
    let observe = || {
        let states = site.states("lan");
        let is_active = states.len() == members && states.iter().all(|it| it["state"] == "active");
        (is_active && exchange_full_size_packets(site), states)
    };
    let is_settled = |(works, states): &(bool, Vec<Value>)| {
        *works || states.iter().any(|it| it["state"] == "failed")
    };
    until("the status is true", LATER, observe, is_settled).0
}

fn exchange_full_size_packets(site: &Site) -> bool {
    let hosts = 0..site.helpers.len();
    let guests = Vec::from_iter(
        hosts.clone().map(|host| site.attach_guest(host, "lan", &format!("10.6.0.1{host}/24"))),
    );
    guests.iter().all(|guest| {
        let size = "$(($(ip link show dev eth0 | grep -o 'mtu [0-9]*' | cut -c 5-) - 28))";
        hosts.clone().all(|to| super::site::pings(guest, &format!("-M do -s {size} 10.6.0.1{to}")))
    })
}
