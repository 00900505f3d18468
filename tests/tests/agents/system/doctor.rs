//! `peerage doctor` names faults of the network and the clock.

use peerage_tests::netlab::{Lab, Layout};
use peerage_tests::programs::faketime;
use peerage_tests::{Agent, Fleet};

use crate::monitor::doctor::assert_diagnosed;

#[test]
fn firewalls_in_both_directions_and_a_small_mtu_are_named() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2)) else { return };
    let fleet = Fleet::create_in_lab(&lab);
    let filter = |hook: &str, rule: &str| {
        let table = format!(
            "table inet doctor {{\nchain c {{\ntype filter hook {hook} priority 0;\n{rule}\n}}\n}}"
        );
        lab.host(1)
            .run_nft(&format!("add table inet doctor\ndelete table inet doctor\n{table}\n"))
            .unwrap();
    };
    // The established connection keeps working, as it does behind a stateful firewall.
    filter("input", "udp dport 4747 udp sport != 4747 drop");
    assert_diagnosed(&fleet[1], &[], "FAILED", "UDP from pve-1 to pve-2");
    filter("output", "udp dport 4747 udp sport != 4747 drop");
    assert_diagnosed(&fleet[1], &[], "FAILED", "the firewall of pve-2 blocks outgoing UDP");
    filter("output", "");
    lab.set_path_mtu(1, 0, 1400);
    assert_diagnosed(&fleet[0], &[], "WARNING", "packets of 1500 bytes from pve-1 to pve-2");
    lab.set_path_mtu(1, 0, 1100);
    assert_diagnosed(&fleet[0], &[], "FAILED", "small packets from pve-1 reach pve-2");
}

#[test]
fn wrong_clock_is_named() {
    let library = faketime::libfaketime_path();
    let fleet = Fleet::create_from_agents(
        ["pve-1", "pve-2", "pve-3"].map(|name| Agent::new(name).with_fake_clock(&library)).into(),
    );
    fleet[2].set_clock_offset("+20s");
    assert_diagnosed(&fleet[0], &["--all"], "FAILED", "clock on pve-3");
}

#[test]
fn listen_address_that_is_gone_is_named() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(1)) else { return };
    lab.host(0).run_ip("address add 10.99.0.1/32 dev lo\n").unwrap();
    let mut agent = lab.new_agent(0).with_config("listen = \"10.99.0.1:4747\"\n");
    agent.restart();
    lab.host(0).run_ip("address del 10.99.0.1/32 dev lo\n").unwrap();
    assert_diagnosed(&agent, &[], "FAILED", "listens on 10.99.0.1:4747, but this host no longer");
}
