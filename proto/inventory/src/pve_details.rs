//! The cluster and the startup order of a Proxmox VE guest.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::DEADLINE_MAX;
use super::hash::stable_hash;

/// The properties that only a Proxmox VE guest has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PveDetails {
    /// A hash that identifies the Proxmox VE cluster. `None` on a standalone host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<u64>,
    /// The position in the startup order. Guests shut down in reverse order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    up_s: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    down_s: Option<u32>,
}

impl PveDetails {
    /// Builds the details from a guest's `startup` option, `[order=]N[,up=N][,down=N]`. `cluster` is
    /// any text that is the same on all hosts of a Proxmox VE cluster, and different elsewhere.
    pub fn new(cluster: Option<&str>, startup: &str) -> Self {
        Self {
            cluster: cluster.map(|text| stable_hash(text.as_bytes())),
            order: startup_option(startup, "order"),
            up_s: startup_option(startup, "up"),
            down_s: startup_option(startup, "down"),
        }
    }

    /// Returns how long to wait after starting this guest before the next one starts.
    pub fn startup_delay(&self) -> Duration {
        Duration::from_secs(self.up_s.unwrap_or(0).into()).min(DEADLINE_MAX)
    }

    /// Returns the guest's own shutdown timeout, if it has one.
    pub fn shutdown_timeout(&self) -> Option<Duration> {
        let seconds = self.down_s.filter(|seconds| *seconds > 0)?;
        Some(Duration::from_secs(seconds.into()).min(DEADLINE_MAX))
    }
}

fn startup_option<T: std::str::FromStr>(startup: &str, key: &str) -> Option<T> {
    let mut options =
        startup.split(',').map(|option| option.split_once('=').unwrap_or(("order", option)));
    options.rfind(|(name, _)| name.trim() == key)?.1.trim().parse().ok()
}
