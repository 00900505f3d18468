//! A host keeps its own connectivity: refusals, boots and rollbacks.

use peerage_tests::netlab::{Families, Layout};
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::{Site, build_lab, pings, wait_for_ping};
use crate::api::time_limits::retry_with_longer_limits;

#[test]
fn devices_of_the_host_are_left_alone() {
    let Some(site) = Site::start(Layout::with_hosts(1), 1) else { return };
    let host = site.lab.host(0);
    let devices = "link add name own type bridge\nlink add name spare up type veth peer name uplink\n\
                   link set uplink up\nlink add name spare2 type veth\nlink set veth0 up\nroute add default dev uplink";
    host.run_ip(devices).unwrap();
    site.set("own", json!({"type": "bridge", "mtu": 9000}));
    site.wait_for_reason(0, "own", "that peerage did not create");
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth0"]}));
    site.wait_for_reason(0, "br0", "may be its cluster link");
    site.set("br0", json!({"bridge_ports": ["uplink"]}));
    site.wait_for_reason(0, "br0", "default route");
    site.set(
        "br0",
        json!({"bridge_ports": ["spare2"], "cidr": "10.77.0.130/25", "nodes": ["pve-1"]}),
    );
    site.wait_for_reason(0, "br0", "overlaps 10.77.0.1/16");

    site.set("br0", json!({"bridge_ports": ["spare2"], "cidr": "10.8.0.2/24", "gateway": "10.8.0.1", "nodes": ["pve-1"]}));
    site.wait_for_reason(0, "br0", "null");
    site.wait_for_output(0, "ip route show default | head -n 1", "default dev uplink");
    site.wait_for_output(0, "ip route show default", "via 10.8.0.1 dev br0");
    let _guest = site.attach_guest(0, "br0", "10.8.0.3/24");
    site.set("br0", json!({"bridge_ports": []}));
    site.wait_for_output(
        0,
        "echo ports $(ip -brief link show master br0 | cut -c 1-5)",
        "ports guest\n",
    );

    for id in ["network/own", "network/br0"] {
        site.fleet[0].run_cli(&["settings", "unset", id]).assert_exit(0);
    }
    site.wait_for_output(0, "ip link show dev br0", "does not exist");
    site.wait_for_output(0, "ip link show dev own", "mtu 1500");
}

#[test]
fn refusal_of_an_uplink_holds_until_the_document_is_edited() {
    let Some(mut site) = Site::ipv4(2, 2) else { return };
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth0"], "nodes": ["pve-2"]}));
    site.wait_for_reason(1, "br0", "may be its cluster link");

    site.shell(1, "ip address flush dev eth0");
    site.fleet[1].kill();
    site.fleet[1].restart();
    site.wait_for_round(1, "br0");
    assert!(!site.shell(1, "ip link show dev eth0").contains("master"));

    site.boot(1);
    assert!(!site.shell(1, "ip link show dev eth0").contains("master"));
    wait_for_ping(site.lab.host(0), "10.77.0.2");
}

#[test]
fn boot_restores_only_what_was_applied() {
    let Some(mut site) = Site::ipv4(2, 1) else { return };
    site.add_simple_zone();
    site.add_subnet("own-lan", "lan", 77, json!({}));
    site.add_subnet("good", "lan", 5, json!({"snat": true}));
    site.wait_for_reason(0, "own-lan", "overlaps 10.77.0.1/16 on this host's eth0");
    site.wait_for_reason(0, "good", "null");

    site.boot(0);
    let addresses = site.shell(0, "ip address show dev lan");
    assert!(addresses.contains("10.5.0.1") && !addresses.contains("10.77."), "{addresses}");
    // The agent does not run, and the other host has no route to the subnet.
    wait_for_ping(&site.attach_guest(0, "lan", "10.5.0.9/24"), "10.77.0.2");
}

#[test]
fn subnet_shadows_no_route_and_no_member() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.shell(
        0,
        "ip route add 10.6.0.0/16 via 10.77.0.254; ip route add 10.7.0.9 dev eth0 table 52",
    );
    site.shell(1, "ip address add 10.8.0.2/32 dev eth0");
    until(
        "it is a link",
        LATER,
        || json!(site.fleet[0].members()).to_string(),
        |it| it.contains("10.8.0.2"),
    );
    site.add_simple_zone();
    for (n, reason) in
        [(6, "route to 10.6.0.0/16"), (7, "route to 10.7.0.9/32"), (8, "a member's address")]
    {
        site.add_subnet(&format!("s{n}"), "lan", n, json!({}));
        site.wait_for_reason(0, &format!("s{n}"), reason);
    }
    assert!(!site.shell(0, "ip address show dev lan").contains("inet "));
}

#[test]
fn what_the_host_begins_to_need_is_given_back() {
    let Some(lab) = build_lab(Layout::with_hosts(1).networks(2).families(Families::V4)) else {
        return;
    };
    lab.host(0).run_ip("address flush dev eth1").unwrap();
    let site = Site::in_lab(lab, 1);
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({}));
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth1"]}));
    ["lan4", "br0"].into_iter().for_each(|id| site.wait_until_active(id));

    site.shell(
        0,
        "ip address add 10.9.0.2/24 dev eth1; ip route add default via 10.9.0.1 dev eth1",
    );
    site.wait_for_reason(0, "br0", "eth1 was released");
    assert!(!site.shell(0, "ip link show dev eth1").contains("master"));

    site.shell(
        0,
        "ip address add 10.5.0.20/24 dev eth0; ip route replace default via 10.5.0.254 dev eth0",
    );
    site.wait_for_reason(0, "lan4", "retries when this document is edited");
    assert!(!site.shell(0, "ip address show dev lan").contains("10.5.0.1"));
}

#[test]
fn address_of_the_administrator_survives_a_repair_and_a_removal() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.set("br0", json!({"type": "bridge", "nodes": ["pve-2"]}));
    site.wait_for_reason(1, "br0", "null");
    site.shell(1, "ip link set dev eth0 master br0; ip address flush dev eth0; ip address add 10.77.0.2/16 dev br0");
    site.wait_for_round(1, "br0");
    wait_for_ping(site.lab.host(1), "10.77.0.1");

    site.fleet[0].run_cli(&["settings", "unset", "network/br0"]).assert_exit(0);
    site.wait_for_reason(1, "br0", "br0 is not deleted");
    site.shell(1, "ip link set dev eth0 nomaster; ip address add 10.77.0.2/16 dev eth0; ip address flush dev br0");
    site.wait_for_output(1, "ip link show dev br0", "does not exist");
}

#[test]
fn port_with_a_route_is_refused_and_a_later_member_in_a_subnet_is_pointed_out() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.shell(0, "ip link add name fabric up type veth; ip route add 10.9.0.0/16 dev fabric");
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["fabric"], "nodes": ["pve-1"]}));
    site.wait_for_reason(0, "br0", "has a route to 10.9.0.0/16");

    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({"nodes": ["pve-1"]}));
    site.wait_for_reason(0, "lan4", "null");
    site.shell(1, "ip address add 10.5.0.7/32 dev eth0");
    until(
        "it is a warning",
        LATER,
        || json!(site.states("lan4")).to_string(),
        |it| it.contains("contains 10.5.0.7"),
    );
}

/// Returns three nodes. The third reaches the second only through the bridge `br0`, and the first
/// through a network card, so that it loses one peer of two without the bridge.
fn site_with_a_peer_behind_a_bridge() -> Option<Site> {
    let lab = build_lab(Layout::with_hosts(3).networks(2).families(Families::V4))?;
    lab.host(0).run_ip("address flush dev eth1").unwrap();
    lab.host(2).run_ip("address flush dev eth1").unwrap();
    let site = Site::in_lab(lab, 3);
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth1"], "cidr": "10.78.0.3/16", "nodes": ["pve-3"]}));
    site.wait_for_reason(2, "br0", "null");
    site.shell(1, "nft 'table ip own { chain in { type filter hook input priority 0; ip saddr 10.77.0.3 drop; }; }'");
    let path = || site.fleet[2].run_cli(&["links", "--json"]).json()["peers"].to_string();
    until("the peer is reached through the bridge", LATER, path, |it| {
        it.contains(r#""address":"10.78.0.2"#)
    });
    Some(site)
}

#[test]
fn change_that_loses_one_peer_is_rolled_back() {
    let Some(site) = site_with_a_peer_behind_a_bridge() else { return };
    site.set("br0", json!({"bridge_ports": []}));

    site.wait_for_reason(2, "br0", "rolled the change back");
    assert!(pings(site.lab.host(2), "10.78.0.2"));
    let notices = || site.fleet[2].status()["notices"].to_string();
    until("it is a warning", LATER, notices, |notices| notices.contains("network/br0"));
    site.add_simple_zone();
    site.wait_for_reason(2, "lan", "null");
    site.wait_for_reason(2, "br0", "rolled the change back");
    site.set("br0", json!({"bridge_ports": ["eth1"]}));
    site.wait_for_reason(2, "br0", "null");
}

#[test]
fn repair_that_cuts_a_node_off_is_rolled_back() {
    let Some(site) = Site::ipv4(3, 3) else { return };
    site.set(
        "br0",
        json!({"type": "bridge", "cidr": "10.9.0.3/24", "gateway": "10.9.0.1", "nodes": ["pve-3"]}),
    );
    site.wait_for_reason(2, "br0", "null");
    // The host now reaches its peers through a default route that peerage's own one overrides.
    site.fleet[2].pause();
    let worse_default = "route delete default dev br0\nroute add default dev eth0 metric 60000\n\
                         route delete 10.77.0.0/16 dev eth0";
    site.lab.host(2).run_ip(worse_default).unwrap();
    site.fleet[2].resume();

    site.wait_for_reason(2, "br0", "rolled a repair back");
    assert!(pings(site.lab.host(2), "10.77.0.1"));
}

#[test]
fn guests_are_reattached_after_a_trial() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 6, json!({}));
    let guest = site.attach_guest(0, "lan", "10.6.0.9/24");
    retry_with_longer_limits("the bridge is removed during the trial", |seconds| {
        let duration = format!("{seconds}s");
        let trial = ["settings", "try", "network/lan", "disable=true", "--for", &duration];
        site.fleet[0].run_cli(&trial).assert_exit(0);
        let is_removed = || site.lab.host(0).run_shell("ip link show dev lan").is_err();
        let is_over = || site.fleet[0].document_fields("network/lan")["disable"] != true;
        let state = || (is_removed(), is_over());
        until("it is removed, or the trial ends", LATER, state, |it| it.0 || it.1).0
    });
    wait_for_ping(&guest, "10.6.0.1");
}

mod long {
    use super::*;

    #[test]
    fn change_is_tried_again_if_the_peer_stays_silent() {
        let Some(site) = Site::ipv4(2, 2) else { return };
        site.set("local", json!({"type": "simple"}));
        site.wait_until_active("local");
        // The peer's packets stop arriving with the first subnet, because its table of NAT replaces this one.
        site.shell(0, "nft 'table inet peerage_sdn { chain own { type filter hook input priority -9; meta mark set 1; }; }; \
            table ip own { chain in { type filter hook input priority 0; ip saddr 10.77.0.2 meta mark 0 drop; }; }'");
        site.set("lan", json!({"type": "vnet", "zone": "local"}));
        site.add_subnet("lan4", "lan", 5, json!({"snat": true, "nodes": ["pve-1"]}));

        until(
            "it is rolled back",
            LATER,
            || site.fleet[0].log_tail(),
            |log| log.contains("is rolled back"),
        );
        site.wait_for_reason(0, "lan4", "null");
        assert!(site.shell(0, "ip address show dev lan").contains("10.5.0.1"));
    }

    #[test]
    fn new_port_waits_while_the_host_has_no_network() {
        let Some(mut site) = Site::ipv4(2, 2) else { return };
        site.helpers[1].kill();
        site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth0"], "nodes": ["pve-2"]}));
        site.wait_for_reason(1, "br0", "helper");
        site.shell(1, "ip address flush dev eth0");
        site.helpers[1].start();
        site.wait_for_reason(1, "br0", "may be the uplink");
        assert!(!site.shell(1, "ip link show dev eth0").contains("master"));
    }

    #[test]
    fn change_is_not_kept_if_the_agent_dies_before_it_is_verified() {
        let Some(mut site) = site_with_a_peer_behind_a_bridge() else { return };
        site.set("br0", json!({"bridge_ports": []}));
        let is_released = || !site.shell(2, "ip link show dev eth1").contains("master");
        let state = || (is_released(), site.fleet[2].reason_not_applied("network/br0").to_string());
        until("the port is released", LATER, state, |(released, reason)| {
            *released || reason.contains("rolled")
        });
        site.boot(2);
        assert!(site.shell(2, "ip link show dev eth1").contains("master br0"));
        site.start_services(2);
        site.wait_for_reason(2, "br0", "rolled the change back");
        wait_for_ping(site.lab.host(2), "10.78.0.2");
    }
}
