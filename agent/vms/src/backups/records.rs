//! Keeps the replicated record of a VM's backups in line with what a worker has seen.
//!
//! A record holds the last good backup on each storage, each job's last run, and the last failure.
//! The scheduler decides from these records which backups are due, and which VMs need a warning.

use peerage_api::guests::backups::{CheckedBackup, Finding};
use peerage_backups::jobs::{BackupRecord, GoodBackup};
use peerage_crdt::Replica;
use peerage_guest::vm::{BackupRef, BackupReport, BackupRequest, VmBackup, VmId};
use peerage_types::id::NodeId;
use tracing::warn;

use crate::Vms;
use crate::identity::commit_edits;
use crate::snapshots::vm_id;

/// Maximum length of an error in a record, in characters.
const PROBLEM_CHARS_MAX: usize = 600;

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
        let at_ms = self.0.node.now().wall_ms;
        let mut losses: Vec<CheckedBackup> = Vec::new();
        for (uuid, recorded) in expected {
            let Ok(backup) = recorded.name.parse() else { continue };
            let id = BackupRef { storage: storage.clone(), uuid, backup };
            let Some(checked) = check_in_listing(id, vm_filter.as_deref(), report, at_ms) else {
                continue;
            };
            // Only the holder can know that a backup is gone, because another node's local storage
            // of the same ID has other backups.
            if let Finding::Lost { damage, .. } = &checked.finding
                && (damage.is_some() || recorded.node == self.0.node.id())
            {
                losses.push(checked);
            }
        }
        if !losses.is_empty() {
            self.save_observations(losses, Default::default()).await;
        }
    }

    /// Returns the backup that was just made if it is good, and else the newest good one. `holder`
    /// is the node whose storage the report is about.
    pub(super) fn last_good_backup(
        &self,
        report: &BackupReport,
        holder: NodeId,
    ) -> Option<GoodBackup> {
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
            node: holder,
            seen_ms: Some(self.0.node.now().wall_ms),
            verified_ms: last.verified_ms,
        })
    }
}

/// Returns the backup that the worker has just made, unless that backup has a problem.
pub(super) fn created_backup(report: &BackupReport) -> Option<&VmBackup> {
    let name = report.created.as_ref()?;
    report.backups.iter().find(|backup| backup.id.backup == *name && backup.problem.is_none())
}

/// Returns what the `report` of a listing with `vm_filter` shows about a backup, or `None` if the
/// listing may have skipped its VM.
pub(super) fn check_in_listing(
    id: BackupRef,
    vm_filter: Option<&str>,
    report: &BackupReport,
    at_ms: u64,
) -> Option<CheckedBackup> {
    let was_requested = vm_filter.is_none_or(|filter| filter == id.uuid.as_str());
    let is_listed = report.backups.iter().any(|backup| backup.id.uuid == id.uuid);
    if !is_listed && (report.is_partial || !was_requested) {
        return None;
    }

    let mut finding = match &report.problem {
        // The whole storage is damaged.
        Some(why) => Finding::Lost { damage: Some(why.clone()), replacement: None },
        None => Finding::in_listing(&id, &report.backups),
    };
    if let Finding::Lost { damage: Some(damage), .. } = &mut finding {
        *damage = shorten(damage);
    }
    Some(CheckedBackup { id, at_ms, finding })
}
