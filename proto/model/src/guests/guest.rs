//! One guest, in the same words for all engines.

use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::engine::{Engine, Source};

/// How long a name, an id or the name of an image may be, in bytes.
const TEXT_BYTES_MAX: usize = 255;

/// How long the engine's word for a state, or a tag, may be, in bytes.
const WORD_BYTES_MAX: usize = 64;

/// How many addresses, MAC addresses and tags of a guest are kept, of each.
const LIST_MAX: usize = 8;

/// The last millisecond of the year 9999.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// What a guest is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A virtual machine.
    Vm,
    /// A container.
    #[serde(other)]
    Container,
}

impl Kind {
    /// Its word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Container => "container",
        }
    }
}

/// The state of a guest. The engine's own word always stands beside it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It runs.
    Running,
    /// It is being started.
    Starting,
    /// It is being stopped.
    Stopping,
    /// It does not run.
    Stopped,
    /// It keeps its memory, and gets no processor time.
    Paused,
    /// It ended by a fault.
    Crashed,
    /// The engine's word is new to this version, or nobody can tell now.
    #[serde(other)]
    Unknown,
}

impl State {
    /// All that there are.
    pub const ALL: [Self; 7] = [
        Self::Running,
        Self::Starting,
        Self::Stopping,
        Self::Stopped,
        Self::Paused,
        Self::Crashed,
        Self::Unknown,
    ];

    /// Its word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Paused => "paused",
            Self::Crashed => "crashed",
            Self::Unknown => "unknown",
        }
    }

    /// Whether the guest has ended.
    pub const fn is_off(self) -> bool {
        matches!(self, Self::Stopped | Self::Crashed)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// What starts and stops a guest, beside people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Manager {
    /// Which program.
    pub kind: ManagerKind,
    /// What it calls the guest or its group: a unit, a project, a service, a pod, a policy.
    pub name: String,
}

/// The kinds of [`Manager`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ManagerKind {
    /// A unit of systemd.
    Systemd,
    /// A project of Compose.
    Compose,
    /// A service of Docker Swarm.
    Swarm,
    /// A pod of Kubernetes.
    Kubernetes,
    /// The HA manager of Proxmox VE.
    Ha,
    /// The engine starts the guest with the host, or after it has ended.
    Autostart,
    /// One that only a newer version knows.
    #[serde(other)]
    Other,
}

impl Manager {
    /// A manager of this kind.
    pub fn new(kind: ManagerKind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }

    /// Whether it starts the guest again, here or on another host, when the guest is stopped behind its back.
    pub fn is_orchestrator(&self) -> bool {
        matches!(self.kind, ManagerKind::Swarm | ManagerKind::Kubernetes | ManagerKind::Ha)
    }
}

impl fmt::Display for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            ManagerKind::Systemd => "systemd",
            ManagerKind::Compose => "compose",
            ManagerKind::Swarm => "swarm",
            ManagerKind::Kubernetes => "kubernetes",
            ManagerKind::Ha => "Proxmox HA",
            ManagerKind::Autostart => "autostart",
            ManagerKind::Other => "other",
        };
        match self.name.is_empty() {
            true => f.write_str(kind),
            false => write!(f, "{kind}: {}", self.name),
        }
    }
}

/// What tells a guest from all others on its node, and names it in rights and tags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GuestKey {
    /// Its engine.
    pub engine: Engine,
    /// As [`Guest::key`].
    pub key: String,
}

impl fmt::Display for GuestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.engine, self.key)
    }
}

/// A VM or a container, as its engine tells it. Its load is no part of it, since that changes all the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// Its engine.
    pub engine: Engine,
    /// The user of the host whose rootless engine runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
    /// The engine's id for it.
    pub id: String,
    /// Its name. That of a rootless container ends in `@USER`, that in a project of Incus in `@PROJECT`.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// Its state.
    pub state: State,
    /// The engine's word for the state.
    pub word: String,
    /// Since when it runs, or is stopped, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Its first process, while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Its IP addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// Its MAC addresses, in the form of [`mac`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub macs: Vec<String>,
    /// The image that it was made of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// What starts and stops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager: Option<Manager>,
    /// The tags that the engine has for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// The [`machine_mark`] of its UUID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<u64>,
    /// Whether the engine forgets it when it stops, so that it cannot be started again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_transient: bool,
}

impl Guest {
    /// A guest of which nothing else is known.
    pub fn new(engine: Engine, id: &str, name: &str, kind: Kind, state: State, word: &str) -> Self {
        Self {
            engine,
            user: None,
            id: id.to_owned(),
            name: name.to_owned(),
            kind,
            state,
            word: word.to_owned(),
            since_ms: None,
            pid: None,
            addresses: Vec::new(),
            macs: Vec::new(),
            image: None,
            manager: None,
            tags: Vec::new(),
            machine: None,
            is_transient: false,
        }
    }

    /// The name of a container, since its id changes when it is made anew; the id of a VM. In Proxmox VE the names of
    /// containers are not unique, and their ids stay, so there it is the id as well.
    pub fn key(&self) -> &str {
        if self.kind == Kind::Container && self.engine != Engine::Pve {
            &self.name
        } else {
            &self.id
        }
    }

    /// Its engine and its [`key`](Self::key).
    pub fn full_key(&self) -> GuestKey {
        GuestKey { engine: self.engine, key: self.key().to_owned() }
    }

    /// Its state, with the engine's word where that says more.
    pub fn state_in_words(&self) -> String {
        match self.word.eq_ignore_ascii_case(self.state.word()) {
            true => self.state.to_string(),
            false => format!("{}: {}", self.state, self.word),
        }
    }

    /// The source that lists it.
    pub fn source(&self) -> Source {
        Source { engine: self.engine, user: self.user }
    }

    /// The unit of systemd through which this container is started and stopped.
    pub fn unit(&self) -> Option<&str> {
        let manager = self.manager.as_ref().filter(|it| it.kind == ManagerKind::Systemd)?;
        matches!(self.engine, Engine::Docker | Engine::Podman).then_some(&manager.name)
    }

    /// The same within all bounds, and with texts that can stand in a path and on a terminal. An engine may lie, and so
    /// may another node.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        for part in [&mut self.id, &mut self.name] {
            tame(part, TEXT_BYTES_MAX);
            if part.contains('/') || part.chars().all(|c| c == '.') {
                *part = format!("_{}", part.replace('/', "_"));
                tame(part, TEXT_BYTES_MAX);
            }
        }
        tame(&mut self.word, WORD_BYTES_MAX);
        let manager = self.manager.as_mut().map(|manager| &mut manager.name);
        self.image.iter_mut().chain(manager).for_each(|text| tame(text, TEXT_BYTES_MAX));
        self.since_ms = self.since_ms.filter(|ms| *ms <= TIME_MAX_MS);
        self.macs = self.macs.iter().filter_map(|text| mac(text)).collect();
        self.tags.iter_mut().for_each(|tag| tame(tag, WORD_BYTES_MAX));
        tidy(&mut self.addresses);
        tidy(&mut self.macs);
        tidy(&mut self.tags);
        self
    }
}

/// Takes from a text what could move a terminal's cursor, and what is beyond so many bytes.
pub(super) fn tame(text: &mut String, bytes_max: usize) {
    text.retain(|c| !c.is_control());
    if text.len() > bytes_max {
        let end = (0..=bytes_max).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.shrink_to_fit();
    }
}

fn tidy<T: Ord>(list: &mut Vec<T>) {
    list.sort();
    list.dedup();
    list.truncate(LIST_MAX);
    list.shrink_to_fit();
}

/// A MAC address in small letters with colons; `None` where the text is none, or only zeros.
pub fn mac(text: &str) -> Option<String> {
    let parts: Vec<&str> = text.split([':', '-']).take(7).collect();
    let is_byte = |part: &&str| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit());
    let is_mac = parts.len() == 6 && parts.iter().all(is_byte) && parts.iter().any(|p| *p != "00");
    is_mac.then(|| parts.join(":").to_ascii_lowercase())
}

/// A hash of a UUID or of a machine id, with hyphens or without. The id of a machine is not to be shown
/// (machine-id(5)). `None` where the text is no such id.
pub fn machine_mark(uuid: &str) -> Option<u64> {
    let digits = uuid.trim().replace('-', "").to_ascii_lowercase();
    let is_id = digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    (is_id && digits.bytes().any(|b| b != b'0')).then(|| hash(format!("guest {digits}").as_bytes()))
}

/// A hash that is the same on all nodes and in all versions.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("SHA-256 has 32 bytes"))
}
