//! Named features, by which an agent knows what another node or its own helper can do.

use std::collections::BTreeSet;

/// The features of 0.4, which every supported node has. The API lists them.
const BASE_NAMES: &str = r"doctor resources rollouts scheduled-backups tasks consoles guest-operations
    migration owners vms import restore usage topics health seed ips reset hw vma plug pools ha ct";

/// Those of [`BASE_NAMES`] without which a node of 0.4 refuses work to a peer.
const BASE_ADVERTISEMENT: &str =
    r"topics owners import restore usage health seed ips reset hw vma plug pools ha ct";

/// Something that not every supported version can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Encrypts and decrypts the secrets beside the disks of VMs.
    RecordKeys,
    /// Accepts pins of backup storages that leave the nodes out, and stores other nodes' backups.
    StoragePins,
    /// Sends and stores the replicas of guests.
    Replicas,
    /// Filters the traffic of guests, forwards ports, and encrypts tunnels.
    Firewall,
    /// Numbers its guests, and takes part in the barrier of the Proxmox API.
    Vmids,
    /// Obeys the affinity rules.
    Affinity,
    /// Probes its storages for a listing, unless that has `cached`.
    StorageProbes,
}

impl Feature {
    const ALL: &[Self] = &[
        Self::RecordKeys,
        Self::StoragePins,
        Self::Replicas,
        Self::Firewall,
        Self::Vmids,
        Self::Affinity,
        Self::StorageProbes,
    ];

    /// Returns the name, which is part of the wire format and of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::RecordKeys => "keys",
            Self::StoragePins => "pins",
            Self::Replicas => "rep",
            Self::Firewall => "fw",
            Self::Vmids => "id",
            Self::Affinity => "aff",
            Self::StorageProbes => "df",
        }
    }
}

/// The features of a node or a helper, as far as this version knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features(BTreeSet<Feature>);

impl Features {
    /// Returns the features of this version.
    pub fn current() -> Self {
        Self(Feature::ALL.iter().copied().collect())
    }

    /// Parses an [advertisement](Self::advertisement), and skips unknown names.
    pub fn parse(advertisement: &str) -> Self {
        let names: Vec<&str> = advertisement.split(' ').collect();
        let features = Feature::ALL.iter().copied();
        Self(features.filter(|feature| names.contains(&feature.as_str())).collect())
    }

    /// Returns what a node with these features advertises: names, separated by spaces.
    pub fn advertisement(&self) -> String {
        self.names_after(BASE_ADVERTISEMENT).join(" ")
    }

    /// Returns whether the feature is among these.
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    /// Returns the names of the features.
    pub fn names(&self) -> Vec<String> {
        self.names_after(BASE_NAMES)
    }

    fn names_after(&self, base: &str) -> Vec<String> {
        let own = self.0.iter().map(|feature| feature.as_str());
        base.split_whitespace().chain(own).map(str::to_owned).collect()
    }
}

/// What to do about a node whose version [is unsupported](is_unsupported_version).
pub const UPGRADE_PATH: &str =
    "upgrade every node to 0.4 first, or all nodes at once; see `peerage guide upgrading`";

/// Returns whether an agent's version is older than 0.4.
pub fn is_unsupported_version(version: &str) -> bool {
    ["0.1.", "0.2.", "0.3."].iter().any(|prefix| version.starts_with(prefix))
}
