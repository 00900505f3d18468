//! Plain VXLAN tunnels: their addresses, their MTU, and the probes behind their status.

use peerage_tests::netlab::{Families, Layout};
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::{Site, build_lab, pings, shell, wait_for_ping};

/// Waits until `lan` is active, and checks that its guests then exchange packets of this size.
#[track_caller]
fn assert_carries(site: &Site, mtu: u32) {
    site.wait_until_active("lan");
    let guests = [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
    (0..2).for_each(|host| {
        site.wait_for_output(host, "ip link show dev lan", &format!("mtu {mtu} "))
    });
    wait_for_ping(&guests[0], &format!("-M do -s {} 10.5.0.11", mtu - 28));
}

#[test]
fn vxlan_connects_guests_and_follows_the_membership() {
    let Some(mut site) = Site::start(Layout::with_hosts(4), 3) else { return };
    site.add_plain_overlay();
    site.set(
        "lan4",
        json!({"type": "subnet", "vnet": "lan", "cidr": "10.5.0.0/24", "gateway": "10.5.0.254"}),
    );
    let guests =
        [0, 1, 2].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.{}/24", host + 1)));
    for guest in &guests {
        // 1,422 bytes of payload fill the MTU of 1,450.
        ["1", "2", "3", "254"]
            .iter()
            .for_each(|to| wait_for_ping(guest, &format!("-M do -s 1422 10.5.0.{to}")));
    }
    site.wait_for_output(0, "ip link show dev lan", "mtu 1450");
    site.wait_for_reason(0, "lan4", "null");

    site.join();
    let newest = site.attach_guest(3, "lan", "10.5.0.4/24");
    wait_for_ping(&guests[0], "10.5.0.4");

    site.lab.renumber(3, 44);
    site.wait_for_output(0, "bridge fdb show dev pvx100", "dst 10.77.0.44 ");
    wait_for_ping(&guests[0], "10.5.0.4");
    site.lab.host(3).run_ip("link delete dev pvx100").unwrap();
    wait_for_ping(&newest, "10.5.0.2");

    // A leave is refused until the node reaches a member from its new address.
    let leave = || site.fleet[3].run_cli(&["leave", "--yes"]).code;
    until("it leaves", LATER, leave, |code| *code == 0);
    // Only the flood entry is checked. The kernel learns the others again from any frame that the
    // leaving host sends before it removes its tunnel, and ages them out.
    let flood_entries =
        "bridge fdb show dev pvx100 | grep -c ^00:00:00:00:00:00.dst.10.77.0.44; true";
    site.wait_for_output(0, flood_entries, "0\n");
    site.set("overlay", json!({"disable": true}));
    site.wait_for_output(1, "ip -oneline link | wc -l", "3\n");
}

#[test]
fn vxlan_runs_over_ipv6() {
    let Some(mut site) = Site::start(Layout::with_hosts(2).families(Families::V6), 2) else {
        return;
    };
    site.add_plain_overlay();
    let guests =
        [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.{}/24", host + 1)));
    // The gateway's address must not become an IPv4 link of the nodes.
    site.set(
        "lan4",
        json!({"type": "subnet", "vnet": "lan", "cidr": "10.5.0.0/24", "gateway": "10.5.0.254"}),
    );
    wait_for_ping(&guests[1], "10.5.0.254");
    site.fleet[1].kill();
    site.fleet[1].restart();
    assert!(
        !site.fleet[1].run_cli(&["links", "--json"]).assert_exit(0).stdout.contains("10.5.0.254")
    );
    wait_for_ping(&guests[0], "10.5.0.2");
    site.wait_for_output(0, "ip link show dev lan", "mtu 1430");
    site.wait_until_active("lan");
}

#[test]
fn address_that_all_hosts_have_is_no_endpoint() {
    let Some(lab) = build_lab(Layout::with_hosts(2).networks(2).families(Families::V4)) else {
        return;
    };
    for host in 0..2 {
        lab.host(host).run_ip("address flush dev eth0\naddress add 10.0.2.15/24 dev eth0").unwrap();
    }
    let site = Site::in_lab(lab, 2);
    site.add_plain_overlay();
    assert_carries(&site, 1450);
}

#[test]
fn tunnel_between_sites_uses_the_vpn_and_its_mtu() {
    let Some(lab) = build_lab(Layout::with_hosts(2).networks(2).families(Families::V4)) else {
        return;
    };
    for host in 0..2 {
        let own_lan = format!("address flush dev eth0\naddress add 192.168.{host}.10/24 dev eth0");
        lab.host(host)
            .run_ip(&format!("{own_lan}\nroute add default via 192.168.{host}.1"))
            .unwrap();
        lab.set_interface_mtu(host, 1, 1420);
    }
    let site = Site::in_lab(lab, 2);
    site.add_plain_overlay();
    assert_carries(&site, 1370);
}

#[test]
fn tunnel_sends_from_the_link_of_its_node() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.shell(1, "ip address add 10.77.0.42/16 dev eth0");
    site.shell(0, "nft 'table ip own { chain in { type filter hook input priority 0; udp dport 4789 ip saddr != 10.77.0.42 drop; }; }'");
    site.fleet[1].run_cli(&["links", "set", "10.77.0.42"]).assert_exit(0);
    site.add_plain_overlay();
    assert_carries(&site, 1450);
}

/// projectcalico/felix#2494: the address that a tunnel used is gone.
#[test]
fn tunnel_fails_over_to_another_network() {
    let Some(site) = Site::start(Layout::with_hosts(2).networks(2).families(Families::V4), 2)
    else {
        return;
    };
    site.add_plain_overlay();
    site.wait_until_active("lan");
    let guests = [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
    wait_for_ping(&guests[0], "10.5.0.11");
    site.lab.cut_link(1, 0);
    site.wait_for_output(0, "bridge fdb show dev pvx100", "00:00:00:00:00:00 dst 10.78.0.2 ");
    wait_for_ping(&guests[0], "10.5.0.11");
    site.wait_until_active("lan");
}

/// canonical/lxd#11919 and lxc/lxc#604: a bridge took its MTU and its MAC address from a guest's port.
#[test]
fn guest_changes_neither_the_mtu_nor_the_mac_address_of_a_bridge() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    site.add_simple_zone();
    site.wait_until_active("lan");
    site.fleet[0].pause();
    let describe = "ip -json link show dev lan | tr , '\\n' | grep -E '\"(mtu|address)\"'";
    let before = site.shell(0, describe);
    site.shell(0, "ip link add name small mtu 1300 address 00:00:00:00:00:02 master lan type veth");
    assert_eq!(site.shell(0, describe), before);
    site.fleet[0].resume();
}

/// cilium/cilium#2925: another overlay has the port.
#[test]
fn other_overlay_on_the_host_is_named() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    site.shell(0, "ip link add name flannel up type vxlan id 100 dstport 4789");
    site.add_plain_overlay();
    site.wait_for_reason(0, "lan", "flannel already uses the VXLAN tag 100");
    site.shell(0, "ip link delete flannel; ip link delete pvx100; ip link add name cilium up type vxlan external dstport 4789");
    site.wait_for_reason(0, "lan", "uses UDP port 4789");
    site.set("overlay", json!({"vxlan-port": 4790}));
    site.wait_until_active("lan");
}

#[test]
fn probes_do_not_reach_the_guests() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_plain_overlay();
    let guest = site.attach_guest(1, "lan", "10.5.0.11/24");
    shell(
        &guest,
        "nft 'table netdev count { chain in { type filter hook ingress device eth0 priority 0; ether type arp counter; }; }'",
    );
    site.shell(0, "ip link delete dev pvx100");
    site.wait_for_output(0, "ip link show dev pvx100 up", "master lan");
    site.wait_until_active("lan");
    assert!(shell(&guest, "nft list ruleset").contains("packets 0 "));
    assert!(!pings(&guest, "10.77.0.2"));
}

mod long {
    use super::*;

    /// projectcalico/calico#6752: a filter drops the tunnel's port.
    #[test]
    fn closed_port_and_narrow_path_are_reported_for_the_pair() {
        let Some(site) = Site::ipv4(3, 3) else { return };
        site.add_plain_overlay();
        site.wait_until_active("lan");

        site.shell(2, "nft 'table ip own { chain in { type filter hook input priority 0; udp dport 4789 ip saddr 10.77.0.1 drop; }; }'");
        site.wait_for_reason(0, "lan", "no answer from pve-3 (10.77.0.3): check that the vnet is applied there, and that UDP port 4789");
        site.wait_for_reason(2, "lan", "no answer from pve-1 (10.77.0.1):");
        site.wait_for_reason(1, "lan", "null");
        site.shell(2, "nft delete table ip own");

        site.lab.set_path_mtu(2, 0, 1400);
        site.wait_for_reason(
            0,
            "lan",
            "packets of 1450 bytes do not reach pve-3 (10.77.0.3), but small ones do",
        );
        site.lab.set_interface_mtu(2, 0, 1400);
        site.wait_for_reason(2, "lan", "set mtu=1350 in network/overlay");
        site.set("overlay", json!({"mtu": 1350}));
        assert_carries(&site, 1350);
    }

    #[test]
    fn mtu_and_family_are_the_same_everywhere_and_survive_a_join() {
        let Some(lab) = build_lab(Layout::with_hosts(3)) else { return };
        lab.set_interface_mtu(0, 0, 9000);
        lab.host(2).run_ip("address delete 10.77.0.3/16 dev eth0").unwrap();
        let mut site = Site::in_lab(lab, 2);
        site.add_plain_overlay();
        assert_carries(&site, 1450);
        let device = site.shell(0, "ip -oneline link show dev pvx100");

        site.join();
        site.wait_for_reason(0, "lan", "pve-3 has no IPv4 address");
        assert_eq!(site.shell(0, "ip -oneline link show dev pvx100"), device);

        site.set("overlay", json!({"family": "ipv6"}));
        site.wait_until_active("lan");
        site.wait_for_output(2, "ip link show dev lan", "mtu 1430 ");
    }
}
