//! What the agent asks the helper about the network, and what the helper observes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::claims::Leases;
use super::elements::Element;
use super::plan::{LinkName, Plan, PublicKey};

/// A request about one plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// The desired state.
    pub plan: Plan,
    /// The addresses of the other members, which no new subnet may contain.
    pub members: BTreeSet<IpAddr>,
    /// What to do with the plan.
    pub action: NetworkAction,
}

/// What the helper does with a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NetworkAction {
    /// Compares the host with the plan, and sends these probes. It changes nothing.
    Check(Vec<Probe>),
    /// Changes the host until its next boot, and then compares it with the plan.
    Apply,
    /// Saves the part of the plan that is in effect for the next boot.
    Confirm,
}

/// How the host compares with a plan. The keys of the maps are the IDs of documents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkReport {
    /// The first problem of each document.
    pub problems: BTreeMap<String, String>,
    /// The commands that the host still needs. The empty ID has those that remove something.
    pub drift: BTreeMap<String, BTreeSet<String>>,
    /// The elements that are not in effect.
    pub missing: BTreeSet<Element>,
    /// The elements that would cut the host off, with the reason.
    pub refusals: Vec<(Element, String)>,
    /// Why a device cannot carry traffic yet, as while a link is negotiated.
    pub no_carrier: BTreeMap<String, String>,
    /// What users should know about a document that does take effect.
    pub warnings: BTreeMap<String, String>,
    /// The guests' ports that lost their bridge to a setting, by the bridge's document.
    pub detached: BTreeMap<String, Vec<String>>,
    /// Whether the next boot would restore what is in effect of this plan.
    pub is_saved: bool,
    /// The DHCP leases that this host has given, by the ID of their subnet. A helper of 0.4 reports none.
    pub leases: Option<BTreeMap<String, Leases>>,
    /// The outcome of each probe, in the order of the request.
    pub probes: Vec<ProbeOutcome>,
    /// The public key of the WireGuard device, if the host has that.
    pub wireguard_key: Option<PublicKey>,
}

/// A full-size packet to send to one end of a tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The tunnel's device.
    pub device: LinkName,
    /// The address of the other end.
    pub address: IpAddr,
    /// The addresses for which the other end may answer, most likely first.
    pub targets: Vec<Ipv4Addr>,
}

/// What became of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeOutcome {
    /// The other end answered.
    Answered,
    /// Only small packets are answered, or fit into the route.
    TooLarge {
        /// The MTU of the tunnel.
        mtu: u32,
        /// The MTU of the route, if that is the limit.
        route_mtu: Option<u32>,
    },
    /// Nothing was answered.
    Lost,
    /// The host has no route to the address, or the address is its own.
    NoRoute,
    /// It was not sent, because the tunnel is not set up.
    Skipped,
}
