//! Named features, by which an agent knows what another node or its own helper can do.
//!
//! Every version that advertises features has those of 0.3, so it lists only the later ones. That
//! keeps the node metadata small, which each node gossips even while it is idle.

use std::collections::BTreeSet;

/// Something that not every version can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Feature {
    /// Runs the checks of `peerage doctor`.
    Doctor,
    /// Gossips resource usage.
    Resources,
    /// Reports package updates, and takes part in rollouts.
    Rollouts,
    /// Makes scheduled backups of the cluster.
    ScheduledBackups,
    /// Records tasks, and keeps copies for other nodes.
    Tasks,
    /// Opens consoles.
    Consoles,
    /// Carries out the operations on guests in the helper.
    GuestOperations,
    /// Migrates VMs.
    Migration,
    /// Keeps owner records, and recovers the VMs of dead hosts.
    VmOwners,
    /// Manages VMs and images.
    Vms,
    /// Unpacks and converts images, downloads those of the catalog, and copies images between nodes.
    ImageImport,
    /// Restores the backup of a VM from another node, and sends one for that.
    RemoteRestore,
    /// Reports what its VMs use, and lets them follow a storage to a new path.
    VmUsage,
    /// Shares the topics of its notices.
    NoticeTopics,
    /// Checks the health of its VMs, and lists them in the replicated index.
    VmHealth,
    /// Changes the cloud-init settings of a VM, and takes user-data for other programs.
    CloudInitChanges,
    /// Observes the addresses of VMs in their traffic.
    VmAddresses,
    /// Resets a VM.
    GuestReset,
    /// Takes the hardware options that 0.3 lacks, such as sockets and the bus of a disk.
    VmHardware,
    /// Imports the VMs of Proxmox VE, VMware and VirtualBox.
    VmImport,
    /// Hot-plugs devices, moves disks, renames VMs, orders their starts, and restores single disks.
    LiveChanges,
    /// Applies the permissions and the backup jobs of pools.
    Pools,
    /// Holds the leases of VMs, and takes over those of failed hosts.
    Failover,
    /// System containers that peerage creates, and their images.
    Containers,
    /// Encrypts and decrypts the secrets beside the disks of VMs.
    RecordKeys,
}

/// The features of 0.2. Version 0.1 has none.
pub(crate) const ADDED_IN_0_2: &[Feature] = &[
    Feature::Doctor,
    Feature::Resources,
    Feature::Rollouts,
    Feature::ScheduledBackups,
    Feature::Tasks,
];

const ADDED_IN_0_3: &[Feature] =
    &[Feature::Consoles, Feature::GuestOperations, Feature::Migration, Feature::Vms];

/// The features since 0.3.
const ADVERTISED: &[Feature] = &[
    Feature::NoticeTopics,
    Feature::VmOwners,
    Feature::ImageImport,
    Feature::RemoteRestore,
    Feature::VmUsage,
    Feature::VmHealth,
    Feature::CloudInitChanges,
    Feature::VmAddresses,
    Feature::GuestReset,
    Feature::VmHardware,
    Feature::VmImport,
    Feature::LiveChanges,
    Feature::Pools,
    Feature::Failover,
    Feature::Containers,
    Feature::RecordKeys,
];

impl Feature {
    /// Returns the name, which is part of the wire format and of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Doctor => "doctor",
            Self::Resources => "resources",
            Self::Rollouts => "rollouts",
            Self::ScheduledBackups => "scheduled-backups",
            Self::Tasks => "tasks",
            Self::Consoles => "consoles",
            Self::GuestOperations => "guest-operations",
            Self::Migration => "migration",
            Self::VmOwners => "owners",
            Self::Vms => "vms",
            Self::ImageImport => "import",
            Self::RemoteRestore => "restore",
            Self::VmUsage => "usage",
            Self::NoticeTopics => "topics",
            Self::VmHealth => "health",
            Self::CloudInitChanges => "seed",
            Self::VmAddresses => "ips",
            Self::GuestReset => "reset",
            Self::VmHardware => "hw",
            Self::VmImport => "vma",
            Self::LiveChanges => "plug",
            Self::Pools => "pools",
            Self::Failover => "ha",
            Self::Containers => "ct",
            Self::RecordKeys => "keys",
        }
    }
}

/// The features of a node or a helper, as far as this version knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features(BTreeSet<Feature>);

impl Features {
    /// Returns what this version advertises: names, separated by spaces.
    pub fn advertisement() -> String {
        let names: Vec<&str> = ADVERTISED.iter().map(|feature| feature.as_str()).collect();
        names.join(" ")
    }

    /// Parses an [advertisement](Self::advertisement), and skips unknown names.
    pub fn parse(advertisement: &str) -> Self {
        let mut features = Self::of_0_3();
        for name in advertisement.split(' ') {
            features.0.extend(ADVERTISED.iter().find(|feature| feature.as_str() == name));
        }
        features
    }

    /// Returns the features of this version.
    pub fn current() -> Self {
        Self::of(&[ADDED_IN_0_2, ADDED_IN_0_3, ADVERTISED].concat())
    }

    /// Returns whether the feature is among these.
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    /// Returns the names of the features.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().map(|feature| feature.as_str().to_owned()).collect()
    }

    pub(crate) fn of_0_3() -> Self {
        Self::of(&[ADDED_IN_0_2, ADDED_IN_0_3].concat())
    }

    pub(crate) fn of(features: &[Feature]) -> Self {
        Self(features.iter().copied().collect())
    }
}
