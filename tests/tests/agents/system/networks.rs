//! The `network/` settings on hosts in namespaces. A guest is a namespace that is attached to a bridge.

use std::sync::Arc;
use std::time::Instant;

use peerage_tests::helper::{HelperHost, HelperProcess};
use peerage_tests::netlab::{Families, Lab, Layout, Namespace};
use peerage_tests::wait::{LATER, eventually, until};
use peerage_tests::{Agent, Fleet, require_programs};
use serde_json::{Value, json};

use crate::time_limits::retry_with_longer_limits;

/// A cluster whose nodes allow network changes.
struct Site {
    helpers: Vec<HelperProcess>,
    fleet: Fleet,
    lab: Lab,
}

impl Site {
    fn start(layout: Layout, members: usize) -> Option<Self> {
        require_programs(&["busybox", "dnsmasq", "iptables", "ping"]);
        let lab = Lab::build_or_skip(layout)?;
        let fleet =
            Fleet::create_from_agents((0..members).map(|host| lab.new_agent(host)).collect());
        let helpers = (0..members).map(|host| start_helper(&lab, host, &fleet[host])).collect();
        Some(Self { helpers, fleet, lab })
    }

    fn set(&self, id: &str, fields: Value) {
        self.fleet[0].set_fields(&format!("network/{id}"), fields);
    }

    #[track_caller]
    fn wait_for_output(&self, host: usize, line: &str, text: &str) {
        wait_for_output(self.lab.host(host), line, text);
    }

    #[track_caller]
    fn wait_for_reason(&self, host: usize, id: &str, text: &str) {
        let (agent, path) = (&self.fleet[host], format!("network/{id}"));
        until("it has arrived", LATER, || agent.document_fields(&path), Value::is_object);
        let reason = || agent.reason_not_applied(&path).to_string();
        until(text, LATER, reason, |reason| reason.contains(text));
    }

    fn attach_guest(&self, host: usize, bridge: &str, address: &str) -> Arc<Namespace> {
        self.wait_for_output(host, "ip link show up", &format!(" {bridge}: "));
        let guest = self.lab.host(host).attach_guest(bridge).unwrap();
        guest.run_ip(&format!("address add {address} dev eth0")).unwrap();
        guest
    }
}

impl Drop for Site {
    /// Stops dnsmasq, which outlives the helper.
    fn drop(&mut self) {
        self.helpers.clear();
        for (host, agent) in self.fleet.iter().enumerate() {
            let folder = agent.temp_file_path("network");
            let _ =
                self.lab.host(host).run_shell(&format!("kill $(cat {}/*.pid)", folder.display()));
        }
    }
}

fn start_helper(lab: &Lab, host: usize, agent: &Agent) -> HelperProcess {
    let (network, folder) = (lab.host(host).clone(), agent.data().to_owned());
    let host = HelperHost { network, mount_point: folder.clone(), folder };
    HelperProcess::start_on_host(Some(host), agent, "[network]\n")
}

#[track_caller]
fn wait_for_output(place: &Arc<Namespace>, line: &str, text: &str) {
    let output = || place.run_shell(line).unwrap_or_else(|error| error.to_string());
    until(&format!("`{line}` prints {text}"), LATER, output, |output| output.contains(text));
}

#[track_caller]
fn wait_for_ping(from: &Arc<Namespace>, arguments: &str) {
    eventually(arguments, LATER, || from.run_shell(&format!("ping -c 1 -W 0.2 {arguments}")));
}

#[test]
fn vxlan_connects_guests_and_follows_the_membership() {
    let Some(mut site) = Site::start(Layout::with_hosts(4), 3) else { return };
    site.set("overlay", json!({"type": "vxlan"}));
    site.set("lan", json!({"type": "vnet", "zone": "overlay", "tag": 100}));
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

    let mut fourth = site.lab.new_agent(3);
    fourth.spawn();
    fourth.wait_ready();
    site.helpers.push(start_helper(&site.lab, 3, &fourth));
    fourth.join(&site.fleet[0].create_join_token(json!({}))).unwrap();
    let joined = Instant::now();
    site.fleet.push(fourth);
    let newest = site.attach_guest(3, "lan", "10.5.0.4/24");
    wait_for_ping(&guests[0], "10.5.0.4");
    println!("a guest on the new node was reached {:?} after the join", joined.elapsed());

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
    site.set("overlay", json!({"type": "vxlan"}));
    site.set("lan", json!({"type": "vnet", "zone": "overlay", "tag": 100}));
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
}

#[test]
fn simple_zone_has_dhcp_and_nat_beside_the_rules_of_docker() {
    let Some(site) = Site::start(Layout::with_hosts(2), 1) else { return };
    site.lab.host(0).run_shell("iptables -N DOCKER-USER && iptables -P FORWARD DROP").unwrap();
    site.set("local", json!({"type": "simple", "dhcp": true}));
    site.set("nat", json!({"type": "vnet", "zone": "local"}));
    site.set("nat4", json!({
        "type": "subnet", "vnet": "nat", "cidr": "10.5.0.0/24", "gateway": "10.5.0.1", "snat": true,
        "dhcp-range": [{"start": "10.5.0.50", "end": "10.5.0.50"}],
    }));
    site.wait_for_reason(0, "nat4", "null");
    let guest = site.attach_guest(0, "nat", "10.5.0.9/24");
    wait_for_output(&guest, "busybox udhcpc -i eth0 -n -q -s /bin/true 2>&1", "lease of 10.5.0.50");
    guest.run_ip("route add default via 10.5.0.1").unwrap();
    // The other host has no route to the subnet, so only NAT lets it answer.
    wait_for_ping(&guest, &site.lab.addresses(1)[0].to_string());

    site.fleet[0].run_cli(&["settings", "unset", "network/local", "--force"]).assert_exit(0);
    let left =
        "(nft list ruleset; iptables -S; ip link; ss -lun) | grep -cEi 'peerage|nat:|:67 '; true";
    site.wait_for_output(0, &format!("echo left $( {left})"), "left 0\n");
}

#[test]
fn change_that_cuts_a_node_off_is_rolled_back() {
    let Some(site) = Site::start(Layout::with_hosts(3).families(Families::V4), 3) else { return };
    // The third host reaches the others only through its default route.
    let routed = "address add 10.77.0.3/32 dev eth0\naddress delete 10.77.0.3/16 dev eth0\nroute add default dev eth0";
    site.lab.host(2).run_ip(routed).unwrap();
    site.set("local", json!({"type": "simple"}));
    site.set("lan", json!({"type": "vnet", "zone": "local"}));
    site.wait_for_reason(2, "lan", "null");
    let guest = site.attach_guest(2, "lan", "10.6.0.9/24");
    let subnet = |cidr: &str, gateway: &str| json!({"type": "subnet", "vnet": "lan", "cidr": cidr, "gateway": gateway, "nodes": ["pve-3"]});

    // Together these take over the addresses of both peers.
    site.set("half", subnet("10.77.0.0/31", "10.77.0.0"));
    site.wait_for_reason(2, "half", "null");
    site.set("bad", subnet("10.77.0.2/32", "10.77.0.2"));

    site.wait_for_reason(2, "bad", "rolled the change back");
    let notices = || site.fleet[2].status()["notices"].to_string();
    until("it is a warning", LATER, notices, |notices| notices.contains("network/bad"));
    site.set("other", json!({"type": "vnet", "zone": "local"}));
    site.wait_for_reason(2, "other", "null");
    site.wait_for_reason(2, "bad", "rolled the change back");
    site.set("bad", subnet("10.6.0.0/24", "10.6.0.1"));
    site.wait_for_reason(2, "bad", "null");

    retry_with_longer_limits("the bridge is removed during the trial", |seconds| {
        let duration = format!("{seconds}s");
        let trial = ["settings", "try", "network/lan", "disable=true", "--for", &duration];
        site.fleet[1].run_cli(&trial).assert_exit(0);
        let is_removed = || site.lab.host(2).run_shell("ip link show dev lan").is_err();
        let is_over = || site.fleet[1].document_fields("network/lan")["disable"] != true;
        let state = || (is_removed(), is_over());
        until("it is removed, or the trial ends", LATER, state, |it| it.0 || it.1).0
    });
    wait_for_ping(&guest, "10.6.0.1");
}

#[test]
fn devices_of_the_host_are_left_alone() {
    let Some(site) = Site::start(Layout::with_hosts(1), 1) else { return };
    let host = site.lab.host(0);
    let devices = "link add name own type bridge\nlink add name spare type veth peer name uplink\n\
                   link set uplink up\nroute add default dev uplink";
    host.run_ip(devices).unwrap();
    site.set("own", json!({"type": "bridge", "mtu": 9000}));
    site.wait_for_reason(0, "own", "that peerage did not create");
    site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth0"]}));
    site.wait_for_reason(0, "br0", "may be its cluster link");
    site.set("br0", json!({"bridge_ports": ["uplink"]}));
    site.wait_for_reason(0, "br0", "default route");
    site.set(
        "br0",
        json!({"bridge_ports": ["spare"], "cidr": "10.77.0.130/25", "nodes": ["pve-1"]}),
    );
    site.wait_for_reason(0, "br0", "overlaps 10.77.0.1/16");

    site.set("br0", json!({"bridge_ports": ["spare"], "cidr": "10.8.0.2/24", "gateway": "10.8.0.1", "nodes": ["pve-1"]}));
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
