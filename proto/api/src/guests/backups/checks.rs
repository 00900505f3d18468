//! Checks that the backups which the records call good still exist.
//!
//! A node lists a storage, and gets a [`Finding`] for each recorded backup. A storage that cannot be
//! listed gives none, so an outage never looks like a loss.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_backups::jobs::{BackupFailure, BackupRecord, GoodBackup, LostBackup};
use peerage_guest::vm::{BackupRef, VmBackup};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::guests::snapshots::CHECKS_TIMEOUT;
use crate::{JsonResponse, Method, Operation, Recording};

/// A newer sighting is saved only if the last one is this old, which limits the rate of writes.
const SEEN_RESOLUTION_MS: u64 = 60_000;

/// Looks for the files of recorded backups on this node's storages, and updates their records. It
/// leaves out the backups about which it learns nothing within a few seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckVmBackups {
    /// The backups. Each must be the last good one of its VM on its storage.
    pub copies: Vec<BackupRef>,
}

impl Operation for CheckVmBackups {
    type Answer = JsonResponse<Vec<CheckedBackup>>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vm-backups/check";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const TASK: Recording = Recording::Never;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// What a listing of its storage has shown about a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckedBackup {
    /// The backup.
    pub id: BackupRef,
    /// When the storage was listed, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its state.
    pub finding: Finding,
}

/// The state of a backup's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BackupFinding")]
pub enum Finding {
    /// They exist with the right lengths, as do those of its bases.
    Intact {
        /// When their checksums were last compared, in milliseconds since 1970.
        verified_ms: Option<u64>,
    },
    /// They are gone or damaged.
    Lost {
        /// The damage. Null if the backup is gone.
        damage: Option<String>,
        /// The newest good backup that its VM still has on the storage.
        replacement: Option<Replacement>,
    },
}

/// The backup that takes the place of a lost one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupReplacement")]
pub struct Replacement {
    /// Its name.
    pub name: String,
    /// Its point in time, in milliseconds since 1970.
    pub time_ms: u64,
    /// When its checksums were last compared, in milliseconds since 1970.
    pub verified_ms: Option<u64>,
}

impl Finding {
    /// Looks for the backup `id` in a listing, which must have all backups of its VM on its storage.
    pub fn in_listing(id: &BackupRef, listing: &[VmBackup]) -> Self {
        let backups = listing.iter().filter(|backup| backup.id.uuid == id.uuid);
        let damage = match backups.clone().find(|backup| backup.id.backup == id.backup) {
            Some(VmBackup { problem: None, verified_ms, .. }) => {
                return Self::Intact { verified_ms: *verified_ms };
            }
            Some(damaged) => damaged.problem.clone(),
            None => None,
        };
        let good = backups.filter(|backup| backup.problem.is_none());
        let replacement = good.max_by_key(|backup| backup.recency()).map(|backup| Replacement {
            name: backup.id.backup.to_string(),
            time_ms: backup.origin.time_ms,
            verified_ms: backup.verified_ms,
        });
        Self::Lost { damage, replacement }
    }
}

impl CheckedBackup {
    /// Updates the record of the backup's VM, unless that no longer names the backup.
    pub fn apply_to(&self, record: &mut BackupRecord) {
        let Self { id, at_ms, finding } = self;
        let recorded = record
            .expected_copies()
            .find(|(storage, copy)| **storage == id.storage && copy.name == id.backup.as_str());
        let Some(mut copy) = recorded.map(|(_, copy)| copy.clone()) else { return };
        let is_last_good = record.last.get(&id.storage) == Some(&copy);

        match finding {
            Finding::Intact { verified_ms } => {
                if copy.seen_ms.is_none_or(|seen_ms| seen_ms.abs_diff(*at_ms) >= SEEN_RESOLUTION_MS)
                {
                    copy.seen_ms = Some(*at_ms);
                }
                copy.verified_ms = copy.verified_ms.max(*verified_ms);
                record.set_last_good_backup(id.storage.clone(), Some(copy));
            }
            Finding::Lost { .. } if !is_last_good => {}
            Finding::Lost { damage, replacement } => {
                let replacement = replacement.clone().map(|backup| GoodBackup {
                    name: backup.name,
                    time_ms: backup.time_ms,
                    node: copy.node,
                    seen_ms: Some(*at_ms),
                    verified_ms: backup.verified_ms,
                });
                // A newer replacement withdraws the loss at once, as when a job has just pruned.
                let storage = id.storage.clone();
                record.lost = Some(LostBackup { storage, backup: copy, at_ms: *at_ms });
                record.set_last_good_backup(id.storage.clone(), replacement);
                if let Some(message) = damage.clone() {
                    record.failure = Some(BackupFailure { at_ms: *at_ms, message });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const NAME: &str = "2027-01-31T020000Z-1a2b3c4d";
    const HOUR_MS: u64 = 3_600_000;

    /// Returns a record as version 0.4 writes it.
    fn record() -> BackupRecord {
        let node = peerage_types::id::NodeId([1; 32]);
        from_value(json!({"last": {"nas": {"name": NAME, "time_ms": HOUR_MS, "node": node}}}))
            .unwrap()
    }

    fn apply(record: &mut BackupRecord, at_ms: u64, finding: Finding) {
        let id = json!({"storage": "nas", "uuid": "00000000-0000-4000-8000-000000000001", "backup": NAME});
        CheckedBackup { id: from_value(id).unwrap(), at_ms, finding }.apply_to(record);
    }

    fn replaced_by(time_ms: u64) -> Finding {
        let replacement = Replacement { name: "other".to_owned(), time_ms, verified_ms: None };
        Finding::Lost { damage: None, replacement: Some(replacement) }
    }

    #[test]
    fn repeated_sighting_changes_nothing_for_a_minute() {
        let mut record = record();
        for (at_ms, expected) in [(1000, 1000), (60_999, 1000), (61_000, 61_000)] {
            apply(&mut record, at_ms, Finding::Intact { verified_ms: None });
            assert_eq!(record.last["nas"].seen_ms, Some(expected));
        }
    }

    #[test]
    fn loss_lasts_until_the_files_return() {
        let mut record = record();
        apply(&mut record, 2 * HOUR_MS, replaced_by(1));
        assert!(record.lost.is_some());
        assert_eq!(record.last["nas"].time_ms, 1);

        apply(&mut record, 3 * HOUR_MS, Finding::Intact { verified_ms: None });
        assert_eq!((&record.lost, record.last["nas"].name.as_str()), (&None, NAME));
    }

    #[test]
    fn backup_that_was_pruned_after_a_newer_one_is_no_loss() {
        let mut record = record();
        apply(&mut record, 3 * HOUR_MS, replaced_by(2 * HOUR_MS));
        assert_eq!(record.lost, None);
    }
}
