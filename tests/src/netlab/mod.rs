//! A network lab with fault injection: each host is a network namespace and each network is a
//! bridge.
//!
//! A [`Lab`] has the hosts that its [`Layout`] specifies, each with a port on every network. The
//! bridges live in a separate namespace, so a fault ([`NetworkFault`]) looks to the hosts as it would in
//! reality: packets silently disappear. [`Lab::new_agent`] creates an agent on a host. Tests reach it
//! from outside, since Unix sockets belong to the file system.
//!
//! The namespaces are anonymous and held open only by this process. Labs therefore never collide,
//! and the kernel removes them however the process ends.

mod faults;
mod layout;
mod namespace;
mod sites;

use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

pub use faults::NetworkFault;
pub use layout::{Families, Layout};
pub use namespace::{LabError, Namespace};
pub use sites::{SiteLink, SiteLinks};

use crate::agent::Agent;
use crate::skip::{report_skip, require_programs};
use crate::wait::{POLL, SOON};

/// A set of hosts and networks. Dropping it removes them, except for namespaces in which agents
/// still run.
#[derive(Debug)]
pub struct Lab {
    layout: Layout,
    /// The namespace of the bridges.
    switch: Arc<Namespace>,
    hosts: Vec<Arc<Namespace>>,
    /// For each host, the number that forms the last two bytes of its IP addresses.
    numbers: Vec<u16>,
    faults: Vec<NetworkFault>,
}

impl Lab {
    /// Builds a lab. Prints a skip notice and returns `None` if this machine cannot have one.
    ///
    /// # Panics
    /// If namespaces are available but the setup fails.
    pub fn build_or_skip(layout: Layout) -> Option<Self> {
        match Self::build(layout) {
            Ok(lab) => Some(lab),
            Err(error @ LabError::Unavailable(_)) => {
                report_skip(&error.to_string());
                None
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Builds a lab in which all hosts reach each other.
    ///
    /// # Errors
    /// [`LabError::Unavailable`] if this machine cannot have one.
    ///
    /// # Panics
    /// If `ip` or `nft` is not installed.
    pub fn build(layout: Layout) -> Result<Self, LabError> {
        require_programs(&["ip", "nft"]);
        let switch = Namespace::new()?;
        let hosts = (0..layout.hosts).map(|_| Namespace::new()).collect::<Result<Vec<_>, _>>()?;
        switch.run_ip(&layout.switch_commands(&hosts))?;
        let numbers = (0..layout.hosts).map(layout::initial_host_number).collect();
        let lab = Self { layout, switch, hosts, numbers, faults: Vec::new() };
        for (host, namespace) in lab.hosts.iter().enumerate() {
            namespace.run_ip("link set lo up\n")?;
            namespace.run_ip(&lab.layout.host_commands(lab.numbers[host]))?;
        }
        for host in 0..layout.hosts {
            lab.add_static_neighbours(host)?;
        }
        lab.wait_for_links()?;
        Ok(lab)
    }

    /// Adds static neighbour entries on `host`, if the lab is too large for neighbour discovery.
    fn add_static_neighbours(&self, host: usize) -> Result<(), LabError> {
        let others = self.numbers.iter().enumerate().filter(|(other, _)| *other != host);
        let commands = others.map(|(other, number)| self.layout.neighbour_commands(other, *number));
        self.hosts[host].run_ip(&commands.collect::<String>())
    }

    /// Waits until all links are up. Packets sent earlier would be lost.
    fn wait_for_links(&self) -> Result<(), LabError> {
        let deadline = Instant::now() + SOON;
        while self.switch.count_links_up()? < self.layout.hosts * self.layout.networks {
            if Instant::now() > deadline {
                return Err(LabError::Failed(format!("cables were not up within {SOON:?}")));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns the namespace of the switch between the hosts.
    pub fn switch(&self) -> &Arc<Namespace> {
        &self.switch
    }

    /// Returns the number of hosts.
    pub fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Returns the network namespace of a host.
    pub fn host(&self, host: usize) -> &Arc<Namespace> {
        &self.hosts[host]
    }

    /// Returns the addresses of a host, by network, IPv4 first.
    pub fn addresses(&self, host: usize) -> Vec<IpAddr> {
        self.layout.addresses(self.numbers[host])
    }

    /// Creates an agent on a host, without starting it. The one on host 0 is named `pve-1`. It
    /// listens on the default address.
    pub fn new_agent(&self, host: usize) -> Agent {
        Agent::new(&format!("pve-{}", host + 1)).in_network(&self.hosts[host])
    }

    /// Injects a fault, in addition to the active ones.
    pub fn inject(&mut self, fault: NetworkFault) {
        self.faults.push(fault);
        self.apply_faults();
    }

    /// Partitions the network, so that hosts on different sides cannot reach each other. A host on
    /// no side reaches all others.
    pub fn partition(&mut self, sides: &[&[usize]]) {
        self.inject(NetworkFault::Partition(sides.iter().map(|side| side.to_vec()).collect()));
    }

    /// Clears all faults from [`Lab::inject`] and [`Lab::partition`]. Links taken down by
    /// [`Lab::cut_link`] stay down.
    pub fn heal(&mut self) {
        self.faults.clear();
        self.apply_faults();
    }

    /// Returns how many packets the active loss faults have dropped since the faults last changed.
    pub fn lost_packets(&self) -> u64 {
        let rules = self.switch.run_shell("nft list table bridge faults");
        let rules = rules.expect("a fault is active");
        let counts = rules.split("counter packets ").skip(1);
        counts.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// Takes a host's link to a network down.
    pub fn cut_link(&self, host: usize, network: usize) {
        self.set_port_state(host, network, "down");
    }

    /// Brings a cut link back up.
    pub fn restore_link(&self, host: usize, network: usize) {
        self.set_port_state(host, network, "up");
    }

    /// Creates an MTU black hole: IP packets to and from `host` that are larger than `bytes` are
    /// dropped silently, without an ICMP error.
    pub fn set_path_mtu(&self, host: usize, network: usize, bytes: u32) {
        // Disable generic segmentation offload (GSO). Otherwise a batch of packets would cross the
        // bridge as one unit and bypass the MTU check.
        for namespace in &self.hosts {
            let done = namespace.run_ip(&layout::disable_gso_commands(network));
            done.expect("a card sends packet by packet");
        }
        // With `br_netfilter`, the bridge would fragment packets like a router.
        let _ = self.switch.run_shell("echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-ip*tables");
        let port = layout::bridge_port_name(network, host);
        let done = self.switch.run_ip(&format!("link set {port} mtu {bytes}\n"));
        done.expect("a port takes an MTU");
    }

    /// Sets the MTU of the host's own interface. Unlike with [`Lab::set_path_mtu`], a program that sends
    /// a larger packet gets an error.
    pub fn set_interface_mtu(&self, host: usize, network: usize, bytes: u32) {
        let done = self.hosts[host].run_ip(&layout::interface_mtu_commands(network, bytes));
        done.expect("a card takes an MTU");
    }

    /// Gives a host new IP addresses, whose last two bytes are `number`.
    ///
    /// # Panics
    /// If another host has that number.
    pub fn renumber(&mut self, host: usize, number: u16) {
        assert!(!self.numbers.contains(&number), "{number} is another host's");
        self.numbers[host] = number;
        let done = self.hosts[host].run_ip(&self.layout.renumber_commands(number));
        done.expect("a host takes other addresses");
        let done = (0..self.hosts.len()).try_for_each(|host| self.add_static_neighbours(host));
        done.expect("hosts accept neighbour entries");
    }

    fn set_port_state(&self, host: usize, network: usize, state: &str) {
        let port = layout::bridge_port_name(network, host);
        let done = self.switch.run_ip(&format!("link set {port} {state}\n"));
        done.expect("a port goes up and down");
    }

    fn apply_faults(&self) {
        let rules = faults::nft_script(&self.faults, self.layout.networks);
        self.switch.run_nft(&rules).expect("the bridges take rules");
    }
}
