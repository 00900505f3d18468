//! Keeps the replicated record of a VM's backups in line with what a worker has seen.

use peerage_crdt::{Actor, Replica};
use peerage_guest::vm::{BackupReport, BackupRequest, VmId};
use peerage_model::vm_backups::{BackupFailure, BackupRecord, GoodBackup};
use peerage_node::replica::{TransactionError, Views};
use tracing::warn;

use crate::vms::Vms;
use crate::vms::snapshots::vm_id;

/// Maximum length of an error in a record, in characters.
const PROBLEM_CHARS_MAX: usize = 600;

pub(super) fn shorten(problem: &str) -> String {
    format!("{problem:.PROBLEM_CHARS_MAX$}")
}

impl Vms {
    /// Changes a VM's record. If that fails, a job repeats its run, and finds it on the storage.
    pub(super) async fn update_backup_record(
        &self,
        vm: &VmId,
        change: impl FnOnce(&mut BackupRecord) + Send + 'static,
    ) {
        let (Some(membership), vm) = (self.0.node.membership(), vm.clone()) else { return };
        let decide = move |replica: &Replica, _: &Views| {
            BackupRecord::update(replica, vm.as_str(), change)
                .map(|edit| ((), vec![edit]))
                .ok_or(())
        };
        if let Err(TransactionError::Failed(why)) =
            membership.replica.transact(Actor::agent(), false, decide).await
        {
            warn!("the state of a VM's backups cannot be saved: {why}");
        }
    }

    /// Returns the last good backups that a list can confirm: those of the VM whose UUID it asks for, or
    /// else of this node's VMs. They are read before the list, which may miss a backup that ends later.
    pub(super) async fn expected_backups(
        &self,
        request: &BackupRequest,
    ) -> Vec<(VmId, GoodBackup)> {
        let (Some(membership), BackupRequest::List(storage, vm)) =
            (self.0.node.membership(), request.clone())
        else {
            return Vec::new();
        };
        let ids = match vm.and_then(|it| it.parse().ok()) {
            Some(id) => vec![id],
            None => Vec::from_iter(self.0.guests.inventory().guests.iter().filter_map(vm_id)),
        };
        let read = membership.replica.read(move |replica: &Replica| {
            let last = |id: VmId| {
                BackupRecord::of(replica, id.as_str()).last.remove(&storage).map(|it| (id, it))
            };
            ids.into_iter().filter_map(last).collect()
        });
        read.await.unwrap_or_default()
    }

    /// Replaces each of `expected` that a list shows to be damaged or gone.
    pub(super) async fn correct_records(
        &self,
        request: &BackupRequest,
        expected: Vec<(VmId, GoodBackup)>,
        report: &BackupReport,
    ) {
        let BackupRequest::List(storage, asked) = request else { return };
        for (vm, old) in expected {
            let backups =
                Vec::from_iter(report.backups.iter().filter(|it| it.id.uuid == vm).cloned());
            let is_covered = !backups.is_empty()
                || (!report.is_partial && asked.iter().all(|it| it == vm.as_str()));
            let problem = match backups.iter().find(|it| it.id.backup.as_str() == old.name) {
                Some(found) if found.problem.is_some() => found.problem.as_deref().map(shorten),
                // Another node's local storage of the same ID has other backups.
                None if is_covered && old.node == self.0.node.id() => None,
                _ => continue,
            };
            let last = self.last_good_backup(&BackupReport { backups, ..BackupReport::default() });
            let storage = storage.clone();
            let at_ms = self.0.node.now().wall_ms;
            self.update_backup_record(&vm, move |record| {
                if record.last.get(&storage) == Some(&old) {
                    set_last(record, storage, last);
                    record.failure = problem
                        .map(|message| BackupFailure { at_ms, message })
                        .or(record.failure.take());
                }
            })
            .await;
        }
    }

    /// Returns the backup that was just made if it is good, and else the newest good one.
    pub(super) fn last_good_backup(&self, report: &BackupReport) -> Option<GoodBackup> {
        let mut good = report.backups.iter().filter(|it| it.problem.is_none());
        let last = good
            .clone()
            .find(|it| Some(&it.id.backup) == report.created.as_ref())
            .or(good.next())?;
        Some(GoodBackup {
            name: last.id.backup.to_string(),
            time_ms: last.origin.time_ms,
            node: self.0.node.id(),
        })
    }
}

pub(super) fn set_last(record: &mut BackupRecord, storage: String, last: Option<GoodBackup>) {
    record.last.remove(&storage);
    record.last.extend(last.map(|it| (storage, it)));
}
