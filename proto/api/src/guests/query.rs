//! Read-only guest operations.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::str::FromStr;

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_inventory::{Engine, Health, Kind, Maintenance, Manager, Moment, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::members::MemberState;
use crate::target::{Key, Subject};
use crate::{
    ApiError, ErrorCode, JsonResponse, Listed, Method, Operation, Restricted, Span, Streamed,
    deserialize_flag, deserialize_positive_count,
};

const AUDIT: Privilege = Privilege::GuestAudit;

/// Minimum length of an id prefix that identifies a guest.
const ID_MIN: usize = 6;

/// Lists the guests of all nodes, sorted by node and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListGuests {
    /// A guest selector, such as `tag:prod state:running`; empty selects all.
    pub target: String,
}

impl Operation for ListGuests {
    type Answer = Listed<Guest>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests";
    const PRIVILEGE: Privilege = AUDIT;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A VM or a container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Guest {
    /// The name of the guest's node.
    pub node: String,
    /// The id of the guest's node.
    pub node_id: String,
    /// The guest's name.
    pub name: String,
    /// The engine that runs the guest, such as Docker or libvirt.
    pub engine: Engine,
    /// The id that the engine assigned to the guest.
    pub id: String,
    /// The guest's identifier in paths and permissions: the name of a container or the id of a VM.
    pub key: String,
    /// The VMID of a VM of libvirt or of a container of peerage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// The kind of guest.
    pub kind: Kind,
    /// The guest's state; `unknown` while its node does not respond or its engine is not running.
    pub state: State,
    /// The last status string reported by the engine.
    pub engine_state: String,
    /// When the guest started or stopped, as RFC 3339.
    pub since: Option<String>,
    /// CPU usage, in percent of one CPU.
    pub cpu_percent: Option<f64>,
    /// Memory usage, in bytes.
    pub memory_bytes: Option<u64>,
    /// The guest's IP addresses.
    pub addresses: Vec<String>,
    /// The guest's MAC addresses.
    pub macs: Vec<String>,
    /// The image that the guest was created from.
    pub image: Option<String>,
    /// The manager that starts and stops the guest.
    pub managed_by: Option<Manager>,
    /// The tags assigned in peerage and those reported by the engine.
    pub tags: Vec<String>,
    /// The tags of the guest's node.
    pub node_tags: Vec<String>,
    /// The last known health of the guest's engine.
    pub engine_health: Health,
    /// The age of this data, in seconds; `None` if it is current.
    pub age_s: Option<f64>,
    /// The name of the cluster member that runs inside this guest.
    pub member: Option<String>,
}

impl ListGuests {
    /// Returns a request whose result includes all guests that are
    /// [manageable](Guest::is_manageable).
    pub fn of_manageable_engines() -> Self {
        Self { target: "engine:libvirt,incus".to_owned() }
    }
}

impl Guest {
    /// Returns whether it is a VM of libvirt, or a container that peerage has created.
    pub fn is_manageable(&self) -> bool {
        self.engine.is_manageable(&self.key)
    }

    /// Returns the guest's resource for permission checks.
    pub fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node_id, engine: self.engine.as_str(), key: &self.key }
    }

    /// Returns `NODE/ENGINE:NAME`.
    pub fn full_name(&self) -> String {
        format!("{}/{}:{}", self.node, self.engine, self.name)
    }

    /// Returns whether the guest equals `before`, ignoring CPU usage, memory usage and the exact
    /// age.
    pub fn is_unchanged_from(&self, before: &Self) -> bool {
        let Self { cpu_percent, memory_bytes, age_s, .. } = *before;
        self.age_s.is_some() == age_s.is_some()
            && Self { cpu_percent, memory_bytes, age_s, ..self.clone() } == *before
    }
}

impl Restricted for Guest {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(AUDIT.on(self.resource()))
    }
}

impl Subject for Guest {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        match key {
            Some(Key::Name) => predicate(&self.name),
            Some(Key::Id) => predicate(&self.id),
            Some(Key::Node) => predicate(&self.node) || predicate(&self.node_id),
            Some(Key::Engine) => predicate(self.engine.as_str()),
            Some(Key::State) => predicate(self.state.as_str()),
            Some(Key::Kind) => predicate(self.kind.as_str()),
            Some(Key::Tag) => self.tags.iter().any(|tag| predicate(tag)),
            Some(Key::NodeTag) => self.node_tags.iter().any(|tag| predicate(tag)),
            Some(Key::Address) => {
                self.addresses.iter().chain(&self.macs).any(|address| predicate(address))
            }
            Some(Key::Image) => self.image.as_deref().is_some_and(predicate),
            Some(Key::Manager) => {
                self.managed_by.as_ref().is_some_and(|manager| predicate(&manager.name))
            }
            Some(Key::Pool | Key::Version) => false,
            None => {
                let keys = [Key::Name, Key::Address, Key::Image, Key::Tag];
                keys.into_iter().any(|key| self.has(Some(key), predicate))
                    || self.vmid.is_some_and(|vmid| predicate(&vmid.to_string()))
            }
        }
    }
}

/// A guest reference as users type it: `NODE/[ENGINE:]NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestName {
    /// The node that runs the guest.
    pub node: String,
    /// The engine, if given.
    pub engine: Option<Engine>,
    /// The guest's name, VMID, id or id prefix.
    pub name: String,
}

impl FromStr for GuestName {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let parts =
            text.split_once('/').filter(|(node, name)| !node.is_empty() && !name.is_empty());
        let (node, name) = parts.ok_or_else(|| {
            let message =
                format!("\"{text:.80}\" is not a guest: use NODE/NAME or NODE/ENGINE:NAME");
            ApiError::new(ErrorCode::BadRequest, message)
        })?;
        if let Some((prefix, name)) = name.split_once(':')
            && let Ok(engine) = prefix.parse()
        {
            return Ok(Self { node: node.to_owned(), engine: Some(engine), name: name.to_owned() });
        }
        Ok(Self { node: node.to_owned(), engine: None, name: name.to_owned() })
    }
}

impl GuestName {
    /// Returns whether the name looks like a VMID, or like the start of an id.
    pub fn may_be_id(&self) -> bool {
        let is_hex = self.name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        self.name.parse::<u32>().is_ok() || is_hex && self.name.len() >= ID_MIN
    }

    /// Returns the entries of `guests` that this reference matches. `guests` must be the guests of
    /// the referenced node. Id prefixes are tried only if no name or full id matches.
    pub fn find_matches<'g>(&self, guests: &'g [Guest]) -> Vec<&'g Guest> {
        let of_engine =
            guests.iter().filter(|guest| self.engine.is_none_or(|engine| engine == guest.engine));
        let mut named: Vec<_> = of_engine
            .clone()
            .filter(|guest| guest.name == self.name || guest.id == self.name)
            .collect();
        // The name of an engine and a colon can also be the start of a guest's own name.
        if let Some(engine) = self.engine
            && named.is_empty()
        {
            let whole = format!("{engine}:{}", self.name);
            named.extend(guests.iter().filter(|guest| guest.name == whole));
        }
        // A name hides a VMID. An imported guest and its original share theirs, and both match.
        if let Ok(vmid) = self.name.parse::<u32>()
            && !named.iter().any(|guest| guest.name == self.name)
        {
            named.extend(of_engine.clone().filter(|guest| guest.vmid == Some(vmid)));
        }
        if !named.is_empty() || self.name.len() < ID_MIN {
            return named;
        }
        // Some engines use a guest's name as its id. Skip those guests, or `web-db` would match a
        // guest named `web-db2`.
        of_engine
            .filter(|guest| guest.id != guest.name && guest.id.starts_with(&self.name))
            .collect()
    }
}

/// Returns the resource tree: each node with its engines and guests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetTree {
    /// A guest selector, such as `tag:prod state:running`; empty selects all.
    pub target: String,
    /// Whether to omit the guests and return only the nodes and their engines.
    #[serde(deserialize_with = "deserialize_flag")]
    pub bare: bool,
}

impl Operation for GetTree {
    type Answer = Listed<Branch>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "tree";
    const PRIVILEGE: Privilege = AUDIT;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A node, with those of its guests that are visible to the caller.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Branch {
    /// The name of the node.
    pub name: String,
    /// The node's id.
    pub id: String,
    /// The node's state.
    pub state: MemberState,
    /// The node's tags.
    pub tags: Vec<String>,
    /// The node's maintenance state, if it is in maintenance.
    pub maintenance: Option<Maintenance>,
    /// If this node is itself a guest of another node: that guest.
    pub host: Option<Host>,
    /// Whether the node's guest list is available. False if neither the node nor any node that
    /// stores a copy of the list responded.
    pub known: bool,
    /// The age of the guest list, in seconds; `None` if it is current.
    pub age_s: Option<f64>,
    /// The node's VM and container engines.
    pub engines: Vec<EngineStatus>,
    /// The node's guests, sorted by name.
    pub guests: Vec<Guest>,
}

impl Restricted for Branch {
    /// Requires no further privilege, because guests that the caller is not allowed to see have
    /// already been filtered out.
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// The VM or container inside which a cluster member runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    /// The name of the guest's node.
    pub node: String,
    /// The guest's engine.
    pub engine: Engine,
    /// The guest's key.
    pub key: String,
}

/// The status of one VM or container engine on a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EngineStatus {
    /// The engine.
    pub engine: Engine,
    /// The host user who owns the engine, if it is rootless.
    pub user: Option<u32>,
    /// The engine's health.
    pub health: Health,
    /// What is wrong, and what to do.
    pub message: Option<String>,
    /// Seconds since the engine last listed its guests; `None` if it is healthy or has never listed
    /// them.
    pub age_s: Option<f64>,
    /// The number of running guests according to their cgroups, if the engine cannot be queried.
    pub running: Option<u32>,
}

impl EngineStatus {
    /// Returns whether a problem with this engine is worth reporting. It is not if the engine is
    /// stopped and has no known guests, since it is then probably installed but unused.
    pub fn is_reportable(&self) -> bool {
        let has_listed_guests = self.age_s.is_some();
        let has_running_guests = self.running.is_some_and(|count| count > 0);
        self.health != Health::Absent || has_listed_guests || has_running_guests
    }

    /// Returns a one-sentence description of the engine's problem on `node`, or `None` if there is
    /// none.
    pub fn error_message(&self, node: &str) -> Option<String> {
        let engine = self.engine;
        let health = self.health.as_str();
        let why = self.message.as_ref()?;
        let user = self.user.map(|user| format!(" of the user {user}")).unwrap_or_default();
        let running = self.running.map(|count| format!(", {count} running")).unwrap_or_default();
        Some(format!("{engine}{user} on {node} ({health}{running}): {why}"))
    }
}

/// Returns one guest, with its load history and events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGuest {
    /// The node that runs the guest.
    pub node: String,
    /// The engine that runs the guest, such as Docker or libvirt.
    pub engine: Engine,
    /// The guest's key: the name of a container or the id of a VM.
    pub key: String,
}

impl Operation for GetGuest {
    type Answer = JsonResponse<GuestDetail>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}";
    const PRIVILEGE: Privilege = AUDIT;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// A guest with its history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestDetail {
    /// The guest.
    #[serde(flatten)]
    pub guest: Guest,
    /// The resource path on which permissions for the guest are granted.
    pub path: String,
    /// The problem with the guest's engine, if there is one.
    pub trouble: Option<String>,
    /// A description of each action's effect on the guest, by action name.
    pub effects: BTreeMap<String, String>,
    /// Load samples of the last ten minutes, one per 15 s, oldest first.
    pub samples: Vec<Sample>,
    /// The guest's events since its node's agent started, newest first.
    pub events: Vec<Moment>,
}

/// The load of a guest at one time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// CPU usage, in percent of one CPU.
    pub cpu_percent: Option<f64>,
    /// Memory usage, in bytes.
    pub memory_bytes: Option<u64>,
}

/// Streams all guests, and then each guest again whenever it changes. A guest is not sent again if
/// only its load or the age of its data changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WatchGuests {
    /// A guest selector, such as `tag:prod state:running`; empty selects all.
    pub target: String,
    /// Ignored: a reopened stream starts again with all guests.
    pub last_event_id: Option<String>,
    /// How long the stream stays open; `None` for no limit.
    #[serde(rename = "for")]
    pub lasts: Option<Span>,
    /// The number of items after which the stream ends; `None` for no limit.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub limit: Option<NonZeroU32>,
}

impl Operation for WatchGuests {
    type Answer = Streamed<GuestChange>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guest-changes";
    const PRIVILEGE: Privilege = AUDIT;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A guest that is new, has changed, or is gone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestChange {
    /// Whether the guest no longer exists or no longer matches the selector.
    pub gone: bool,
    /// The guest's current or last known state.
    pub guest: Guest,
}

impl Restricted for GuestChange {
    fn requirement(&self) -> Option<Requirement<'_>> {
        self.guest.requirement()
    }
}

/// Finds the nodes and guests that have an IP address, a MAC address, a name or an id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WhoHas {
    /// The search term. A name may contain the wildcards `*` and `?`.
    pub what: String,
}

impl Operation for WhoHas {
    type Answer = Listed<Holder>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "who-has";
    const PRIVILEGE: Privilege = AUDIT;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A node or guest that matches a search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    /// The name of the node, or of the guest's node.
    pub node: String,
    /// The id of that node.
    pub node_id: String,
    /// The matching guest; `None` if the node itself matches.
    pub guest: Option<Guest>,
}

impl Restricted for Holder {
    fn requirement(&self) -> Option<Requirement<'_>> {
        match &self.guest {
            Some(guest) => guest.requirement(),
            None => Some(Privilege::MemberAudit.on(Resource::Node(&self.node_id))),
        }
    }
}
