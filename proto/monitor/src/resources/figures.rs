//! The figures that a node measures.

use std::ops::{Index, IndexMut};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A measured quantity. The order is part of the gossip and history formats: only append to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// The share of CPU time that was not idle or waiting for IO, from 0 to 1.
    Cpu,
    /// The share of CPU time spent waiting for IO.
    IoWait,
    /// The number of logical CPUs.
    Cpus,
    /// The load average over one minute.
    Load,
    /// The share of time in which a task waited for a CPU (PSI `some`).
    CpuPressure,
    /// The share of time in which a task waited for memory.
    MemoryPressure,
    /// The share of time in which a task waited for IO.
    IoPressure,
    /// Bytes of memory in use, without caches and the ZFS ARC.
    MemoryUsed,
    /// Bytes of memory.
    MemoryTotal,
    /// Bytes in the ZFS ARC.
    Arc,
    /// Bytes of swap in use.
    SwapUsed,
    /// Bytes of swap.
    SwapTotal,
    /// Bytes per second received on physical interfaces.
    NetIn,
    /// Bytes per second sent on physical interfaces.
    NetOut,
    /// Bytes per second read from physical disks.
    DiskRead,
    /// Bytes per second written to physical disks.
    DiskWrite,
}

impl Figure {
    /// All figures, in their order.
    pub const ALL: &[Self] = &[
        Self::Cpu,
        Self::IoWait,
        Self::Cpus,
        Self::Load,
        Self::CpuPressure,
        Self::MemoryPressure,
        Self::IoPressure,
        Self::MemoryUsed,
        Self::MemoryTotal,
        Self::Arc,
        Self::SwapUsed,
        Self::SwapTotal,
        Self::NetIn,
        Self::NetOut,
        Self::DiskRead,
        Self::DiskWrite,
    ];

    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::IoWait => "iowait",
            Self::Cpus => "cpus",
            Self::Load => "load",
            Self::CpuPressure => "cpu_pressure",
            Self::MemoryPressure => "memory_pressure",
            Self::IoPressure => "io_pressure",
            Self::MemoryUsed => "memory_used",
            Self::MemoryTotal => "memory_total",
            Self::Arc => "arc",
            Self::SwapUsed => "swap_used",
            Self::SwapTotal => "swap_total",
            Self::NetIn => "net_in",
            Self::NetOut => "net_out",
            Self::DiskRead => "disk_read",
            Self::DiskWrite => "disk_write",
        }
    }

    /// Returns whether the figure is a share from 0 to 1, as opposed to an amount.
    pub fn is_share(self) -> bool {
        matches!(
            self,
            Self::Cpu | Self::IoWait | Self::CpuPressure | Self::MemoryPressure | Self::IoPressure
        )
    }
}

/// A value for each figure. It is `None` if the host does not report it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Figures(pub(super) [Option<f64>; Figure::ALL.len()]);

impl Index<Figure> for Figures {
    type Output = Option<f64>;

    fn index(&self, figure: Figure) -> &Option<f64> {
        &self.0[figure as usize]
    }
}

impl IndexMut<Figure> for Figures {
    fn index_mut(&mut self, figure: Figure) -> &mut Option<f64> {
        &mut self.0[figure as usize]
    }
}

impl Figures {
    /// Returns the values in the order of [`Figure::ALL`].
    pub fn values(&self) -> &[Option<f64>] {
        &self.0
    }

    /// Returns the figures of several nodes together. Shares are weighted by the number of CPUs.
    pub fn total<'f>(nodes: impl Iterator<Item = &'f Self> + Clone) -> Self {
        let mut total = Self::default();
        for &figure in Figure::ALL {
            let weighted = nodes.clone().filter_map(|node| {
                let cpus = node[Figure::Cpus].unwrap_or(1.0).max(1.0);
                let weight = if figure.is_share() { cpus } else { 1.0 };
                Some((node[figure]? * weight, weight))
            });
            let sums = weighted.reduce(|a, b| (a.0 + b.0, a.1 + b.1));
            total[figure] =
                sums.map(|(sum, weights)| if figure.is_share() { sum / weights } else { sum });
        }
        total
    }
}

/// The usage of a mounted file system, as `df` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileSystem {
    /// Where it is mounted.
    pub mount: String,
    /// Bytes in use.
    pub used: u64,
    /// Its size in bytes.
    pub total: u64,
    /// Bytes that users other than root can still write.
    pub available: u64,
    /// Its type, such as `ext4`. Empty in a gossiped record, like the fields below.
    #[serde(default, rename = "type", skip_serializing_if = "String::is_empty")]
    pub type_name: String,
    /// Its device, or its ZFS dataset.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// The inodes in use and in total, if it has a fixed number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inodes: Option<(u64, u64)>,
}

impl FileSystem {
    /// Returns whether it is an overlay without free space, as the root of an image-based system is.
    /// A full writable overlay looks the same, so the agent decides by the mount table instead.
    pub fn is_image(&self) -> bool {
        self.type_name == "overlay" && self.available == 0
    }

    /// Returns the share in use. Like `df`, it leaves out the blocks that are reserved for root.
    pub fn share(&self) -> f64 {
        self.used as f64 / (self.used.saturating_add(self.available).max(1)) as f64
    }
}

/// The usage of a storage on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageUsage {
    /// The ID of the storage.
    pub id: String,
    /// Whether all nodes see the same contents.
    pub is_shared: bool,
    /// Bytes in use.
    pub used: u64,
    /// Its size in bytes.
    pub total: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_adds_amounts_and_weights_shares_by_cpus() {
        let node = |cpu, cpus| {
            let mut figures = Figures::default();
            (figures[Figure::Cpu], figures[Figure::Cpus]) = (Some(cpu), Some(cpus));
            figures
        };
        let total = Figures::total([node(1.0, 2.0), node(0.0, 6.0), Figures::default()].iter());
        assert_eq!(
            [Figure::Cpu, Figure::Cpus, Figure::Arc].map(|figure| total[figure]),
            [Some(0.25), Some(8.0), None]
        );
    }
}
