//! Keeps the replicated record of a VM's backups in line with what a worker has seen.
//!
//! A record holds the last good backup on each storage, each job's last run, and the last failure.
//! The scheduler decides from these records which backups are due, and which VMs need a warning.

use peerage_backups::jobs::{BackupFailure, BackupRecord, GoodBackup};
use peerage_crdt::Replica;
use peerage_guest::vm::{BackupReport, BackupRequest, VmBackup, VmId};
use tracing::warn;

use crate::Vms;
use crate::identity::commit_edits;
use crate::snapshots::vm_id;

/// Maximum length of an error in a record, in characters.
const PROBLEM_CHARS_MAX: usize = 600;

/// What a listing of a storage shows about a backup that a record calls good.
enum Finding {
    /// The backup is intact, or the listing does not show that.
    NoChange,
    Damaged(String),
    Gone,
}

/// Truncates an error message to the length that a record allows.
pub(super) fn shorten(problem: &str) -> String {
    format!("{problem:.PROBLEM_CHARS_MAX$}")
}

impl Vms {
    /// Changes a VM's record.
    ///
    /// A failed write is only logged: a job then repeats its run, and finds its backup on the
    /// storage.
    pub(super) async fn update_backup_record(
        &self,
        vm: &VmId,
        change: impl FnOnce(&mut BackupRecord) + Send + 'static,
    ) {
        let Some(membership) = self.0.node.membership() else { return };
        let vm = vm.clone();
        let written = commit_edits(&membership, move |replica, _| {
            Vec::from_iter(BackupRecord::update(replica, vm.as_str(), change))
        });
        if let Err(why) = written.await {
            warn!("the state of a VM's backups cannot be saved: {why}");
        }
    }

    /// Returns the backups that a `List` request should find, according to the records: the last
    /// good backup of each VM on that storage. If the request names a UUID, only that VM counts.
    /// Otherwise all VMs of this node do.
    ///
    /// Call this before the storage is listed, since the list may miss a backup that ends later.
    pub(super) async fn expected_backups(
        &self,
        request: &BackupRequest,
    ) -> Vec<(VmId, GoodBackup)> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let BackupRequest::List(storage, vm_filter) = request.clone() else { return Vec::new() };
        let ids: Vec<VmId> = if let Some(text) = vm_filter
            && let Ok(id) = text.parse::<VmId>()
        {
            vec![id]
        } else {
            self.0.guests.inventory().guests.iter().filter_map(vm_id).collect()
        };

        let read = membership.replica.read(move |replica: &Replica| {
            let mut expected = Vec::new();
            for id in ids {
                let record = BackupRecord::of(replica, id.as_str());
                if let Some(backup) = record.last.get(&storage) {
                    expected.push((id, backup.clone()));
                }
            }
            expected
        });
        read.await.unwrap_or_default()
    }

    /// Compares the `expected` backups with the `report` of a `List` request. If one is damaged or
    /// gone, its VM's record gets the newest good backup of the report instead.
    pub(super) async fn correct_records(
        &self,
        request: &BackupRequest,
        expected: Vec<(VmId, GoodBackup)>,
        report: &BackupReport,
    ) {
        let BackupRequest::List(storage, vm_filter) = request else { return };
        for (vm, recorded) in expected {
            let backups: Vec<_> =
                report.backups.iter().filter(|backup| backup.id.uuid == vm).cloned().collect();
            let was_requested = vm_filter.as_ref().is_none_or(|filter| filter == vm.as_str());
            let is_fully_listed = was_requested && !report.is_partial;
            let list_covers_vm = !backups.is_empty() || is_fully_listed;

            let problem = match self.find_in_listing(&recorded, &backups, list_covers_vm) {
                Finding::NoChange => continue,
                Finding::Damaged(why) => Some(why),
                Finding::Gone => None,
            };
            let replacement =
                self.last_good_backup(&BackupReport { backups, ..BackupReport::default() });
            self.replace_last_backup(&vm, storage.clone(), recorded, replacement, problem).await;
        }
    }

    /// Looks for the `recorded` backup among the `listed` backups of its VM. `list_covers_vm` is
    /// false if the listing may have skipped that VM.
    fn find_in_listing(
        &self,
        recorded: &GoodBackup,
        listed: &[VmBackup],
        list_covers_vm: bool,
    ) -> Finding {
        if let Some(backup) =
            listed.iter().find(|backup| backup.id.backup.as_str() == recorded.name)
        {
            return match &backup.problem {
                Some(problem) => Finding::Damaged(shorten(problem)),
                None => Finding::NoChange,
            };
        }
        // Only the node that recorded a backup can know that it is gone, because another node's
        // local storage of the same ID has other backups.
        if list_covers_vm && recorded.node == self.0.node.id() {
            Finding::Gone
        } else {
            Finding::NoChange
        }
    }

    /// Replaces a VM's last good backup on a storage, and notes `problem` as a failure. Does
    /// nothing if the record has changed in the meantime, and no longer names the `recorded`
    /// backup.
    async fn replace_last_backup(
        &self,
        vm: &VmId,
        storage: String,
        recorded: GoodBackup,
        replacement: Option<GoodBackup>,
        problem: Option<String>,
    ) {
        let at_ms = self.0.node.now().wall_ms;
        self.update_backup_record(vm, move |record| {
            if record.last.get(&storage) != Some(&recorded) {
                return;
            }
            set_last_good_backup(record, storage, replacement);
            if let Some(message) = problem {
                record.failure = Some(BackupFailure { at_ms, message });
            }
        })
        .await;
    }

    /// Returns the backup that was just made if it is good, and else the newest good one.
    pub(super) fn last_good_backup(&self, report: &BackupReport) -> Option<GoodBackup> {
        let last = match created_backup(report) {
            Some(backup) => backup,
            None => report
                .backups
                .iter()
                .filter(|backup| backup.problem.is_none())
                .max_by_key(|backup| backup.recency())?,
        };
        Some(GoodBackup {
            name: last.id.backup.to_string(),
            time_ms: last.origin.time_ms,
            node: self.0.node.id(),
        })
    }
}

/// Returns the backup that the worker has just made, unless that backup has a problem.
pub(super) fn created_backup(report: &BackupReport) -> Option<&VmBackup> {
    let name = report.created.as_ref()?;
    report.backups.iter().find(|backup| backup.id.backup == *name && backup.problem.is_none())
}

/// Sets or clears the last good backup on a storage.
pub(super) fn set_last_good_backup(
    record: &mut BackupRecord,
    storage: String,
    last: Option<GoodBackup>,
) {
    if let Some(backup) = last {
        record.last.insert(storage, backup);
    } else {
        record.last.remove(&storage);
    }
}
