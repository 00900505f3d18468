//! A cluster whose nodes allow network changes, and what tests ask of it.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_tests::binary::peerage_binary;
use peerage_tests::helper::{HelperHost, HelperProcess};
use peerage_tests::netlab::{Families, Lab, Layout, Namespace};
use peerage_tests::wait::{LATER, eventually, until};
use peerage_tests::{Agent, Fleet, require_programs};
use serde_json::{Value, json};

pub(super) struct Site {
    pub(super) helpers: Vec<HelperProcess>,
    pub(super) fleet: Fleet,
    pub(super) lab: Lab,
}

/// Builds hosts that send packet by packet, since offloading hides faults of the MTU, and that
/// forward nothing, whatever this machine does.
pub(super) fn build_lab(layout: Layout) -> Option<Lab> {
    require_programs(&["busybox", "conntrack", "dnsmasq", "ethtool", "iptables", "ping"]);
    let lab = Lab::build_or_skip(layout)?;
    for host in (0..layout.hosts).map(|host| lab.host(host)) {
        (0..layout.networks)
            .for_each(|it| drop(shell(host, &format!("ethtool -K eth{it} tso off gso off"))));
        shell(host, "cd /proc/sys/net/ipv4; echo 0 | tee ip_forward conf/*/rp_filter");
    }
    Some(lab)
}

impl Site {
    /// Starts a cluster on the first `members` of `hosts` IPv4 hosts.
    pub(super) fn ipv4(hosts: usize, members: usize) -> Option<Self> {
        Self::start(Layout::with_hosts(hosts).families(Families::V4), members)
    }

    pub(super) fn start(layout: Layout, members: usize) -> Option<Self> {
        Some(Self::in_lab(build_lab(layout)?, members))
    }

    pub(super) fn in_lab(lab: Lab, members: usize) -> Self {
        let agents = (0..members).map(|host| lab.new_agent(host));
        let fleet = Fleet::create_from_agents(agents.collect());
        let helpers = (0..members)
            .map(|host| start_helper(&lab, host, &fleet[host], peerage_binary()))
            .collect();
        Self { helpers, fleet, lab }
    }

    /// Joins the next host.
    pub(super) fn join(&mut self) {
        let host = self.helpers.len();
        let mut agent = self.lab.new_agent(host);
        agent.spawn();
        agent.wait_ready();
        self.helpers.push(start_helper(&self.lab, host, &agent, peerage_binary()));
        eventually("it joins", LATER, || agent.join(&self.fleet[0].create_join_token(json!({}))));
        self.fleet.push(agent);
    }

    /// Boots a host: it loses what the kernel held, restores its network before DHCP gives eth0 its
    /// address, and then starts the agent.
    pub(super) fn boot(&mut self, host: usize) {
        self.fleet[host].kill();
        self.helpers[host].kill();
        let (agent, binary) = (&self.fleet[host], peerage_binary());
        let [state, allowlist] = ["network", "helper.toml"].map(|it| agent.temp_file_path(it));
        let (state, allowlist, binary) = (state.display(), allowlist.display(), binary.display());
        let address = self.lab.addresses(host)[0];
        // The helper's subprocess may outlive it, and holds this lock while it changes the host.
        self.shell(host, &format!(
            "mkdir -p {state}; flock {state} true; ip link delete group 4748; ip link delete group 4747; \
             nft flush ruleset; ip -4 address flush dev eth0; echo 0 | tee /proc/sys/net/ipv4/conf/*/forwarding; \
             unshare --mount sh -ec 'mount -t tmpfs none /var/lib; cd /var/lib; mkdir upper work peerage-network; \
                mount --bind {state} peerage-network; \
                mount -t overlay none -o lowerdir=/etc,upperdir=upper,workdir=work /etc; \
                mkdir -p /etc/peerage; cp {allowlist} /etc/peerage; {binary} @restore-network' && \
             ip address add {address}/16 dev eth0"
        ));
    }

    /// Starts the helper and the agent after [`Site::boot`].
    pub(super) fn start_services(&mut self, host: usize) {
        self.helpers[host].start();
        self.fleet[host].restart();
    }

    pub(super) fn set(&self, id: &str, fields: Value) {
        self.fleet[0].set_fields(&format!("network/{id}"), fields);
    }

    /// Defines the zone `overlay` and its vnet `lan`.
    pub(super) fn add_overlay(&self) {
        self.set("overlay", json!({"type": "vxlan"}));
        self.set("lan", json!({"type": "vnet", "zone": "overlay", "tag": 100}));
    }

    /// Like [`add_overlay`](Self::add_overlay), without encryption.
    pub(super) fn add_plain_overlay(&self) {
        self.set("overlay", json!({"type": "vxlan", "encrypted": false}));
        self.set("lan", json!({"type": "vnet", "zone": "overlay", "tag": 100}));
    }

    /// Defines the zone `local` and its vnet `lan`.
    pub(super) fn add_simple_zone(&self) {
        self.set("local", json!({"type": "simple", "dhcp": true}));
        self.set("lan", json!({"type": "vnet", "zone": "local"}));
    }

    /// Defines the subnet `10.N.0.0/24` with the gateway `10.N.0.1`.
    pub(super) fn add_subnet(&self, id: &str, vnet: &str, n: u8, mut fields: Value) {
        let (cidr, gateway) = (format!("10.{n}.0.0/24"), format!("10.{n}.0.1"));
        let Value::Object(own) =
            json!({"type": "subnet", "vnet": vnet, "cidr": cidr, "gateway": gateway})
        else {
            unreachable!()
        };
        fields.as_object_mut().unwrap().extend(own);
        self.set(id, fields);
    }

    #[track_caller]
    pub(super) fn shell(&self, host: usize, line: &str) -> String {
        shell(self.lab.host(host), line)
    }

    #[track_caller]
    pub(super) fn wait_for_output(&self, host: usize, line: &str, text: &str) {
        wait_for_output(self.lab.host(host), line, text);
    }

    /// Waits until a host has the first node's version of a document, and gives this reason for it.
    #[track_caller]
    pub(super) fn wait_for_reason(&self, host: usize, id: &str, text: &str) {
        let (agent, path) = (&self.fleet[host], format!("network/{id}"));
        let written = self.fleet[0].document_fields(&path);
        until("it has arrived", LATER, || agent.document_fields(&path), |it| *it == written);
        let reason = || agent.reason_not_applied(&path).to_string();
        until(text, LATER, reason, |reason| reason.contains(text));
    }

    /// Waits until a document is active on all nodes.
    #[track_caller]
    pub(super) fn wait_until_active(&self, id: &str) {
        (0..self.helpers.len()).for_each(|host| self.wait_for_reason(host, id, "null"));
    }

    /// Returns a document's state and reason on each of its nodes, as the Network page shows them.
    pub(super) fn states(&self, id: &str) -> Vec<Value> {
        let all = self.fleet[0].client().get("section-status/network").unwrap_or_default();
        let own =
            all.as_array().into_iter().flatten().find(|it| it["path"] == format!("network/{id}"));
        own.and_then(|it| it["nodes"].as_array()).cloned().unwrap_or_default()
    }

    /// Attaches a guest that has the bridge's MTU. In a network `10.N.0.0/24`, it uses `10.N.0.1` as
    /// its gateway.
    #[track_caller]
    pub(super) fn attach_guest(&self, host: usize, bridge: &str, address: &str) -> Arc<Namespace> {
        self.wait_for_output(host, "ip link show up", &format!(" {bridge}: "));
        let guest = self.lab.host(host).attach_guest(bridge).unwrap();
        guest.run_ip(&format!("address add {address} dev eth0")).unwrap();
        if let Some((network, _)) = address.strip_suffix("/24").and_then(|it| it.rsplit_once('.')) {
            let _ = guest.run_ip(&format!("route add default via {network}.1"));
        }
        guest
    }

    /// Waits until a host has compared its network with the plan and repaired it, so that a test can
    /// check what did not happen.
    pub(super) fn wait_for_round(&self, host: usize, bridge: &str) {
        self.shell(host, &format!("ip link set dev {bridge} down"));
        self.wait_for_output(host, &format!("ip link show dev {bridge} up"), bridge);
        // The helper holds this lock until it has made all changes.
        self.shell(
            host,
            &format!("flock {} true", self.fleet[host].temp_file_path("network").display()),
        );
    }
}

impl Drop for Site {
    /// Stops dnsmasq and wireguard-go, which outlive the helper.
    fn drop(&mut self) {
        self.helpers.clear();
        for (host, agent) in self.fleet.iter().enumerate() {
            let folder = agent.temp_file_path("network");
            let folder = folder.display();
            let _ = self.lab.host(host).run_shell(&format!(
                "flock {folder} true; ip link delete group 4748; kill $(cat {folder}/*.pid)"
            ));
        }
    }
}

fn start_helper(lab: &Lab, host: usize, agent: &Agent, binary: &Path) -> HelperProcess {
    let (network, folder) = (lab.host(host).clone(), agent.data().to_owned());
    let host = HelperHost { network, mount_point: folder.clone(), folder };
    HelperProcess::start_binary(binary, Some(host), agent, "[network]\n")
}

#[track_caller]
pub(super) fn shell(place: &Arc<Namespace>, line: &str) -> String {
    place.run_shell(line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[track_caller]
pub(super) fn wait_for_output(place: &Arc<Namespace>, line: &str, text: &str) {
    let output = || place.run_shell(line).unwrap_or_else(|error| error.to_string());
    until(&format!("`{line}` prints {text}"), LATER, output, |output| output.contains(text));
}

pub(super) fn pings(from: &Arc<Namespace>, arguments: &str) -> bool {
    from.run_shell(&format!("ping -c 1 -W 0.5 {arguments}")).is_ok()
}

#[track_caller]
pub(super) fn wait_for_ping(from: &Arc<Namespace>, arguments: &str) {
    until(arguments, LATER, || pings(from, arguments), |it| *it);
}

/// Returns the source address with which a datagram from one namespace arrives in another.
#[track_caller]
pub(super) fn source_seen(from: &Arc<Namespace>, to: &Arc<Namespace>, address: &str) -> String {
    let [sender, receiver] =
        [from, to].map(|it| it.run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap()));
    let destination =
        SocketAddr::new(address.parse().unwrap(), receiver.local_addr().unwrap().port());
    sender.set_broadcast(true).unwrap();
    receiver.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let exchange = || sender.send_to(b"?", destination).and_then(|_| receiver.recv_from(&mut [0]));
    eventually(address, LATER, exchange).1.ip().to_string()
}
