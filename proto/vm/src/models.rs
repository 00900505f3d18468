//! The models of a VM's CPU and network cards, and the buses of its disks.
//!
//! An adopted VM brings whatever libvirt has accepted, so each enum also holds any other name.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The CPU that a guest sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CpuModel {
    /// The host's CPU, passed through.
    Host,
    /// The model that is closest to the host's CPU. libvirt chooses it at each start.
    HostModel,
    /// A model of libvirt, such as `Westmere`.
    #[serde(untagged)]
    Named(String),
}

impl CpuModel {
    /// Returns whether its features depend on the host.
    pub(crate) fn depends_on_host(&self) -> bool {
        matches!(self, Self::Host | Self::HostModel)
    }

    /// Returns the name under which it is stored.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Host => "host",
            Self::HostModel => "host-model",
            Self::Named(name) => name,
        }
    }
}

impl From<&str> for CpuModel {
    fn from(name: &str) -> Self {
        match name {
            "host" => Self::Host,
            "host-model" => Self::HostModel,
            _ => Self::Named(name.to_owned()),
        }
    }
}

impl fmt::Display for CpuModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The bus of a disk or a CD drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskBus {
    /// VirtIO block.
    Virtio,
    /// SATA.
    Sata,
    /// VirtIO SCSI.
    Scsi,
    /// A bus that peerage does not support for disks, such as `ide`.
    #[serde(untagged)]
    Other(String),
}

impl DiskBus {
    /// Returns whether a disk can be on it.
    pub(crate) fn is_supported(&self) -> bool {
        !matches!(self, Self::Other(_))
    }

    /// Returns the name under which it is stored.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Virtio => "virtio",
            Self::Sata => "sata",
            Self::Scsi => "scsi",
            Self::Other(name) => name,
        }
    }
}

impl From<&str> for DiskBus {
    fn from(name: &str) -> Self {
        match name {
            "virtio" => Self::Virtio,
            "sata" => Self::Sata,
            "scsi" => Self::Scsi,
            _ => Self::Other(name.to_owned()),
        }
    }
}

impl fmt::Display for DiskBus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The model of a network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NicModel {
    /// VirtIO.
    Virtio,
    /// Intel 82574L, for which Windows has a driver.
    E1000e,
    /// Another model of QEMU.
    #[serde(untagged)]
    Other(String),
}

impl NicModel {
    /// Returns the name under which it is stored.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Virtio => "virtio",
            Self::E1000e => "e1000e",
            Self::Other(name) => name,
        }
    }
}

impl From<&str> for NicModel {
    fn from(name: &str) -> Self {
        match name {
            "virtio" => Self::Virtio,
            "e1000e" => Self::E1000e,
            _ => Self::Other(name.to_owned()),
        }
    }
}

impl fmt::Display for NicModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
