//! The topology of a lab, and the `ip` commands that build it.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::namespace::Namespace;

/// Maximum number of hosts. A host's number is the last two bytes of its addresses.
const HOSTS_MAX: usize = 1_000;

/// Largest lab that uses neighbour discovery. The kernel keeps 1,024 neighbour entries across all
/// namespaces, so larger labs get static entries.
const NEIGHBOUR_DISCOVERY_HOSTS_MAX: usize = 16;

/// The IP address families that hosts have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Families {
    /// IPv4 only.
    V4,
    /// IPv6 only.
    V6,
    /// IPv4 and IPv6.
    Both,
}

/// The number of hosts and networks in a lab, and their address families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// Number of hosts.
    pub hosts: usize,
    /// Number of networks. Each host has a port on every one.
    pub networks: usize,
    /// The address families in use.
    pub families: Families,
}

impl Layout {
    /// Creates a layout with one dual-stack network.
    ///
    /// # Panics
    /// If there are more than 1,000 hosts.
    pub fn with_hosts(hosts: usize) -> Self {
        assert!(hosts <= HOSTS_MAX, "a lab holds {HOSTS_MAX} hosts");
        Self { hosts, networks: 1, families: Families::Both }
    }

    /// Sets the number of networks.
    #[must_use]
    pub fn networks(self, networks: usize) -> Self {
        Self { networks, ..self }
    }

    /// Sets the address families.
    #[must_use]
    pub fn families(self, families: Families) -> Self {
        Self { families, ..self }
    }

    /// Returns the IP addresses, on all networks, of the host whose addresses end in `number`.
    pub(super) fn addresses(&self, number: u16) -> Vec<IpAddr> {
        (0..self.networks).flat_map(|network| self.addresses_on(network, number)).collect()
    }

    fn addresses_on(&self, network: usize, number: u16) -> Vec<IpAddr> {
        let network = u8::try_from(network).expect("a lab has few networks");
        let [high, low] = number.to_be_bytes();
        let v4 = IpAddr::V4(Ipv4Addr::new(10, 77 + network, high, low));
        let v6 = Ipv6Addr::new(0xfd77, u16::from(network), 0, 0, 0, 0, 0, number);
        match self.families {
            Families::V4 => vec![v4],
            Families::V6 => vec![v6.into()],
            Families::Both => vec![v4, v6.into()],
        }
    }

    /// Returns the commands that create the bridges and the veth pairs to the hosts.
    pub(super) fn switch_commands(&self, hosts: &[Arc<Namespace>]) -> String {
        let mut commands = String::from("link set lo up\n");
        for network in 0..self.networks {
            // Without STP a port forwards immediately. Without multicast snooping, IPv6 neighbour
            // discovery works as on a plain switch.
            push_line(
                &mut commands,
                format_args!(
                    "link add br{network} type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
                ),
            );
            push_line(&mut commands, format_args!("link set br{network} up"));
            for (host, namespace) in hosts.iter().enumerate() {
                let (port, path) = (bridge_port_name(network, host), namespace.path());
                let (card, mac) = (interface_name(network), mac(network, host));
                push_line(
                    &mut commands,
                    format_args!(
                        "link add {port} type veth peer name {card} address {mac} netns {path}"
                    ),
                );
                push_line(&mut commands, format_args!("link set {port} master br{network} up"));
            }
        }
        commands
    }

    /// Returns the commands that bring up a host's interfaces and assign their addresses.
    pub(super) fn host_commands(&self, number: u16) -> String {
        let mut commands = String::new();
        for network in 0..self.networks {
            if !self.addresses_on(network, number).into_iter().any(|address| address.is_ipv6()) {
                // Disable IPv6 link-local addresses on an IPv4-only network. Otherwise each host
                // would keep sending router solicitations to all the others.
                push_line(
                    &mut commands,
                    format_args!("link set {} addrgenmode none", interface_name(network)),
                );
            }
            push_line(&mut commands, format_args!("link set {} up", interface_name(network)));
            self.push_address_commands(network, number, &mut commands);
        }
        commands
    }

    /// Returns the commands that replace a host's addresses.
    pub(super) fn renumber_commands(&self, number: u16) -> String {
        let mut commands = String::new();
        for network in 0..self.networks {
            push_line(
                &mut commands,
                format_args!("addr flush dev {} scope global", interface_name(network)),
            );
            self.push_address_commands(network, number, &mut commands);
        }
        commands
    }

    /// Returns the commands that add static neighbour entries for `host` on another host. Empty if
    /// the lab uses neighbour discovery.
    pub(super) fn neighbour_commands(&self, host: usize, number: u16) -> String {
        let mut commands = String::new();
        if self.hosts > NEIGHBOUR_DISCOVERY_HOSTS_MAX {
            for network in 0..self.networks {
                let (card, mac) = (interface_name(network), mac(network, host));
                for address in self.addresses_on(network, number) {
                    push_line(
                        &mut commands,
                        format_args!(
                            "neigh replace {address} lladdr {mac} dev {card} nud permanent"
                        ),
                    );
                }
            }
        }
        commands
    }

    fn push_address_commands(&self, network: usize, number: u16, commands: &mut String) {
        for address in self.addresses_on(network, number) {
            // Skip duplicate address detection, since addresses are unique by construction.
            let (bits, at_once) = if address.is_ipv6() { (64, " nodad") } else { (16, "") };
            let card = interface_name(network);
            push_line(commands, format_args!("addr add {address}/{bits} dev {card}{at_once}"));
        }
    }
}

/// Returns the number that initially forms the last two bytes of a host's IP addresses.
pub(super) fn initial_host_number(host: usize) -> u16 {
    u16::try_from(host + 1).expect("hosts are bounded")
}

/// Returns the name of a host's port on a network's bridge.
pub(super) fn bridge_port_name(network: usize, host: usize) -> String {
    format!("n{network}h{host}")
}

/// Returns the commands that disable GSO on a host's interface.
pub(super) fn disable_gso_commands(network: usize) -> String {
    format!("link set {} gso_max_segs 1\n", interface_name(network))
}

/// Returns the commands that set the MTU of a host's interface.
pub(super) fn interface_mtu_commands(network: usize, bytes: u32) -> String {
    format!("link set {} mtu {bytes}\n", interface_name(network))
}

/// Returns the name of a host's interface on a network.
fn interface_name(network: usize) -> String {
    format!("eth{network}")
}

/// Returns the MAC address of a host's interface on a network.
fn mac(network: usize, host: usize) -> String {
    let [high, low] = initial_host_number(host).to_be_bytes();
    format!("02:77:00:{network:02x}:{high:02x}:{low:02x}")
}

fn push_line(commands: &mut String, command: std::fmt::Arguments<'_>) {
    writeln!(commands, "{command}").expect("text can be appended to");
}
