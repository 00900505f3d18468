//! What the agent asks root's side about the firewall, and what that observes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::local_guest::LocalGuest;
use crate::policy::Policy;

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
