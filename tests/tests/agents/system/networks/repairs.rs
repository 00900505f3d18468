//! Everything that peerage owns is watched and repaired.

use serde_json::json;

use super::site::{Site, pings, wait_for_output, wait_for_ping};

#[test]
fn rules_forwarding_and_dhcp_are_restored() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.shell(0, "iptables -N DOCKER-USER && iptables -P FORWARD DROP");
    site.add_simple_zone();
    let range = json!([{"start": "10.5.0.50", "end": "10.5.0.50"}]);
    site.add_subnet("lan4", "lan", 5, json!({"snat": true, "dhcp-range": range}));
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    let dnsmasq = site.fleet[0].temp_file_path("network/lan.pid");
    let dnsmasq = dnsmasq.display();
    for damage in [
        "nft flush chain inet peerage_sdn main",
        // firewalld/firewalld#863
        "iptables --flush",
        "nft flush ruleset",
        // openshift/origin#9931
        "echo 0 > /proc/sys/net/ipv4/conf/eth0/forwarding",
        "ip route flush dev lan",
        // canonical/lxd#2767
        &format!("kill -9 $(cat {dnsmasq}) && : > {dnsmasq}"),
    ] {
        site.wait_until_active("lan4");
        site.shell(0, damage);
        wait_for_ping(&guest, "10.77.0.2");
    }
    wait_for_output(&guest, "busybox udhcpc -i eth0 -n -q -s /bin/true 2>&1", "lease of 10.5.0.50");
}

/// kubeovn/kube-ovn#4193: a flow that began without NAT stayed untranslated.
#[test]
fn flow_that_began_without_nat_recovers() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.shell(0, "nft 'table ip own { chain in { type filter hook input priority 0; ct state new accept; }; }'");
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({}));
    site.wait_until_active("lan4");
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    // The identifier makes all requests one flow.
    let same_flow = "-e 7 10.77.0.2";
    assert!(!pings(&guest, same_flow));
    site.set("lan4", json!({"snat": true}));
    wait_for_ping(&guest, same_flow);
}

#[test]
fn tunnel_and_its_gateway_are_restored() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_overlay();
    site.add_subnet("lan4", "lan", 5, json!({}));
    let guests = [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
    let state = "ip -oneline link show dev pgw100 | grep -o 'ether [^ ]*'; ip route show dev lan; \
                 bridge fdb show dev pwx100 | grep ^00:00; ip link show dev pwx100 | grep -o 'mtu.*UNKNOWN'; \
                 cat /proc/sys/net/ipv6/conf/lan/accept_ra";
    site.wait_until_active("lan4");
    let before = site.shell(0, state);
    // moby/moby#52661 and flannel-io/flannel#1155, among others.
    site.shell(0, "bridge fdb delete 00:00:00:00:00:00 dev pwx100 && ip link set dev pwx100 nomaster mtu 1300 && \
        ip link set dev pgw100 address 02:00:00:00:00:01 && ip route flush dev lan && \
        echo 1 > /proc/sys/net/ipv6/conf/lan/accept_ra");
    site.wait_for_output(0, state, &before);
    ["10.5.0.1", "10.5.0.11"].into_iter().for_each(|to| wait_for_ping(&guests[0], to));
}

/// flannel-io/flannel#877 and #1070: a device below came back, or a link flapped.
#[test]
fn port_address_and_route_return_after_a_flap() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    let plug = "ip link add name far up type veth peer name usb0";
    site.shell(0, plug);
    let fields = json!({"type": "bridge", "bridge_ports": ["usb0"], "cidr6": "fd00:9::2/64", "gateway6": "fd00:9::1", "nodes": ["pve-1"]});
    site.set("br0", fields);
    site.wait_until_active("br0");

    site.shell(0, "ip link set dev br0 down; ip link set dev br0 up");
    site.wait_for_output(0, "ip -6 route show default", "via fd00:9::1 dev br0");
    site.shell(0, "ip link set dev far down");
    site.wait_for_reason(0, "br0", "usb0 has no carrier");
    site.shell(0, "ip link delete dev far");
    site.wait_for_reason(0, "br0", "no device usb0");
    site.shell(0, plug);
    site.wait_until_active("br0");
}
