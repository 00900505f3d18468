//! The desired network state of one node.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::claims::Leases;
use super::storage_servers::Service;

/// The device group (ip-link(8)) of the bridges, bonds and VLAN interfaces that peerage created.
pub const HOST_GROUP: u32 = 4747;

/// The device group of the vnets' bridges and their uplinks.
pub const VNET_GROUP: u32 = 4748;

/// The MTU of Ethernet, in bytes.
pub const ETHERNET_MTU: u32 = 1500;

/// The smallest MTU of a device that has IPv6 (RFC 8200), in bytes.
pub const IPV6_MTU_MIN: u32 = 1280;

/// The size of a VLAN tag, in bytes.
pub const VLAN_TAG_BYTES: u32 = 4;

/// The UDP port of WireGuard.
pub const WIREGUARD_PORT: u16 = 4748;

/// The UDP port of the VXLAN packets inside WireGuard.
pub(super) const INNER_PORT: u16 = 4749;

/// The devices of one node. Each comes after those that it is built on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The devices.
    pub links: Vec<Link>,
    /// The pairs of subnets between which the host must not route.
    #[serde(default)]
    pub blocked_routes: Vec<BlockedRoute>,
    /// What may enter and leave the vnets.
    #[serde(default)]
    pub boundaries: Boundaries,
    /// The guests' ports that are published on this node or on others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwards: Vec<Forward>,
}

/// A guest's port that a node publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The ID of the guest's subnet.
    pub(super) document: String,
    /// The protocol.
    pub protocol: Transport,
    /// This node's port. `None` if another node publishes it, to which this one returns the replies.
    pub port: Option<u16>,
    pub(super) address: Ipv4Addr,
    pub(super) guest_port: u16,
}

/// A protocol that has ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

/// The filters of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Boundaries {
    pub(super) closed_subnets: Vec<ClosedSubnet>,
    pub(super) separations: Vec<Separation>,
    pub(super) tunnels: Vec<TunnelFilter>,
    pub(super) storage_servers: BTreeSet<Service>,
}

/// A subnet behind NAT.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClosedSubnet {
    pub(super) document: String,
    pub(super) bridge: LinkName,
    pub(super) network: Cidr,
    /// The devices of the vnets that are routed to it, including its own.
    pub(super) neighbours: Vec<LinkName>,
    /// The other sources that may connect.
    pub(super) allow_from: Vec<Cidr>,
}

/// The devices of a vnet, and those of the zones that are not routed to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Separation {
    pub(super) document: String,
    pub(super) inputs: Vec<LinkName>,
    pub(super) outputs: Vec<LinkName>,
}

/// The sources that may send into a tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TunnelFilter {
    /// The zone. Its vnets stay usable on a host that cannot filter.
    pub(super) document: String,
    pub(super) port: u16,
    pub(super) vni: u32,
    pub(super) is_ipv6: bool,
    pub(super) peers: BTreeSet<IpAddr>,
}

/// Traffic from one subnet to another that would arrive only for some placements of the guests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedRoute {
    /// The ID of the source subnet's document.
    pub document: String,
    /// The device that has the source's gateway.
    pub input: LinkName,
    /// The bridge of the destination.
    pub output: LinkName,
    /// The destination subnet.
    pub destination: Cidr,
}

/// A device that peerage owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The ID of the document under which problems are reported.
    pub document: String,
    /// The device's name.
    pub name: LinkName,
    /// The device's type.
    pub kind: LinkKind,
    /// Whether it belongs to a vnet.
    pub is_of_vnet: bool,
    /// Whether to bring it up. If not, its state is left to the administrator.
    pub autostart: bool,
    /// The MTU; derived from the underlying network if `None`.
    pub mtu: Option<u32>,
    /// A fixed MAC address.
    pub mac: Option<[u8; 6]>,
    /// The devices to enslave.
    pub ports: Vec<LinkName>,
    /// The host's addresses on it.
    pub addresses: Vec<Cidr>,
    /// The host's default gateways on it.
    pub gateways: Vec<IpAddr>,
    /// The subnets for which this host is the gateway.
    pub subnets: Vec<Subnet>,
    /// The subnets that the host routes into this bridge, although it has no address in them there.
    #[serde(default)]
    pub routes: Vec<Route>,
    /// An address without a route. A tunnel answers probes for it, and a bridge sends ARP requests
    /// from it.
    #[serde(default)]
    pub link_local: Option<Ipv4Addr>,
    /// Whether other nodes have the same gateway and MAC address on this network.
    pub is_anycast: bool,
    /// Whether the host stays out of the guests' network, and forwards for nobody else. It is false
    /// for a legacy network.
    #[serde(default)]
    pub is_guest_only: bool,
    /// Whether the guests on this node's bridge are kept from reaching each other.
    pub isolates_ports: bool,
    /// The one of a bridge's two tunnels that only receives, while its zone switches to encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_port: Option<LinkName>,
}

impl Link {
    /// Creates a device without ports and addresses.
    pub(super) fn new(document: &str, name: LinkName, kind: LinkKind) -> Self {
        Self {
            document: document.to_owned(),
            name,
            kind,
            is_of_vnet: false,
            autostart: true,
            mtu: None,
            mac: None,
            ports: Vec::new(),
            addresses: Vec::new(),
            gateways: Vec::new(),
            subnets: Vec::new(),
            routes: Vec::new(),
            link_local: None,
            is_anycast: false,
            is_guest_only: false,
            isolates_ports: false,
            standby_port: None,
        }
    }

    /// Returns the devices that must exist before this one is complete.
    pub fn lower_devices(&self) -> impl Iterator<Item = &LinkName> {
        let parent = match &self.kind {
            LinkKind::Vlan { parent, .. } | LinkKind::Macvlan { parent } => Some(parent),
            LinkKind::Vxlan { via, .. } => via.as_ref(),
            _ => None,
        };
        parent.into_iter().chain(&self.ports)
    }

    /// Returns its fixed MAC address, as `ip` prints it.
    pub fn mac_text(&self) -> Option<String> {
        self.mac.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":"))
    }

    /// Returns the bridge to which the guests of its subnets are attached.
    pub fn guest_bridge(&self) -> &LinkName {
        if let LinkKind::Macvlan { parent } = &self.kind { parent } else { &self.name }
    }

    /// Returns the ID of the document that defines one of its addresses.
    pub fn document_of(&self, address: &Cidr) -> &str {
        let subnet = self.subnets.iter().find(|subnet| subnet.gateway == *address);
        subnet.map_or(&self.document, |subnet| &subnet.document)
    }

    /// Returns the IDs of the subnets that depend on it.
    pub fn subnet_documents(&self) -> impl Iterator<Item = &String> {
        let routed = self.routes.iter().map(|route| &route.document);
        self.subnets.iter().map(|subnet| &subnet.document).chain(routed)
    }
}

/// The type of a device, with its parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkKind {
    /// A bridge.
    Bridge {
        /// The ranges of VLANs that its ports carry, if it filters VLANs.
        vlans: Option<Vec<(u16, u16)>>,
    },
    /// A bond.
    Bond {
        /// The bonding mode.
        mode: Keyword,
        /// The transmit hash policy.
        hash_policy: Keyword,
        /// The preferred port.
        primary: Option<LinkName>,
    },
    /// A VLAN interface.
    Vlan {
        /// The underlying device.
        parent: LinkName,
        /// The VLAN.
        id: u32,
        /// `802.1q` or `802.1ad`.
        protocol: Keyword,
        /// Whether the parent adds a second tag.
        is_nested: bool,
    },
    /// A VXLAN tunnel endpoint.
    Vxlan {
        /// The VXLAN network identifier.
        vni: u32,
        /// The UDP port.
        port: u16,
        /// Whether the tunnel runs over IPv6.
        is_ipv6: bool,
        /// The endpoints that get broadcasts. The helper skips the host's own addresses.
        peers: Vec<IpAddr>,
        /// The addresses of this host that the peers expect as the source, best first. If there are
        /// none, the routes to the peers decide.
        #[serde(default)]
        sources: Vec<IpAddr>,
        /// The WireGuard device that it runs in.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        via: Option<LinkName>,
    },
    /// The WireGuard device.
    WireGuard {
        /// Its link-local address.
        address: Ipv6Addr,
        /// The members that it connects to.
        peers: Vec<WireGuardPeer>,
        /// Whether a zone depends on it. Otherwise the zones stay plain if the host lacks WireGuard.
        is_required: bool,
    },
    /// A second MAC address on a bridge, for the gateways that all nodes share.
    Macvlan {
        /// The bridge.
        parent: LinkName,
    },
}

/// Returns the bytes that VXLAN adds to a guest's IP packet: the inner Ethernet header (14), VXLAN (8),
/// UDP (8), and IPv4 (20) or IPv6 (40).
pub const fn vxlan_overhead(is_ipv6: bool) -> u32 {
    if is_ipv6 { 70 } else { 50 }
}

/// Returns the bytes that an encrypted tunnel adds: VXLAN over IPv6, and then WireGuard (32), UDP (8),
/// and IPv4 (20) or IPv6 (40).
pub const fn encryption_overhead(is_ipv6: bool) -> u32 {
    vxlan_overhead(true) + if is_ipv6 { 80 } else { 60 }
}

/// A member, as WireGuard reaches it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireGuardPeer {
    /// Its key.
    pub key: PublicKey,
    /// Its address in the underlay.
    pub endpoint: IpAddr,
    /// The only address from which it may send inside.
    pub inner: Ipv6Addr,
}

/// A public key of WireGuard, in Base64.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PublicKey(String);

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_valid =
            data_encoding::BASE64.decode(text.as_bytes()).is_ok_and(|key| key.len() == 32);
        if is_valid && text.len() == 44 { Ok(Self(text)) } else { Err("key") }
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A route to a subnet on a bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The ID of the subnet's document.
    pub document: String,
    /// The subnet.
    pub network: Cidr,
    /// The source of the host's own packets, if it has the subnet's gateway.
    pub source: Option<IpAddr>,
}

/// A subnet whose gateway is on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// The ID of its document.
    pub document: String,
    /// The gateway's address, with the subnet's prefix.
    pub gateway: Cidr,
    /// Whether traffic to other networks is masqueraded.
    pub snat: bool,
    /// The ranges that this host serves by DHCP.
    pub dhcp_ranges: Vec<DhcpRange>,
    /// The DNS server to announce; the gateway if `None`.
    pub dns_server: Option<IpAddr>,
    /// The leases of other hosts, which their guests keep if they migrate here.
    #[serde(default)]
    pub reservations: Leases,
    /// The link-local services and storage servers that its guests may reach.
    #[serde(default)]
    pub allow_to: Vec<Cidr>,
}

impl Subnet {
    /// Returns whether this host answers its DHCP clients.
    pub fn serves_dhcp(&self) -> bool {
        !self.dhcp_ranges.is_empty() || !self.reservations.is_empty()
    }
}

/// A range of addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DhcpRange {
    /// The first address.
    pub start: IpAddr,
    /// The last address.
    pub end: IpAddr,
}

/// An address with a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(pub(super) IpNet);

impl Cidr {
    /// Combines an address and a prefix length, unless that is too long.
    pub fn new(address: IpAddr, prefix_len: u8) -> Option<Self> {
        IpNet::new(address, prefix_len).ok().map(Self)
    }

    /// Returns the network of one address.
    pub fn host(address: IpAddr) -> Self {
        Self(address.into())
    }

    /// Returns the address.
    pub fn address(&self) -> IpAddr {
        self.0.addr()
    }

    /// Returns its network, without the host bits.
    pub fn network(&self) -> Self {
        Self(self.0.trunc())
    }

    /// Returns whether `address` is in its network.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// Returns whether the two networks have addresses in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }

    /// Returns the prefix length.
    pub fn prefix_len(&self) -> u8 {
        self.0.prefix_len()
    }
}

impl TryFrom<String> for Cidr {
    type Error = ipnet::AddrParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.to_string()
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The name of a device. It is safe as a command's argument, a file name and a quoted nftables string.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct LinkName(String);

impl LinkName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for LinkName {
    type Error = peerage_settings::FieldProblem;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let is_valid = name.len() <= 15
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            && !["all", "default", "lo"].contains(&name.as_str());
        if is_valid {
            return Ok(Self(name));
        }
        Err(Self::Error::general(format!(
            "{name:.80?} is not a valid device name: use at most 15 letters, digits and . _ \
             -; all, default and lo are reserved"
        )))
    }
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The value of an option of `ip`, such as `802.3ad`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Keyword(pub(super) String);

impl TryFrom<String> for Keyword {
    type Error = &'static str;

    fn try_from(word: String) -> Result<Self, Self::Error> {
        let is_valid = word.starts_with(|c: char| c.is_ascii_alphanumeric())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || ".+-".contains(c));
        if is_valid { Ok(Self(word)) } else { Err("it is not a single word") }
    }
}

impl fmt::Display for Keyword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
