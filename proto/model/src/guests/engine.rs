//! The programs that run guests, and how they answer.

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
    /// Podman, of root or of a user.
    Podman,
    /// Proxmox VE.
    Pve,
    /// QEMU that no other engine has started.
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

    /// Its word in commands, paths and files.
    pub const fn word(self) -> &'static str {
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

impl FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let word = if text == "lxd" { "incus" } else { text };
        Self::ALL.into_iter().find(|engine| engine.word() == word).ok_or_else(|| {
            let all = Self::ALL.map(Self::word).join(", ");
            format!("there is no engine \"{text:.40}\"; there are: {all}")
        })
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// One engine on one host. Each user's rootless Podman is a source of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    /// The engine.
    pub engine: Engine,
    /// The user of the host whose own engine it is.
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

/// How an engine answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It answers, or it sleeps and nothing has changed.
    Ok,
    /// It takes longer than 5 s for its list.
    Slow,
    /// The agent may not ask it.
    Denied,
    /// It does not answer.
    Hung,
    /// It does not run.
    Absent,
    /// It answers with an error, or with something that makes no sense.
    #[serde(other)]
    Failed,
}

impl Health {
    /// All that there are.
    pub const ALL: [Self; 6] =
        [Self::Ok, Self::Slow, Self::Denied, Self::Hung, Self::Absent, Self::Failed];

    /// Its word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Slow => "slow",
            Self::Denied => "denied",
            Self::Hung => "hung",
            Self::Absent => "absent",
            Self::Failed => "failed",
        }
    }

    /// Whether the engine cannot be asked at all. Its guests may run all the same.
    pub const fn is_unasked(self) -> bool {
        matches!(self, Self::Denied | Self::Absent)
    }

    /// Whether it needs a person. An engine is denied or absent by somebody's choice.
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Hung | Self::Failed)
    }
}

/// How a source stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// Which.
    pub source: Source,
    /// How it answers.
    pub health: Health,
    /// What is wrong, and what to do; empty where nothing is.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// When its guests were last known to be as they are listed, in milliseconds since 1970. `None` while it is well,
    /// and where it never answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_ms: Option<u64>,
    /// How many guests run by their control groups, where the engine cannot be asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<u32>,
}
