//! What may enter and leave the vnets.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;

use peerage_tests::netlab::Namespace;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::{Site, pings, shell, wait_for_output, wait_for_ping};

/// Returns whether a TCP connection to a port of the listener's address is accepted.
fn connects(from: &Arc<Namespace>, address: &str, listener: &TcpListener) -> bool {
    let port = listener.local_addr().unwrap().port();
    shell(from, &format!("timeout 1 bash -c '</dev/tcp/{address}/{port}' 2>/dev/null; echo $?"))
        == "0\n"
}

#[test]
fn nat_subnet_is_closed_until_it_is_opened() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    let lan = site.lab.host(1);
    lan.run_ip("route add 10.5.0.0/24 via 10.77.0.1\naddress add 169.254.7.7/16 dev eth0").unwrap();
    site.shell(0, "ip route add 169.254.7.7 dev eth0");
    let [nfs, smb, web] = [2049, 445, 0]
        .map(|port| lan.run_inside(move || TcpListener::bind(("0.0.0.0", port)).unwrap()));
    let share = json!({"type": "cifs", "server": "10.77.0.2", "share": "data"});
    site.fleet[0].set_fields("storage/nas1", share);
    site.add_simple_zone();
    site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
    site.wait_until_active("lan4");
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");

    wait_for_ping(&guest, "10.77.0.2");
    wait_for_ping(site.lab.host(0), "10.5.0.9");
    assert!(connects(&guest, "10.77.0.2", &web));
    assert!(!pings(lan, "10.5.0.9") && !pings(&guest, "169.254.7.7"));
    assert!(!connects(&guest, "10.77.0.2", &nfs) && !connects(&guest, "10.77.0.2", &smb));

    let server = lan.run_inside(|| UdpSocket::bind("10.77.0.2:0").unwrap());
    let client = guest.run_inside(|| UdpSocket::bind("0.0.0.0:700").unwrap());
    client.send_to(b"?", server.local_addr().unwrap()).unwrap();
    server.set_read_timeout(Some(LATER)).unwrap();
    assert!(server.recv_from(&mut [0]).unwrap().1.port() >= 1024);

    site.set(
        "lan4",
        json!({"allow-from": ["10.77.0.0/24"], "allow-to": ["169.254.7.7/32", "10.77.0.2/32"]}),
    );
    wait_for_ping(lan, "10.5.0.9");
    wait_for_ping(&guest, "169.254.7.7");
    assert!(connects(&guest, "10.77.0.2", &nfs));
}

#[test]
fn zones_are_routed_only_if_one_names_the_other() {
    let Some(site) = Site::ipv4(1, 1) else { return };
    let mut guests = Vec::new();
    for (n, kind) in [(5, "simple"), (6, "simple"), (7, "vxlan"), (8, "vxlan")] {
        site.set(&format!("zone{n}"), json!({"type": kind}));
        site.set(&format!("net{n}"), json!({"type": "vnet", "zone": format!("zone{n}"), "tag": n}));
        site.add_subnet(&format!("sub{n}"), &format!("net{n}"), n, json!({"snat": n % 2 == 0}));
        site.wait_until_active(&format!("sub{n}"));
        guests.push(site.attach_guest(0, &format!("net{n}"), &format!("10.{n}.0.9/24")));
        wait_for_ping(&guests[guests.len() - 1], &format!("10.{n}.0.1"));
    }
    assert!(!pings(&guests[1], "10.5.0.9") && !pings(&guests[3], "10.7.0.9"));

    site.set("zone5", json!({"routed-zones": ["zone6"]}));
    site.set("zone8", json!({"routed-zones": ["zone7"]}));
    wait_for_ping(&guests[0], "10.6.0.9");
    wait_for_ping(&guests[1], "10.5.0.9");
    wait_for_ping(&guests[2], "10.8.0.9");
}

#[test]
fn tunnel_accepts_only_its_peers() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.add_plain_overlay();
    site.wait_until_active("lan");
    let guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    let outsider = site.lab.host(1);
    outsider
        .run_ip(
            "link add vx up type vxlan id 100 dstport 4789 remote 10.77.0.1\n\
             address add 10.5.0.66/24 dev vx",
        )
        .unwrap();
    assert!(!pings(outsider, "10.5.0.9"));
    assert!(!shell(&guest, "ip neighbour").contains("10.5.0.66"));

    site.set("overlay", json!({"peers": ["pve-1", "10.77.0.2"]}));
    wait_for_ping(outsider, "10.5.0.9");
}

#[test]
fn hosts_lease_different_addresses_and_a_guest_keeps_its_own_on_another_host() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_simple_zone();
    let range = json!([{"start": "10.5.0.50", "end": "10.5.0.53"}]);
    site.add_subnet("lan4", "lan", 5, json!({"dhcp-range": range}));
    site.wait_until_active("lan4");
    let config = |host: usize| {
        let data = site.fleet[host].data().parent().unwrap().display();
        site.shell(host, &format!("find {data} -name lan.conf -exec cat {{}} +"))
    };
    // Each host claims one address. If both claim the same at once, one of them claims again.
    let own_range = |host: usize| {
        let text = config(host);
        let range = text.lines().find(|line| line.starts_with("dhcp-range"));
        range.filter(|line| !line.contains(".50,10.5.0.53")).map(str::to_owned)
    };
    until(
        "each host has its own part",
        LATER,
        || [0, 1].map(own_range),
        |[first, second]| first.is_some() && second.is_some() && first != second,
    );
    let ask = "busybox udhcpc -i eth0 -n -q -s /bin/true 2>&1 | grep -o 'lease of [0-9.]*'; true";
    let lease = |guest: &Arc<Namespace>| {
        until("a lease", LATER, || shell(guest, ask), |text| !text.is_empty())
    };

    let guests = [0, 1].map(|host| site.attach_guest(host, "lan", "10.5.0.9/24"));
    let leases = guests.each_ref().map(lease);
    assert_ne!(leases[0], leases[1]);

    let mac = shell(&guests[0], "ip -brief link show dev eth0 | awk '{ printf $3 }'");
    until("the lease is reserved", LATER, || config(1), |text| text.contains(&mac));
    guests[1].run_ip(&format!("link set eth0 address {mac}")).unwrap();
    wait_for_output(&guests[1], ask, &leases[0]);
}
