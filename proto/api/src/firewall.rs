//! The API operations of the guests' firewall.
//!
//! In requests and responses, a rule names guests and pools by their names.

use std::net::IpAddr;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_firewall::pve::ClusterFirewall;
pub use peerage_firewall::{
    Action, DefinitionKind, Direction, DropReason, FirewallError, Name, Origin, Peer, RecentDrop,
    Rule, RuleChange, Service, Switches, network_text, parse_card, parse_services,
};
use peerage_guest::vm::VmId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::guests::snapshots::CHECKS_TIMEOUT;
use crate::guests::vms::vm_resource;
use crate::{JsonResponse, Large, Method, Operation, Recording, TaskSpec};

/// A rule in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListedFirewallRule")]
pub struct ListedRule {
    /// Whose list it is in. The rules of a group count as the Data Center's.
    pub origin: Origin,
    /// Its number there, from 1, or that of the rule that includes its group.
    pub number: u32,
    /// The ID by which it is moved or removed. Null if it belongs to another list.
    pub id: Option<String>,
    /// The included group that it comes from.
    pub from_group: Option<Name>,
    /// The rule.
    pub rule: Rule,
    /// The packets that it has decided for the guest since its rules last changed. A connection counts once.
    /// Null if the kernel does not have the rule.
    pub packets: Option<u64>,
}

impl ListedRule {
    /// Returns the guests that a rule of the Data Center applies to.
    pub fn guests(&self) -> String {
        self.rule.guests.as_ref().map_or("all".to_owned(), Peer::to_string)
    }

    /// Returns where it stands, such as `dc 2`, `3`, or `3 web` for a rule of an included group.
    pub fn label(&self) -> String {
        let group = self.from_group.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        match self.origin {
            Origin::DataCenter => format!("dc {}{group}", self.number),
            Origin::Guest => format!("{}{group}", self.number),
            Origin::Default => "default".to_owned(),
        }
    }
}

/// Returns the Data Center's firewall rules, and the groups, sets and services.
///
/// Without `dc.audit`, it returns only the services, and the names of the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetFirewall {}

impl Operation for GetFirewall {
    type Answer = Large<Firewall>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "firewall";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The Data Center's part of the firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Firewall {
    /// Its rules, which come before those of each guest.
    pub rules: Vec<ListedRule>,
    /// Whether those were edited on both sides of a partition. All that either side drops is dropped.
    pub has_conflict: bool,
    /// The groups, sets and services.
    pub definitions: Vec<Definition>,
    /// Whether the rules and the entries are left out, for lack of `dc.audit`.
    pub is_redacted: bool,
}

/// A group, an address set or a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FirewallDefinition")]
pub struct Definition {
    /// Its kind.
    pub kind: DefinitionKind,
    /// Its name.
    pub name: String,
    /// The addresses of a set, or the ports of a service.
    pub entries: Vec<String>,
    /// The rules of a group.
    pub rules: Vec<ListedRule>,
    /// Whether it is a service that peerage defines.
    pub is_built_in: bool,
    /// Whether it was edited on both sides of a partition, and not since.
    pub has_conflict: bool,
}

/// The result of a change of the firewall or of a port forward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirewallChange {
    /// What has happened, as a sentence.
    pub message: String,
    /// What the user should know.
    pub warnings: Vec<String>,
}

/// Adds, moves or removes firewall rules of the Data Center or of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeFirewallRules {
    /// The group, which is created if it is new. Null means the Data Center's own rules.
    pub group: Option<Name>,
    /// The change.
    pub change: RuleChange,
}

impl Operation for ChangeFirewallRules {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "firewall/rules";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("firewall.rules");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        Some(TaskSpec { target: self.group.as_ref().map(Name::as_str), ..Self::TASK.spec()? })
    }
}

/// Creates a group, a set or a service of the firewall, or changes the entries of a set or a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeFirewallDefinition {
    /// Its kind.
    pub kind: DefinitionKind,
    /// Its name.
    pub name: Name,
    /// The entries to add, such as `10.0.0.0/8` or `tcp/8080`.
    #[serde(default)]
    pub add: Vec<String>,
    /// The entries to remove.
    #[serde(default)]
    pub remove: Vec<String>,
}

impl Operation for ChangeFirewallDefinition {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "firewall/definitions/{kind}/{name}";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("firewall.define");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        Some(TaskSpec { target: Some(self.name.as_str()), ..Self::TASK.spec()? })
    }
}

/// Removes a group, a set or a service that no firewall rule names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveFirewallDefinition {
    /// Its kind.
    pub kind: DefinitionKind,
    /// Its name.
    pub name: Name,
}

impl Operation for RemoveFirewallDefinition {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "firewall/definitions/{kind}/{name}";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("firewall.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        Some(TaskSpec { target: Some(self.name.as_str()), ..Self::TASK.spec()? })
    }
}

/// Returns a guest's firewall rules, with the counters and the recent drops from its host's kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGuestFirewall {
    /// The name or ID of the guest's node.
    pub node: String,
    /// The guest's UUID.
    pub uuid: VmId,
}

impl Operation for GetGuestFirewall {
    type Answer = JsonResponse<GuestFirewall>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vms/{node}/{uuid}/firewall";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// The firewall of one guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestFirewall {
    /// Its options.
    pub switches: Switches,
    /// What its host's kernel has.
    pub state: FirewallState,
    /// Why the state is `failed` or `unknown`.
    pub problem: Option<String>,
    /// The Data Center's rules that select it, and then its own, which apply only while it is enabled.
    pub rules: Vec<ListedRule>,
    /// The addresses by which the rules of other guests know it.
    pub addresses: Vec<IpAddr>,
    /// What was dropped in the last ten minutes, the newest first.
    pub drops: Vec<RecentDrop>,
    /// What needs attention, such as an address that another guest had first.
    pub warnings: Vec<String>,
}

/// Whether a guest's traffic is filtered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FirewallState {
    /// Nothing is filtered.
    Off,
    /// The kernel was just seen to have its rules.
    Active,
    /// It has no port now. Its rules are loaded when it gets one.
    Idle,
    /// Its rules cannot be loaded.
    Failed,
    /// Its node does not answer.
    Unknown,
}

impl FirewallState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Active => "active",
            Self::Idle => "idle",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

/// Adds, moves or removes firewall rules of a guest.
///
/// Without `dc.modify`, `tag:NAME` becomes `pool-tag:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeGuestFirewall {
    /// The name or ID of the guest's node.
    pub node: String,
    /// The guest's UUID.
    pub uuid: VmId,
    /// The change.
    pub change: RuleChange,
}

impl Operation for ChangeGuestFirewall {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "vms/{node}/{uuid}/firewall";
    const PRIVILEGE: Privilege = Privilege::GuestModify;
    const TASK: Recording = Recording::As("guest.firewall");

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}

/// Says whether the firewall lets a new connection through, and which rules decide that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TestFirewall {
    /// The guest or the IP address that opens it.
    pub from: String,
    /// The guest or the IP address that it goes to.
    pub to: String,
    /// The protocol and the port, such as `tcp/5432`, or the name of a service.
    pub service: Service,
}

impl Operation for TestFirewall {
    type Answer = JsonResponse<FirewallTest>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "firewall/test";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// What the firewall does with a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirewallTest {
    /// Whether it passes, on each port of the service.
    pub is_allowed: bool,
    /// The source address that was tested. Null for a guest without a known one.
    pub source: Option<IpAddr>,
    /// The destination address that was tested.
    pub destination: Option<IpAddr>,
    /// The decision at each guest, for each port.
    pub steps: Vec<FirewallDecision>,
}

/// What one guest's firewall does with a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirewallDecision {
    /// The guest's name.
    pub guest: String,
    /// `out` at the source, and `in` at the destination.
    pub direction: Direction,
    /// The protocol and the port.
    pub service: String,
    /// Whether it passes.
    pub is_allowed: bool,
    /// The rule that decides. Null if none applies.
    pub rule: Option<ListedRule>,
    /// The same as a sentence.
    pub message: String,
}
