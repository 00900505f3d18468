//! The owner record, which is kept beside a VM's disks and decides which host may run the VM.
//!
//! Each change of the owner creates a record with the next *generation*, which works as a fencing
//! token: the highest generation counts, so a late write by a former owner is harmless. A host also
//! remembers the generation in which it got the VM, and so recognizes an outdated record.
//!
//! Within a generation, each change raises the *revision*, so the newest record can be told from one
//! that a storage has missed.
//!
//! Release 0.3 has only the *spec copy*, which names a node but can be stale. Later versions keep
//! writing it, with the same contents as the record.

use peerage_guest::vm::snapshot::Snapshot;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::spec::VmSpec;

/// What identifies a host. Each part can change, or be duplicated by cloning a system disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostIdentity {
    /// The name of its node.
    pub node: String,
    /// A hash of its machine ID.
    pub host: Option<u64>,
    /// The ID of its node.
    pub node_id: Option<String>,
    /// A random value in its state directory.
    pub installation: Option<String>,
    /// The ID of its cluster.
    pub cluster: Option<String>,
}

/// An owner record or a spec copy. Any host can write it, so it is not trusted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnerRecord {
    /// The format of `spec`. All formats share the other fields.
    pub format: u32,
    /// The owner.
    #[serde(flatten)]
    pub owner: HostIdentity,
    /// The generation. A spec copy of 0.3 has 0.
    pub generation: u64,
    /// The time of the last change in milliseconds, raised above that of the record before. It is 0 up
    /// to release 0.4.
    #[serde(skip_serializing_if = "crate::settings::is_default")]
    pub revision: u64,
    /// Whether the owner has yet to replace the spec copy, which is therefore older.
    pub supersedes_copy: bool,
    /// Whether the owner took the VM without the consent of the former owner.
    pub is_takeover: bool,
    /// The spec, without its secrets.
    pub spec: Value,
    /// A digest of the VM's secrets, if they are on the storage.
    pub secrets: Option<String>,
    /// The snapshots that peerage has taken.
    pub snapshots: Vec<Snapshot>,
    /// The snapshot that the disks descend from.
    pub current_snapshot: Option<String>,
    /// Whether the disks may be from different points in time.
    pub is_rolling_back: bool,
    /// The snapshot that is being taken or removed. A takeover deletes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished_snapshot: Option<String>,
}

/// The record that counts among those that were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LatestRecord {
    /// An owner record.
    Record(OwnerRecord),
    /// A spec copy, which may be stale.
    Copy(OwnerRecord),
}

/// Whether a host owns a VM that it has a definition of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// It does.
    Owned,
    /// A spec copy names another host, and this host has never written a record. 0.3 may have left
    /// that copy, so the VM may start. Its disks may not be deleted.
    Unconfirmed,
    /// The storage names another host, but does not prove a handover. The VM may not start.
    Disputed,
    /// Another host got the VM after this one.
    Lost,
}

impl HostIdentity {
    /// Returns whether two of the three IDs agree, or the only one that both sides have.
    pub fn is_same_host(&self, other: &Self) -> bool {
        fn compare<T: PartialEq>(one: &Option<T>, other: &Option<T>) -> Option<bool> {
            Some(one.as_ref()? == other.as_ref()?)
        }

        let results = [
            compare(&self.host, &other.host),
            compare(&self.node_id, &other.node_id),
            compare(&self.installation, &other.installation),
        ];
        // An ID that either side lacks does not count.
        let compared = results.iter().flatten().count();
        let equal = results.iter().flatten().filter(|is_equal| **is_equal).count();
        equal >= compared.clamp(1, 2)
    }
}

impl OwnerRecord {
    /// Returns whether it names this host.
    pub fn names(&self, host: &HostIdentity) -> bool {
        // 0.3 stores only the machine ID and the name, and takes either as a match.
        let has_legacy_name = self.generation == 0 && self.owner.node == host.node;
        has_legacy_name || self.owner.is_same_host(host)
    }

    /// Returns whether a node of 0.3 has written this spec copy as a later owner than that of
    /// `record`. A node that returns after a takeover still has the former names of the volumes.
    fn is_later_copy_of_0_3(&self, record: &Self) -> bool {
        self.generation == 0
            && !record.supersedes_copy
            && self.name_series() == record.name_series()
    }

    /// Returns what orders the records of a VM by their age.
    pub fn version(&self) -> (u64, u64) {
        (self.generation, self.revision)
    }

    /// Returns whether this stored record need not be replaced by `draft`.
    pub fn is_current(&self, draft: &Self) -> bool {
        self.revision != 0 && Self { revision: draft.revision, ..self.clone() } == *draft
    }

    /// Returns whether a takeover from this record would give the VM the disks of `spec`.
    pub fn has_disks_of(&self, spec: &VmSpec) -> bool {
        VmSpec::deserialize(&self.spec).is_ok_and(|recorded| recorded.has_same_disks(spec))
    }

    fn name_series(&self) -> Option<usize> {
        Some(VmSpec::deserialize(&self.spec).ok()?.name_series())
    }

    /// Returns the owner's name in a form that is safe in a message.
    pub fn owner_name(&self) -> String {
        format!("{:.64}", self.owner.node).escape_debug().to_string()
    }
}

impl VmSpec {
    /// Returns whether both specs have the same volumes, and attach the same of them.
    pub fn has_same_disks(&self, other: &Self) -> bool {
        self.disks.len() == other.disks.len()
            && self.disks.iter().all(|disk| {
                let counterpart = other.disk_on(&disk.volume_id());
                counterpart.is_some_and(|counterpart| counterpart.is_detached == disk.is_detached)
            })
    }

    /// Returns whether it attaches a volume that `former` does not.
    pub fn gains_disk_over(&self, former: &Self) -> bool {
        self.attached_disks()
            .any(|disk| former.disk_on(&disk.volume_id()).is_none_or(|old| old.is_detached))
    }
}

impl LatestRecord {
    /// Chooses between the highest record and the spec copy of one location.
    pub fn choose(record: Option<OwnerRecord>, copy: Option<OwnerRecord>) -> Option<Self> {
        let Some(record) = record else { return copy.map(Self::Copy) };
        match copy {
            Some(copy) if copy.is_later_copy_of_0_3(&record) => Some(Self::Copy(copy)),
            _ => Some(Self::Record(record)),
        }
    }

    /// Returns its contents.
    pub fn contents(&self) -> &OwnerRecord {
        let (Self::Record(record) | Self::Copy(record)) = self;
        record
    }

    /// Judges a host that got the VM in `own_generation`, which is 0 if it got the VM under 0.3.
    pub fn judge(&self, host: &HostIdentity, own_generation: u64) -> Ownership {
        let record = self.contents();
        // The handover is not recorded yet, or the storage was returned to a snapshot.
        let is_outdated = record.generation != 0 && record.generation < own_generation;
        // A clone of this host can share all but its node ID.
        let is_handed_on = own_generation != 0
            && own_generation < record.generation
            && record.owner.node_id != host.node_id;
        let is_still_named = record.names(host) && !is_handed_on;
        if is_still_named || is_outdated {
            return Ownership::Owned;
        }

        let is_taken = record.is_takeover && record.owner.installation != host.installation;
        match self {
            Self::Record(_) if record.generation > own_generation || is_taken => Ownership::Lost,
            Self::Copy(_) if own_generation == 0 => Ownership::Unconfirmed,
            Self::Record(_) | Self::Copy(_) => Ownership::Disputed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Ownership::{Disputed, Lost, Owned, Unconfirmed};
    use super::*;

    fn host([machine, node, installation]: [u64; 3]) -> HostIdentity {
        HostIdentity {
            node: format!("pve-{node}"),
            host: Some(machine),
            node_id: Some(node.to_string()),
            installation: Some(installation.to_string()),
            cluster: None,
        }
    }

    fn record(generation: u64) -> OwnerRecord {
        OwnerRecord { owner: host([1, 1, 1]), generation, ..OwnerRecord::default() }
    }

    fn copy_of_0_3() -> OwnerRecord {
        serde_json::from_str(r#"{"format": 1, "node": "pve-1", "host": 1, "spec": {}}"#).unwrap()
    }

    #[test]
    fn owner_survives_the_change_of_one_id_and_a_clone_is_no_owner() {
        for (case, ids, own_generation, expected) in [
            ("new identity or cluster", [1, 2, 1], 5, Owned),
            ("new machine ID", [2, 1, 1], 5, Owned),
            ("system disk from before the upgrade", [1, 1, 2], 0, Owned),
            ("cloned system disk", [2, 2, 1], 5, Disputed),
            ("former owner with the same machine ID", [1, 2, 2], 4, Lost),
            ("former owner of which the owner is a clone", [1, 2, 1], 4, Lost),
            ("former owner under 0.3", [2, 2, 2], 0, Lost),
            ("storage returned to a snapshot", [2, 2, 2], 6, Owned),
        ] {
            let verdict = LatestRecord::Record(record(5)).judge(&host(ids), own_generation);
            assert_eq!(verdict, expected, "{case}");
        }
    }

    #[test]
    fn spec_copy_of_0_3_stops_only_a_host_that_has_written_a_record() {
        let copy = LatestRecord::Copy(copy_of_0_3());
        assert_eq!(copy.judge(&host([2, 2, 2]), 0), Unconfirmed);
        assert_eq!(copy.judge(&host([2, 2, 2]), 3), Disputed);
        assert_eq!(copy.judge(&host([1, 2, 2]), 3), Owned);
        assert_eq!(copy.judge(&host([2, 1, 2]), 3), Owned);
    }

    #[test]
    fn spec_copy_counts_only_if_0_3_wrote_it_after_the_record() {
        let choose = |record, copy| LatestRecord::choose(Some(record), Some(copy)).unwrap();
        assert_eq!(choose(record(5), record(4)), LatestRecord::Record(record(5)));
        assert_eq!(choose(record(5), copy_of_0_3()), LatestRecord::Copy(copy_of_0_3()));
        let fresh = OwnerRecord { supersedes_copy: true, ..record(5) };
        assert_eq!(choose(fresh.clone(), copy_of_0_3()), LatestRecord::Record(fresh));
    }

    #[test]
    fn record_of_format_1_is_read_whole() {
        let golden: Value = serde_json::from_str(include_str!("owner-1.json")).unwrap();
        let record = OwnerRecord::deserialize(&golden).unwrap();
        assert_eq!(serde_json::to_value(record).unwrap(), golden);
    }
}
