//! VXLAN zones inside WireGuard: what outsiders can do, and how a plain zone switches.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use peerage_tests::netlab::{Families, Layout, Namespace};
use peerage_tests::wait::{LATER, until};
use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};

use super::site::{Site, pings, shell, wait_for_ping};

/// The payload of the pings whose capture is searched.
const SECRET: &[u8] = b"topsecret";
const WITH_SECRET: &str = "-p 746f70736563726574";

/// `ETH_P_ALL` in network byte order.
const ALL_PROTOCOLS: i32 = 0x0300;

fn two_guests(site: &Site) -> [Arc<Namespace>; 2] {
    let guests = [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
    wait_for_ping(&guests[0], "10.5.0.11");
    guests
}

/// Returns whether the switch between the hosts sees the secret while `act` runs.
fn switch_sees_secret(site: &Site, act: impl FnOnce()) -> bool {
    let open =
        || Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(ALL_PROTOCOLS))).unwrap();
    let capture = UdpSocket::from(site.lab.switch().run_inside(open));
    capture.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut frame = [0; 2048];
            loop {
                match capture.recv(&mut frame) {
                    Ok(length)
                        if frame[..length].windows(SECRET.len()).any(|part| part == SECRET) =>
                    {
                        return true;
                    }
                    Err(_) if is_done.load(Ordering::SeqCst) => return false,
                    _ => {}
                }
            }
        });
        act();
        is_done.store(true, Ordering::SeqCst);
        reader.join().unwrap()
    })
}

#[test]
fn outsiders_and_removed_members_neither_read_nor_enter_a_vnet() {
    let Some(site) = Site::ipv4(4, 3) else { return };
    site.add_overlay();
    site.wait_until_active("lan");
    let [first, _second] = two_guests(&site);
    site.wait_for_output(0, "ip link show dev lan", "mtu 1370 ");
    let ping = format!("{WITH_SECRET} -M do -s 1342 10.5.0.11");
    assert!(!switch_sees_secret(&site, || wait_for_ping(&first, &ping)));

    let outsider = site.lab.host(3);
    for port in [4789, 4749] {
        let commands = format!(
            "link add vx up type vxlan id 100 dstport {port} remote 10.77.0.1\naddress add 10.5.0.66/24 dev vx"
        );
        outsider.run_ip(&commands).unwrap();
        assert!(!pings(outsider, "10.5.0.10"));
        outsider.run_ip("link delete vx").unwrap();
    }
    assert!(!shell(&first, "ip neighbour").contains("10.5.0.66"));

    // Without WireGuard, nothing leaves in plain text, and the agent brings it back.
    let lose_wireguard = || {
        site.shell(0, "nft flush ruleset; ip link delete $(ip -oneline link | grep -o 'pwg[0-9a-f]*' | head -n 1)");
        wait_for_ping(&first, &ping);
    };
    assert!(!switch_sees_secret(&site, lose_wireguard));

    // The removed host keeps its devices and its key.
    let third = site.attach_guest(2, "lan", "10.5.0.12/24");
    wait_for_ping(&third, "10.5.0.10");
    site.fleet[2].pause();
    site.fleet[0].run_cli(&["node", "remove", "pve-3", "--yes", "--force"]).assert_exit(0);
    until("it is locked out", LATER, || pings(&third, "10.5.0.10"), |passes| !passes);
    site.fleet[2].resume();
    wait_for_ping(&first, "10.5.0.11");
}

#[test]
fn plain_zone_switches_under_its_guests_without_losing_a_packet() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_plain_overlay();
    site.wait_until_active("lan");
    let [first, second] = two_guests(&site);
    let ping = format!("{WITH_SECRET} -M do -s 1422 10.5.0.11");
    assert!(switch_sees_secret(&site, || wait_for_ping(&first, &ping)));

    let [sender, receiver] =
        [&first, &second].map(|guest| guest.run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap()));
    sender.connect(("10.5.0.11", receiver.local_addr().unwrap().port())).unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let traffic = scope.spawn(|| {
            let mut datagram = [0; 1422];
            for number in (0_u32..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                datagram[..4].copy_from_slice(&number.to_be_bytes());
                sender.send(&datagram).unwrap();
                receiver.set_read_timeout(Some(LATER)).unwrap();
                let (_, origin) = receiver.recv_from(&mut datagram).expect("a packet was lost");
                assert_eq!(datagram[..4], number.to_be_bytes(), "a packet came twice");
                receiver.send_to(&datagram, origin).unwrap();
                sender.set_read_timeout(Some(LATER)).unwrap();
                sender.recv(&mut datagram).expect("an answer was lost");
                thread::sleep(Duration::from_millis(5));
            }
        });
        site.set("overlay", json!({"encrypted": true}));
        let has_switched = || (0..2).all(|host| !site.shell(host, "ip link").contains("pvx100"));
        until(
            "the plain tunnels are gone",
            LATER,
            || has_switched() || traffic.is_finished(),
            |done| *done,
        );
        is_done.store(true, Ordering::SeqCst);
    });
    assert!(!switch_sees_secret(&site, || wait_for_ping(&first, &ping)));
    let reasons = || json!(site.states("lan")).to_string();
    until("it says how to end the fragmentation", LATER, reasons, |text| {
        text.contains("set mtu=1370")
    });

    site.set("overlay", json!({"encrypted": false}));
    site.wait_for_output(0, "ip link | grep -c pw[gx]; true", "0\n");
    wait_for_ping(&first, &ping);
}

#[test]
fn encrypted_zone_runs_over_ipv6_and_returns_after_a_boot() {
    let Some(site) = Site::start(Layout::with_hosts(2).families(Families::V6), 2) else { return };
    site.add_overlay();
    let [first, _second] = two_guests(&site);
    site.wait_for_output(0, "ip link show dev lan", "mtu 1350 ");
    wait_for_ping(&first, "-M do -s 1322 10.5.0.11");
    drop(site);

    let Some(mut site) = Site::ipv4(2, 2) else { return };
    site.add_overlay();
    site.wait_until_active("lan");
    site.boot(1);
    let [first, _second] = two_guests(&site);
    assert!(!switch_sees_secret(&site, || wait_for_ping(
        &first,
        &format!("{WITH_SECRET} 10.5.0.11")
    )));
}

#[test]
fn zone_with_a_peer_that_is_no_member_stays_plain_but_never_falls_back() {
    let Some(site) = Site::ipv4(2, 1) else { return };
    site.set("overlay", json!({"type": "vxlan", "peers": ["pve-1", "10.77.0.2"]}));
    site.set("lan", json!({"type": "vnet", "zone": "overlay", "tag": 100}));
    let _guest = site.attach_guest(0, "lan", "10.5.0.9/24");
    let peer = site.lab.host(1);
    peer.run_ip("link add vx up type vxlan id 100 dstport 4789 remote 10.77.0.1\naddress add 10.5.0.66/24 dev vx").unwrap();
    wait_for_ping(peer, "10.5.0.9");

    site.set("overlay", json!({"peers": ["pve-1"]}));
    site.wait_for_output(0, "ip link | grep -c pvx100; true", "0\n");
    site.set("overlay", json!({"peers": ["pve-1", "10.77.0.2"]}));
    site.wait_for_reason(0, "overlay", "set encrypted=false");
    assert!(!pings(peer, "10.5.0.9"));
    site.set("overlay", json!({"encrypted": false}));
    wait_for_ping(peer, "10.5.0.9");
}

mod long {
    use super::*;

    #[test]
    fn encrypted_tunnel_fails_over_to_another_network() {
        let Some(site) = Site::start(Layout::with_hosts(2).networks(2).families(Families::V4), 2)
        else {
            return;
        };
        site.add_overlay();
        site.wait_until_active("lan");
        let [first, _second] = two_guests(&site);
        site.lab.cut_link(1, 0);
        wait_for_ping(&first, "10.5.0.11");
        site.wait_until_active("lan");
    }
}
