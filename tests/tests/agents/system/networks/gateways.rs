//! Gateways: forwarding, NAT, DHCP, and the routing between vnets.

use std::net::UdpSocket;

use peerage_tests::netlab::{Families, Layout};
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::{Site, pings, shell, source_seen, wait_for_output, wait_for_ping};

const DOCKER: &str = "iptables -N DOCKER-USER && iptables -P FORWARD DROP";

#[test]
fn simple_zone_has_dhcp_and_nat_beside_the_rules_of_docker() {
    let Some(site) = Site::start(Layout::with_hosts(2), 1) else { return };
    site.shell(0, DOCKER);
    site.set("local", json!({"type": "simple", "dhcp": true}));
    site.set("nat", json!({"type": "vnet", "zone": "local"}));
    site.set("nat4", json!({
        "type": "subnet", "vnet": "nat", "cidr": "10.5.0.0/24", "gateway": "10.5.0.1", "snat": true,
        "dhcp-range": [{"start": "10.5.0.50", "end": "10.5.0.50"}],
    }));
    site.wait_for_reason(0, "nat4", "null");
    let guest = site.attach_guest(0, "nat", "10.5.0.9/24");
    wait_for_output(&guest, "busybox udhcpc -i eth0 -n -q -s /bin/true 2>&1", "lease of 10.5.0.50");
    // The other host has no route to the subnet, so only NAT lets it answer.
    wait_for_ping(&guest, &site.lab.addresses(1)[0].to_string());

    site.fleet[0].run_cli(&["settings", "unset", "network/local", "--force"]).assert_exit(0);
    let left =
        "(nft list ruleset; iptables -S; ip link; ss -lun) | grep -cEi 'peerage|nat:|:67 '; true";
    site.wait_for_output(0, &format!("echo left $( {left})"), "left 0\n");
    site.wait_for_output(0, "cat /proc/sys/net/ipv4/conf/eth0/forwarding", "0");
}

#[test]
fn host_forwards_for_its_guests_only_and_leaves_the_switch_to_others() {
    let Some(site) = Site::start(Layout::with_hosts(3).networks(2).families(Families::V4), 1)
    else {
        return;
    };
    let (office, storage) = (site.lab.host(1), site.lab.host(2));
    office.run_ip("address flush dev eth1\nroute add default via 10.77.0.1").unwrap();
    storage.run_ip("address flush dev eth0\nroute add default via 10.78.0.1").unwrap();
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    ["10.77.0.2", "10.78.0.3"].into_iter().for_each(|to| wait_for_ping(&guest, to));

    assert!(!pings(office, "10.78.0.3"));
    // Nor does it route between two networks on one interface.
    site.shell(0, "ip address add 10.66.0.1/24 dev eth0");
    storage.run_ip("address add 10.66.0.3/24 dev eth0\nroute add 10.77.0.2 via 10.66.0.1").unwrap();
    assert!(!pings(office, "10.66.0.3"));
    storage.run_ip("address flush dev eth0").unwrap();
    // Docker sets its policy only if it finds this off.
    assert_eq!(site.shell(0, "cat /proc/sys/net/ipv4/ip_forward"), "0\n");
    site.shell(0, "echo 1 > /proc/sys/net/ipv4/ip_forward");
    wait_for_ping(office, "10.78.0.3");
}

#[test]
fn host_stays_out_of_a_network_without_a_subnet() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    site.add_simple_zone();
    site.set("br0", json!({"type": "bridge"}));
    for bridge in ["lan", "br0"] {
        site.wait_until_active(bridge);
        let [router, other] =
            [8, 9].map(|n| site.attach_guest(0, bridge, &format!("10.5.0.{n}/24")));
        shell(
            &router,
            "ip address add fd00:99::1/64 dev eth0 nodad; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding",
        );
        let advertise = "timeout 8 dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --enable-ra --dhcp-range=fd00:99::,ra-only; true";
        until(
            "the other guest follows the router",
            LATER,
            || {
                shell(&router, advertise);
                shell(&other, "ip -6 route")
            },
            |routes| routes.contains("default"),
        );
        assert!(!site.shell(0, "ip -6 route; ip -6 address").contains("fd00:99"));
        assert_eq!(site.shell(0, "ip -6 route show default"), "");

        // A guest that addresses the bridge directly does not reach the host's own address.
        let mac =
            site.shell(0, &format!("ip -brief link show dev {bridge} | awk '{{ printf $3 }}'"));
        other.run_ip(&format!("neighbour replace 10.5.0.1 lladdr {mac} dev eth0")).unwrap();
        let host = site.lab.host(0).run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        let sender = other.run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        site.shell(0, "ip route replace default dev eth0");
        sender.send_to(b"?", ("10.77.0.1", host.local_addr().unwrap().port())).unwrap();
        wait_for_ping(&other, "10.5.0.8");
        host.set_nonblocking(true).unwrap();
        assert!(host.recv(&mut [0]).is_err());
    }
}

#[test]
fn vnets_are_routed_wherever_their_guests_run() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
    site.set("overlay", json!({"type": "vxlan"}));
    for (vnet, n, nodes) in [("web", 81, None), ("db", 82, None), ("mail", 83, Some(["pve-2"]))] {
        site.set(vnet, json!({"type": "vnet", "zone": "overlay", "tag": n}));
        site.add_subnet(
            &format!("{vnet}4"),
            vnet,
            n,
            nodes.map_or(json!({"snat": true}), |it| json!({"nodes": it})),
        );
        let (cidr, gateway) = (format!("fd00:{n}::/64"), format!("fd00:{n}::1"));
        site.set(
            &format!("{vnet}6"),
            json!({"type": "subnet", "vnet": vnet, "cidr": cidr, "gateway": gateway}),
        );
    }
    for host in 0..2 {
        site.shell(host, DOCKER);
        site.shell(host, "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
    }
    let attach = |host: usize, vnet, n: u8| {
        let guest = site.attach_guest(host, vnet, &format!("10.{n}.0.1{host}/24"));
        guest
            .run_ip(&format!(
                "address add fd00:{n}::1{host}/64 dev eth0 nodad\nroute add default via fd00:{n}::1"
            ))
            .unwrap();
        guest
    };
    let (web, local) = (attach(0, "web", 81), site.attach_guest(0, "lan", "10.5.0.9/24"));
    for (host, vnet, n) in [(0, "db", 82), (1, "db", 82), (0, "mail", 83), (1, "mail", 83)] {
        let other = attach(host, vnet, n);
        wait_for_ping(&web, &format!("-M do -s 1342 10.{n}.0.1{host}"));
        wait_for_ping(&web, &format!("fd00:{n}::1{host}"));
        assert_eq!(source_seen(&web, &other, &format!("10.{n}.0.1{host}")), "10.81.0.10");
    }
    assert_eq!(source_seen(&web, site.lab.host(1), "10.77.0.2"), "10.77.0.1");
    // A simple zone could reach only the guests on its own node.
    wait_for_ping(&local, "10.5.0.1");
    assert!(!pings(&local, "10.81.0.10"));
}

/// canonical/lxd#14279: multicast within a bridge was masqueraded.
#[test]
fn only_traffic_that_leaves_the_vnets_is_masqueraded() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.shell(0, "echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables; true");
    site.add_simple_zone();
    site.set("db", json!({"type": "vnet", "zone": "local"}));
    site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
    site.add_subnet("db4", "db", 6, json!({"snat": true}));
    site.wait_until_active("db4");
    let [web, neighbour] = [8, 9].map(|n| site.attach_guest(0, "lan", &format!("10.5.0.{n}/24")));
    let db = site.attach_guest(0, "db", "10.6.0.9/24");

    assert_eq!(source_seen(&web, site.lab.host(1), "10.77.0.2"), "10.77.0.1");
    assert_eq!(source_seen(&web, &db, "10.6.0.9"), "10.5.0.8");
    for group in ["224.0.0.1", "255.255.255.255"] {
        assert_eq!(source_seen(&web, &neighbour, group), "10.5.0.8");
    }

    // containernetworking/plugins#816: packets that belong to no connection left untranslated.
    site.shell(1, "nft 'table ip own { chain in { type filter hook prerouting priority 0; ip saddr 10.5.0.0/24 counter; }; }'");
    shell(
        &web,
        "nft 'table ip own { chain out { type filter hook output priority 0; icmp type echo-request icmp type set echo-reply; }; }'",
    );
    assert!(!pings(&web, "10.77.0.2"));
    assert!(site.shell(1, "nft list ruleset").contains("packets 0 "));
}

/// canonical/lxd#3387: Docker is installed while guests run.
#[test]
fn routed_subnet_is_reachable_beside_docker() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.shell(1, "ip route add 10.5.0.0/24 via 10.77.0.1");
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({}));
    let _guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    wait_for_ping(site.lab.host(1), "10.5.0.9");
    site.shell(0, &format!("{DOCKER}; conntrack --flush"));
    wait_for_ping(site.lab.host(1), "10.5.0.9");
}

#[test]
fn drop_policy_of_the_administrator_is_reported() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    site.shell(0, "iptables -P FORWARD DROP");
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({}));
    site.wait_for_reason(0, "lan4", "firewall drops forwarded packets");
    site.shell(0, "iptables -A FORWARD -i lan -j ACCEPT");
    site.wait_until_active("lan4");
}

#[test]
fn gateway_on_one_node_survives_another_subnet_a_rename_and_a_move() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_overlay();
    let range = json!([{"start": "10.5.0.50", "end": "10.5.0.50"}]);
    site.add_subnet("lan4", "lan", 5, json!({"nodes": ["pve-1"], "dhcp-range": range}));
    site.set(
        "lan6",
        json!({"type": "subnet", "vnet": "lan", "cidr": "fd00:5::/64", "gateway": "fd00:5::1"}),
    );
    site.wait_until_active("lan6");
    let guest = site.attach_guest(1, "lan", "10.5.0.9/24");
    guest.run_ip("address add fd00:5::9/64 dev eth0 nodad").unwrap();
    ["10.5.0.1", "fd00:5::1"].into_iter().for_each(|to| wait_for_ping(&guest, to));
    wait_for_output(&guest, "busybox udhcpc -i eth0 -n -q -s /bin/true 2>&1", "lease of 10.5.0.50");

    let mac_of = |host| site.shell(host, "ip -brief link show dev lan | awk '{ printf $3 }'");
    let before = mac_of(0);
    site.fleet[0].run_cli(&["node", "rename", "pve-1", "web-1"]).assert_exit(0);
    site.wait_for_round(0, "lan");
    assert_eq!(mac_of(0), before);

    // The guest sends nothing, so only an announcement can change its entry.
    guest
        .run_ip(&format!("neighbour replace 10.5.0.1 lladdr {before} dev eth0 nud stale"))
        .unwrap();
    site.set("lan4", json!({"nodes": ["pve-2"]}));
    wait_for_output(&guest, "ip neighbour show 10.5.0.1", &mac_of(1));
}

#[test]
fn errors_name_their_cause_and_spare_the_other_subnets() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    let _resolver = site.lab.host(0).run_inside(|| UdpSocket::bind("0.0.0.0:53").unwrap());
    site.add_simple_zone();
    site.add_subnet(
        "lan4",
        "lan",
        5,
        json!({"dhcp-range": [{"start": "10.5.0.50", "end": "10.5.0.60"}]}),
    );
    site.wait_for_reason(0, "lan4", "uses port 53");
    site.set("br0", json!({"type": "bridge", "cidr": "10.5.0.1/24", "nodes": ["pve-1"]}));
    site.wait_for_reason(0, "br0", "overlaps 10.5.0.0/24 on this host's lan");
    site.set("lan4", json!({"dhcp-dns-server": "10.5.0.53"}));
    site.wait_for_reason(0, "lan4", "null");

    // containers/netavark#471: IPv6 is disabled on the host.
    site.shell(0, "echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6");
    site.set("br1", json!({"type": "bridge", "cidr": "10.6.0.1/24", "cidr6": "fd00:6::1/64", "nodes": ["pve-1"]}));
    site.wait_for_reason(0, "br1", "IPv6 is disabled on br1");
    assert!(site.shell(0, "ip address show dev br1").contains("10.6.0.1"));
}

/// lxc/incus#3945 and canonical/lxd#13081: the DNS server of a bridge served the host's own names,
/// and answered the LAN.
#[test]
fn dns_server_answers_only_guests_and_not_from_the_hosts_file() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.shell(1, "ip route add 10.5.0.0/24 via 10.77.0.1");
    site.add_simple_zone();
    site.add_subnet(
        "lan4",
        "lan",
        5,
        json!({"dhcp-range": [{"start": "10.5.0.50", "end": "10.5.0.60"}]}),
    );
    site.wait_until_active("lan4");
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    let ask = "timeout 3 busybox nslookup -type=a localhost 10.5.0.1 2>&1; true";
    wait_for_output(&guest, ask, "REFUSED");
    wait_for_ping(site.lab.host(1), "10.5.0.1");
    assert!(!site.shell(1, ask).contains("REFUSED"));
}
