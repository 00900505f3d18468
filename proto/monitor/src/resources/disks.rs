//! The health of disks, software RAID arrays and ZFS pools.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::figures::FileSystem;

/// The state of a disk or pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// It reports no problem.
    Ok,
    /// It works, but shows signs of failure or lacks redundancy.
    Warning,
    /// It has failed, or predicts that it will.
    Failed,
    /// It was not checked, or cannot report its state.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A physical disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disk {
    /// Its device, such as `/dev/sda`.
    pub device: String,
    /// Its model.
    pub model: String,
    /// `hdd`, `ssd`, `nvme` or `virtual`.
    pub kind: String,
    /// Its size in bytes.
    pub size: u64,
    /// Its state according to SMART.
    pub health: Health,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// Whether it was in standby. It is not woken, so its other fields are from an earlier check.
    pub asleep: bool,
    /// Its temperature in degrees Celsius.
    pub temperature: Option<i64>,
    /// How much of an SSD's rated life is used, in percent.
    pub wear: Option<u64>,
}

/// A software RAID array or a ZFS pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// `zfs`, or a RAID level such as `raid1`.
    pub kind: String,
    /// Its state.
    pub health: Health,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// The used and the total bytes of a ZFS pool.
    pub usage: Option<(u64, u64)>,
}

/// The disks and pools of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskReport {
    /// The physical disks.
    pub disks: Vec<Disk>,
    /// The arrays and pools.
    pub pools: Vec<Pool>,
    /// The file systems that the agent's sandbox hides from it, such as `/home`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden_file_systems: Vec<FileSystem>,
    /// Why the health of disks is unknown, and what to do.
    pub unchecked: Option<String>,
}

/// The figures that grow as a disk or pool gets worse, such as its reallocated sectors, by name.
pub type Counters = BTreeMap<String, u64>;

/// What the helper has found. [`DiskReport::unchecked`] says which part of the check has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskCheck {
    /// The disks and pools.
    pub report: DiskReport,
    /// Their counters, by device or pool name.
    pub counters: BTreeMap<String, Counters>,
    /// Whether all disks were checked.
    pub has_all_disks: bool,
    /// Whether all pools were listed.
    pub has_all_pools: bool,
}

impl Health {
    /// Returns the worse of two states. Only a problem is worse than not knowing.
    #[must_use]
    pub fn or_worse(self, other: Self) -> Self {
        let order = [Self::Failed, Self::Warning, Self::Unknown];
        order.into_iter().find(|health| [self, other].contains(health)).unwrap_or(Self::Ok)
    }
}

impl Pool {
    /// Records a problem, and lowers the health to at least `health`.
    pub fn add_problem(&mut self, health: Health, problem: String) {
        self.health = self.health.or_worse(health);
        self.problems.push(problem);
    }
}
