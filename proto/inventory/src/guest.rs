//! The engine-independent model of a guest.

use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::engine::{Engine, Source};
use super::hash::stable_hash;
use super::pve_details::PveDetails;

/// Maximum length of a name, ID or image name, in bytes.
const TEXT_BYTES_MAX: usize = 255;

/// Maximum length of an engine's state string or a tag, in bytes.
const WORD_BYTES_MAX: usize = 64;

/// Maximum length of each of a guest's lists: addresses, MAC addresses and tags.
const LIST_MAX: usize = 8;

/// The last millisecond of the year 9999.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// The status strings of a VM that an error has halted: QEMU's run states, as Proxmox VE reports
/// them, and the equivalents in libvirt and Incus.
const FAULT_STATUSES: [&str; 7] = [
    "io-error",
    "internal-error",
    "guest-panicked",
    "paused (I/O error)",
    "paused (crashed)",
    "crashed (preserved)",
    "Error",
];

/// The type of a guest.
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
    /// Returns the lowercase name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Container => "container",
        }
    }
}

/// The normalized state of a guest. The engine's own status string is always reported with it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The guest is running.
    Running,
    /// The guest is starting.
    Starting,
    /// The guest is stopping.
    Stopping,
    /// The guest is stopped.
    Stopped,
    /// The guest is paused: it keeps its memory but gets no CPU time.
    Paused,
    /// The guest has crashed, and its process is gone.
    Crashed,
    /// The engine's status is not recognized, or cannot be determined now.
    #[serde(other)]
    Unknown,
}

impl State {
    /// All values.
    pub const ALL: [Self; 7] = [
        Self::Running,
        Self::Starting,
        Self::Stopping,
        Self::Stopped,
        Self::Paused,
        Self::Crashed,
        Self::Unknown,
    ];

    /// Returns the lowercase name.
    pub const fn as_str(self) -> &'static str {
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

    /// Whether the guest is stopped or has crashed.
    pub const fn is_off(self) -> bool {
        matches!(self, Self::Stopped | Self::Crashed)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A program that starts and stops a guest automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Manager {
    /// The type of manager.
    pub kind: ManagerKind,
    /// The manager's name for the guest or its group: a unit, project, service, pod or policy.
    pub name: String,
}

/// The kinds of [`Manager`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ManagerKind {
    /// A systemd unit.
    Systemd,
    /// A Compose project.
    Compose,
    /// A Docker Swarm service.
    Swarm,
    /// A Kubernetes pod.
    Kubernetes,
    /// The HA manager of Proxmox VE.
    Ha,
    /// The engine starts the guest at boot, or restarts it when it exits.
    Autostart,
    /// A manager that only a newer version knows.
    #[serde(other)]
    Other,
}

impl Manager {
    /// Creates a manager.
    pub fn new(kind: ManagerKind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }

    /// Whether the manager restarts the guest, here or on another host, if it is stopped directly.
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

/// Identifies a guest on its node, including in permissions and tags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GuestKey {
    /// The guest's engine.
    pub engine: Engine,
    /// The guest's stable key within its engine: a VM ID or container name. See [`Guest::key`].
    pub key: String,
}

impl fmt::Display for GuestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.engine, self.key)
    }
}

/// A VM or container, as reported by its engine. Its load is excluded, because it changes
/// constantly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// The engine that runs the guest.
    pub engine: Engine,
    /// The local user whose rootless engine runs the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
    /// The engine's ID for the guest.
    pub id: String,
    /// The name. It ends in `@USER` for a rootless container, and in `@PROJECT` in an Incus
    /// project.
    pub name: String,
    /// Whether it is a VM or a container.
    pub kind: Kind,
    /// The guest's state.
    pub state: State,
    /// The engine's own status string.
    pub word: String,
    /// When the guest last started or stopped, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The PID of the main process, while running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Its IP addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// Its MAC addresses, in the form of [`mac`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub macs: Vec<String>,
    /// The image that the guest was created from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The program that starts and stops the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager: Option<Manager>,
    /// The tags stored in the engine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// The [`machine_id_hash`] of the guest's UUID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<u64>,
    /// Whether the engine deletes the guest when it stops, so that it cannot be restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_transient: bool,
    /// The startup order and cluster of a Proxmox VE guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pve: Option<PveDetails>,
    /// The cores and the memory of a guest that peerage can manage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<GuestSize>,
}

/// The number of a guest's cores, and its memory in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestSize(pub u32, pub u64);

impl Guest {
    /// Creates a guest with all optional fields empty.
    pub fn new(
        engine: Engine,
        id: &str,
        name: &str,
        kind: Kind,
        state: State,
        engine_status: &str,
    ) -> Self {
        Self {
            engine,
            user: None,
            id: id.to_owned(),
            name: name.to_owned(),
            kind,
            state,
            word: engine_status.to_owned(),
            since_ms: None,
            pid: None,
            addresses: Vec::new(),
            macs: Vec::new(),
            image: None,
            manager: None,
            tags: Vec::new(),
            machine: None,
            is_transient: false,
            size: None,
            pve: None,
        }
    }

    /// Returns a stable key: the ID of a VM, or the name of a container, whose ID changes when it
    /// is recreated. Proxmox VE containers use the ID, which is stable there while names are not
    /// unique.
    pub fn key(&self) -> &str {
        let is_created_by_peerage = self.engine == Engine::Incus && self.is_manageable();
        let has_stable_id =
            self.kind == Kind::Vm || self.engine == Engine::Pve || is_created_by_peerage;
        if has_stable_id { &self.id } else { &self.name }
    }

    /// Returns the engine and the [`key`](Self::key).
    pub fn full_key(&self) -> GuestKey {
        GuestKey { engine: self.engine, key: self.key().to_owned() }
    }

    /// Formats the state, with the engine's status string if that differs.
    pub fn describe_state(&self) -> String {
        match self.word.eq_ignore_ascii_case(self.state.as_str()) {
            true => self.state.to_string(),
            false => format!("{}: {}", self.state, self.word),
        }
    }

    /// Returns whether an error has halted the guest. Its process lives and still has its memory.
    pub fn is_halted_by_error(&self) -> bool {
        !self.state.is_off() && FAULT_STATUSES.contains(&&*self.word)
    }

    /// Returns whether the guest is a VM under Proxmox HA, which forces it off when a shutdown
    /// times out (pve-ha-manager, `PVEVM::shutdown`).
    pub fn is_ha_vm(&self) -> bool {
        self.kind == Kind::Vm && self.is_ha_managed()
    }

    /// Returns whether Proxmox HA manages the guest.
    pub fn is_ha_managed(&self) -> bool {
        self.manager.as_ref().is_some_and(|manager| manager.kind == ManagerKind::Ha)
    }

    /// Returns the engine instance that lists this guest.
    pub fn source(&self) -> Source {
        Source { engine: self.engine, user: self.user }
    }

    /// Returns the systemd unit that starts and stops this container.
    pub fn unit(&self) -> Option<&str> {
        let manager =
            self.manager.as_ref().filter(|manager| manager.kind == ManagerKind::Systemd)?;
        matches!(self.engine, Engine::Docker | Engine::Podman).then_some(&manager.name)
    }

    /// Applies all size limits, and sanitizes strings for use in paths and terminals. Neither
    /// engines nor other nodes are trusted.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        for part in [&mut self.id, &mut self.name] {
            sanitize_text(part, TEXT_BYTES_MAX);
            let is_unsafe_in_path = part.contains('/') || part.chars().all(|c| c == '.');
            if is_unsafe_in_path {
                *part = format!("_{}", part.replace('/', "_"));
                sanitize_text(part, TEXT_BYTES_MAX);
            }
        }
        sanitize_text(&mut self.word, WORD_BYTES_MAX);
        let manager = self.manager.as_mut().map(|manager| &mut manager.name);
        for text in self.image.iter_mut().chain(manager) {
            sanitize_text(text, TEXT_BYTES_MAX);
        }
        self.since_ms = self.since_ms.filter(|ms| *ms <= TIME_MAX_MS);
        self.macs = self.macs.iter().filter_map(|text| mac(text)).collect();
        for tag in &mut self.tags {
            sanitize_text(tag, WORD_BYTES_MAX);
        }
        normalize_list(&mut self.addresses);
        normalize_list(&mut self.macs);
        normalize_list(&mut self.tags);
        self
    }
}

/// Removes control characters and truncates to `bytes_max`.
pub(super) fn sanitize_text(text: &mut String, bytes_max: usize) {
    text.retain(|c| !c.is_control());
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.shrink_to_fit();
    }
}

fn normalize_list<T: Ord>(list: &mut Vec<T>) {
    list.sort();
    list.dedup();
    list.truncate(LIST_MAX);
    list.shrink_to_fit();
}

/// Normalizes a MAC address to lowercase with colons. Returns `None` if it is invalid or all zeros.
pub fn mac(text: &str) -> Option<String> {
    const MAC_BYTES: usize = 6;
    // One extra part is enough to detect a text that is too long.
    let parts: Vec<&str> = text.split([':', '-']).take(MAC_BYTES + 1).collect();
    let are_bytes =
        parts.iter().all(|part| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit()));
    let is_mac = parts.len() == MAC_BYTES && are_bytes && parts.iter().any(|p| *p != "00");
    is_mac.then(|| parts.join(":").to_ascii_lowercase())
}

/// Hashes a UUID or machine ID, with or without hyphens, because a machine ID must not be exposed
/// (machine-id(5)). Returns `None` if the string is not such an ID.
pub fn machine_id_hash(uuid: &str) -> Option<u64> {
    let digits = uuid.trim().replace('-', "").to_ascii_lowercase();
    let is_id = digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    (is_id && digits.bytes().any(|b| b != b'0'))
        .then(|| stable_hash(format!("guest {digits}").as_bytes()))
}
