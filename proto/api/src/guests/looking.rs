//! Looking at guests.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::str::FromStr;

use peerage_model::access::{Area, Resource, Right, Verb};
use peerage_model::guests::{Engine, Health, Kind, Maintenance, Manager, Moment, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::members::MemberState;
use crate::target::{Key, Subject};
use crate::{Item, Listed, Method, Operation, Span, Streamed, Whole, count, flag};

const AUDIT: Verb = Verb::audit(Area::Guest);

/// How many characters of its id name a guest.
const ID_MIN: usize = 6;

/// Lists the guests of all nodes, by node and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListGuests {
    /// Which guests, such as `tag:prod state:running`; all where it is empty.
    pub target: String,
}

impl Operation for ListGuests {
    type Answer = Listed<Guest>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests";
    const VERB: Verb = AUDIT;
    const ASKS_OTHERS: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A VM or a container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Guest {
    /// The name of its node.
    pub node: String,
    /// The id of its node.
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// Its engine.
    pub engine: Engine,
    /// The engine's id for it.
    pub id: String,
    /// What names it in paths and rights: the name of a container, the id of a VM.
    pub key: String,
    /// What it is.
    pub kind: Kind,
    /// Its state; `unknown` while its node does not answer, or its engine does not run.
    pub state: State,
    /// The engine's own word for the state, as it was last heard.
    pub engine_state: String,
    /// Since when it runs, or is stopped, as RFC 3339.
    pub since: Option<String>,
    /// The processor time that it uses, in percent of one processor.
    pub cpu_percent: Option<f64>,
    /// The memory that it uses, in bytes.
    pub memory_bytes: Option<u64>,
    /// Its IP addresses.
    pub addresses: Vec<String>,
    /// Its MAC addresses.
    pub macs: Vec<String>,
    /// The image that it was made of.
    pub image: Option<String>,
    /// What starts and stops it.
    pub managed_by: Option<Manager>,
    /// Its tags: those that were given here, and those of its engine.
    pub tags: Vec<String>,
    /// The tags of its node.
    pub node_tags: Vec<String>,
    /// How its engine answers, as it was last heard.
    pub engine_health: Health,
    /// How long ago all this was last known to be true, in seconds; `None` where it is true now.
    pub age_s: Option<f64>,
    /// The name of the member that runs in it.
    pub member: Option<String>,
}

impl Guest {
    /// Its place in the tree of rights.
    pub fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node_id, engine: self.engine.word(), key: &self.key }
    }

    /// `NODE/ENGINE:NAME`.
    pub fn full_name(&self) -> String {
        format!("{}/{}:{}", self.node, self.engine, self.name)
    }

    /// Whether it differs from an earlier look in nothing but what changes by itself.
    pub fn is_as(&self, before: &Self) -> bool {
        let Self { cpu_percent, memory_bytes, age_s, .. } = *before;
        self.age_s.is_some() == age_s.is_some()
            && Self { cpu_percent, memory_bytes, age_s, ..self.clone() } == *before
    }
}

impl Item for Guest {
    fn right(&self) -> Option<Right<'_>> {
        Some(AUDIT.on(self.resource()))
    }
}

impl Subject for Guest {
    fn has(&self, key: Option<Key>, fits: &dyn Fn(&str) -> bool) -> bool {
        let any = |texts: &[String]| texts.iter().any(|text| fits(text));
        match key {
            Some(Key::Name) => fits(&self.name),
            Some(Key::Id) => fits(&self.id),
            Some(Key::Node) => fits(&self.node) || fits(&self.node_id),
            Some(Key::Engine) => fits(self.engine.word()),
            Some(Key::State) => fits(self.state.word()),
            Some(Key::Kind) => fits(self.kind.word()),
            Some(Key::Tag) => any(&self.tags),
            Some(Key::NodeTag) => any(&self.node_tags),
            Some(Key::Address) => any(&self.addresses) || any(&self.macs),
            Some(Key::Image) => self.image.as_deref().is_some_and(fits),
            Some(Key::Manager) => self.managed_by.as_ref().is_some_and(|it| fits(&it.name)),
            Some(Key::Version) => false,
            None => {
                let keys = [Key::Name, Key::Address, Key::Image, Key::Tag];
                keys.into_iter().any(|key| self.has(Some(key), fits))
            }
        }
    }
}

/// A guest as people name it: `NODE/[ENGINE:]NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestName {
    /// Its node.
    pub node: String,
    /// Its engine, where that is said.
    pub engine: Option<Engine>,
    /// Its name, its id, or the beginning of its id.
    pub name: String,
}

impl FromStr for GuestName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts =
            text.split_once('/').filter(|(node, name)| !node.is_empty() && !name.is_empty());
        let (node, name) = parts.ok_or_else(|| {
            format!("\"{text:.80}\" names no guest: write NODE/NAME, or NODE/ENGINE:NAME")
        })?;
        let with_engine =
            name.split_once(':').and_then(|(it, name)| Some((it.parse().ok()?, name)));
        let (engine, name) =
            with_engine.map_or((None, name), |(engine, name)| (Some(engine), name));
        Ok(Self { node: node.to_owned(), engine, name: name.to_owned() })
    }
}

impl GuestName {
    /// The guests of its node that may be meant. The beginning of an id counts only where no name or id fits.
    pub fn among<'g>(&self, guests: &'g [Guest]) -> Vec<&'g Guest> {
        let all = guests.iter().filter(|it| self.engine.is_none_or(|engine| engine == it.engine));
        let named: Vec<_> =
            all.clone().filter(|it| it.name == self.name || it.id == self.name).collect();
        if !named.is_empty() || self.name.len() < ID_MIN {
            return named;
        }
        // Where the id is the name, its beginning is the beginning of another name.
        all.filter(|guest| guest.id != guest.name && guest.id.starts_with(&self.name)).collect()
    }
}

/// Tells the tree of the Data Center: each node with its engines and its guests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetTree {
    /// Which guests, such as `tag:prod state:running`; all where it is empty.
    pub target: String,
    /// Whether to leave the guests out, and tell only the nodes and their engines.
    #[serde(deserialize_with = "flag")]
    pub bare: bool,
}

impl Operation for GetTree {
    type Answer = Listed<Branch>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "tree";
    const VERB: Verb = AUDIT;
    const ASKS_OTHERS: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A node with what the caller may see of its guests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Branch {
    /// The name of the node.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its state.
    pub state: MemberState,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its maintenance, while that lasts.
    pub maintenance: Option<Maintenance>,
    /// The guest of another node in which this node runs.
    pub host: Option<Host>,
    /// Whether its guests are known. They are not where neither the node nor a keeper has answered.
    pub known: bool,
    /// How long ago its guests were last known to be as they are listed, in seconds; `None` where they are now.
    pub age_s: Option<f64>,
    /// Its engines.
    pub engines: Vec<EngineStatus>,
    /// Its guests, by name.
    pub guests: Vec<Guest>,
}

impl Item for Branch {
    /// A branch is made for its caller, guest by guest.
    fn right(&self) -> Option<Right<'_>> {
        None
    }
}

/// The guest in which a member runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    /// The name of the guest's node.
    pub node: String,
    /// The guest's engine.
    pub engine: Engine,
    /// The guest's key.
    pub key: String,
}

/// An engine of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EngineStatus {
    /// Which.
    pub engine: Engine,
    /// The user of the host whose rootless engine it is.
    pub user: Option<u32>,
    /// How it answers.
    pub health: Health,
    /// What is wrong, and what to do.
    pub message: Option<String>,
    /// How long ago it last told its guests, in seconds; `None` while it is well, and where it never did.
    pub age_s: Option<f64>,
    /// How many guests run by their control groups, where the engine cannot be asked.
    pub running: Option<u32>,
}

impl EngineStatus {
    /// Whether people are to hear of its trouble. An engine that does not run, and has no known guests, is only installed.
    pub fn is_news(&self) -> bool {
        self.health != Health::Absent || self.age_s.is_some() || self.running > Some(0)
    }

    /// What is wrong with it on this node, in one sentence; `None` where nothing is.
    pub fn trouble(&self, node: &str) -> Option<String> {
        let (engine, health, why) = (self.engine, self.health.word(), self.message.as_ref()?);
        let user = self.user.map(|user| format!(" of the user {user}")).unwrap_or_default();
        let running = self.running.map(|count| format!(", {count} running")).unwrap_or_default();
        Some(format!("{engine}{user} on {node} ({health}{running}): {why}"))
    }
}

/// Tells one guest, with its load and its events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGuest {
    /// Its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
}

impl Operation for GetGuest {
    type Answer = Whole<GuestDetail>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}";
    const VERB: Verb = AUDIT;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.word(), key: &self.key }
    }
}

/// A guest with its history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestDetail {
    /// The guest.
    #[serde(flatten)]
    pub guest: Guest,
    /// The path on which rights for it are granted.
    pub path: String,
    /// What is wrong with its engine.
    pub trouble: Option<String>,
    /// What each action does to it, by the action's word.
    pub effects: BTreeMap<String, String>,
    /// Its load of the last ten minutes, every 15 s, the oldest first.
    pub samples: Vec<Sample>,
    /// What happened to it since the agent of its node started, the latest first.
    pub events: Vec<Moment>,
}

/// The load of a guest at one time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// The processor time, in percent of one processor.
    pub cpu_percent: Option<f64>,
    /// The memory, in bytes.
    pub memory_bytes: Option<u64>,
}

/// Tells all guests, and then each guest again whenever it changes. Loads and ages are no changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WatchGuests {
    /// Which guests, such as `tag:prod state:running`; all where it is empty.
    pub target: String,
    /// It is not read: a stream that is opened again begins with all guests.
    pub last_event_id: Option<String>,
    /// After how long the stream ends by itself; `None` for never.
    #[serde(rename = "for")]
    pub lasts: Option<Span>,
    /// After how many items the stream ends by itself; `None` for never.
    #[serde(deserialize_with = "count")]
    pub limit: Option<NonZeroU32>,
}

impl Operation for WatchGuests {
    type Answer = Streamed<GuestChange>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guest-changes";
    const VERB: Verb = AUDIT;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A guest that is new, has changed, or is gone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestChange {
    /// Whether it does not exist any more, or does not fit the target any more.
    pub gone: bool,
    /// The guest, as it is or was last.
    pub guest: Guest,
}

impl Item for GuestChange {
    fn right(&self) -> Option<Right<'_>> {
        self.guest.right()
    }
}

/// Finds the nodes and guests that have an IP address, a MAC address, a name or an id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WhoHas {
    /// What is looked for. A name may have `*` and `?`.
    pub what: String,
}

impl Operation for WhoHas {
    type Answer = Listed<Holder>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "who-has";
    const VERB: Verb = AUDIT;
    const ASKS_OTHERS: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A node or a guest that has what was looked for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    /// The name of the node, or of the guest's node.
    pub node: String,
    /// The id of that node.
    pub node_id: String,
    /// The guest; `None` where the node itself has it.
    pub guest: Option<Guest>,
}

impl Item for Holder {
    fn right(&self) -> Option<Right<'_>> {
        let of_node = || Some(Verb::audit(Area::Member).on(Resource::Node(&self.node_id)));
        self.guest.as_ref().map_or_else(of_node, Item::right)
    }
}
