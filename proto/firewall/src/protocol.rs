//! What the agent asks root's side about the firewall, and what that observes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::policy::Policy;
use crate::switches::Switches;

/// Stores a policy, and makes the kernel match it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallRequest {
    /// The policy, unless the stored one stays.
    pub policy: Option<Policy>,
    /// Whether to read the rules back from the kernel, and to repair what differs.
    pub verifies: bool,
    /// The UUID of the guest whose counters are wanted.
    pub observed: Option<String>,
}

/// The state of a host's firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallReport {
    /// The guests that the host manages.
    pub guests: Vec<LocalGuest>,
    /// The addresses that only this host knows to be no guest's.
    pub reserved: Vec<IpAddr>,
    /// Why the rules are not in force.
    pub problem: Option<String>,
    /// What the kernel has counted for the observed guest.
    pub counters: Option<GuestCounters>,
}

/// A guest of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalGuest {
    /// Its UUID.
    pub uuid: String,
    /// Its options.
    pub switches: Switches,
    /// Its network cards.
    pub cards: Vec<LocalCard>,
    /// The fixed addresses in its settings.
    pub addresses: Vec<IpAddr>,
    /// The gateways in its settings.
    pub gateways: Vec<IpAddr>,
}

impl LocalGuest {
    /// Returns the names of its ports.
    pub fn ports(&self) -> impl Iterator<Item = &str> {
        self.cards.iter().filter_map(|card| card.port.as_deref())
    }
}

/// A network card of a [`LocalGuest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalCard {
    /// The number in its name, such as 0 for `net0`.
    pub index: u8,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// Its bridge, or its network in libvirt.
    pub network: String,
    /// Whether that network exists only on this host.
    pub is_host_only: bool,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// The bridge that it is attached to.
    pub bridge: String,
    /// The name of its port there. That of a VM is known only while the VM runs.
    pub port: Option<String>,
}

impl LocalCard {
    /// Returns the name of its broadcast domain in the cluster. `node` is the ID of its host.
    pub fn network_id(&self, node: &str) -> String {
        match self.tag {
            _ if self.is_host_only => format!("{}@{node}", self.network),
            Some(tag) => format!("{} {tag}", self.network),
            None => self.network.clone(),
        }
    }
}

/// What the kernel has counted for one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestCounters {
    /// The packets that each of its effective rules has decided, by index.
    pub rules: BTreeMap<usize, u64>,
    /// The latest drops, the newest first.
    pub drops: Vec<RecentDrop>,
}

/// Why packets were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FirewallDropReason")]
pub enum DropReason {
    /// The rules do not let them in.
    In,
    /// The rules do not let them out.
    Out,
    /// The guest has used an address that is not its own, or has acted as a router.
    Spoofed,
}

impl DropReason {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
            Self::Spoofed => "spoofed",
        }
    }
}

/// Packets of one kind that were dropped in the last ten minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FirewallDrop")]
pub struct RecentDrop {
    /// Why.
    pub reason: DropReason,
    /// Their source: an IP or a MAC address.
    pub source: String,
    /// Their destination address. Null if they were dropped for their MAC address or their type.
    pub destination: Option<String>,
    /// Their protocol and port, such as `tcp/22`, or `arp`.
    pub service: Option<String>,
    /// How many were noted. At most one each second is, after a burst.
    pub packets: u64,
    /// The seconds since the last one.
    pub age_s: u64,
}
