//! Engines, the programs that run guests, and their health.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A program that runs guests.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// Docker.
    Docker,
    /// Incus, or LXD.
    Incus,
    /// libvirt, with its driver for QEMU.
    Libvirt,
    /// LXC.
    Lxc,
    /// systemd-machined.
    Machined,
    /// Podman, rootful or rootless.
    Podman,
    /// Proxmox VE.
    Pve,
    /// A QEMU process that no other engine started.
    Qemu,
    /// An engine that only a newer version knows.
    #[serde(other)]
    Other,
}

impl Engine {
    /// All engines that this version knows.
    pub const ALL: [Self; 8] = [
        Self::Docker,
        Self::Incus,
        Self::Libvirt,
        Self::Lxc,
        Self::Machined,
        Self::Podman,
        Self::Pve,
        Self::Qemu,
    ];

    /// Returns the name used in commands, paths and files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Incus => "incus",
            Self::Libvirt => "libvirt",
            Self::Lxc => "lxc",
            Self::Machined => "machined",
            Self::Podman => "podman",
            Self::Pve => "pve",
            Self::Qemu => "qemu",
            Self::Other => "other",
        }
    }
}

/// The text names no [`Engine`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown engine \"{text:.40}\"; valid engines: {all}",
    all = Engine::ALL.map(Engine::as_str).join(", ")
)]
pub struct ParseEngineError {
    text: String,
}

impl FromStr for Engine {
    type Err = ParseEngineError;

    fn from_str(text: &str) -> Result<Self, ParseEngineError> {
        let word = if text == "lxd" { "incus" } else { text };
        let engine = Self::ALL.into_iter().find(|engine| engine.as_str() == word);
        engine.ok_or_else(|| ParseEngineError { text: text.to_owned() })
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One instance of an engine on a host. Each user's rootless Podman is a separate instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    /// The engine.
    pub engine: Engine,
    /// The local user of a rootless engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
}

impl From<Engine> for Source {
    fn from(engine: Engine) -> Self {
        Self { engine, user: None }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.user {
            Some(user) => write!(f, "{} of the user {user}", self.engine),
            None => self.engine.fmt(f),
        }
    }
}

/// The health of an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The engine responds, or is idle with nothing changed.
    Ok,
    /// Listing guests takes longer than 5 s.
    Slow,
    /// The agent has no permission to query the engine.
    Denied,
    /// The engine does not respond.
    Hung,
    /// The engine is not running.
    Absent,
    /// The engine returned an error or an invalid response.
    #[serde(other)]
    Failed,
}

impl Health {
    /// All values.
    pub const ALL: [Self; 6] =
        [Self::Ok, Self::Slow, Self::Denied, Self::Hung, Self::Absent, Self::Failed];

    /// Returns the lowercase name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Slow => "slow",
            Self::Denied => "denied",
            Self::Hung => "hung",
            Self::Absent => "absent",
            Self::Failed => "failed",
        }
    }

    /// Whether the engine cannot be queried at all. Its guests might still be running.
    pub const fn is_unqueryable(self) -> bool {
        matches!(self, Self::Denied | Self::Absent)
    }

    /// Whether an operator must intervene. `Denied` and `Absent` are assumed to be intentional.
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Hung | Self::Failed)
    }
}

/// The status of one engine instance on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// The engine instance.
    pub source: Source,
    /// The engine's health.
    pub health: Health,
    /// What is wrong and what to do. Empty if healthy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// When the listed guests were last confirmed, in milliseconds since the Unix epoch. `None`
    /// while the engine is healthy, or if it never responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_ms: Option<u64>,
    /// The number of running guests according to cgroups, if the engine cannot be queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<u32>,
}
