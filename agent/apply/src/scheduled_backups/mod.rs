//! Makes the scheduled backups.
//!
//! The nodes that have the storage are ranked by their IDs. Each waits in proportion to its rank,
//! and makes the backup only if the replica does not show it by then. A node that is down or fails
//! is thus replaced by the next. In a partition, each side makes its own.

#[cfg(test)]
mod tests;

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::storage::StorageState;
use peerage_backups::schedule::{BackupSchedule, BackupStorage, LastBackup, file_name};
use peerage_crdt::Actor;
use peerage_helper::{HelperClient, HelperError};
use peerage_helper_proto::BackupUpload;
use peerage_host::clock::rfc3339;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_node::membership::Membership;
use peerage_node::node::{Node, NodeError};
use peerage_node::replica::WriteFailure;
use peerage_node::tasks::RunningTask;
use peerage_settings::applies_to_node;
use peerage_types::id::NodeId;
use peerage_types::notice::NoticeTopic;
use tokio::time::sleep;

use crate::Programs;

/// How much later each further node steps in.
const RANK_DELAY_MS: u64 = 20_000;

/// Delay before a node that failed tries again.
const RETRY_MS: u64 = 15 * 60_000;

/// The number of missing secrets that the record of a backup names.
const MISSING_LISTED_MAX: usize = 20;

/// The schedule is read at most this often.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The longest sleep, so that a step of the clock is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// An agent that has just started first learns which backups were made while it was away.
const CATCH_UP_DELAY: Duration = Duration::from_secs(5);

/// Why a scheduled backup has failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    StorageUnusable(peerage_backups::schedule::StorageError),
    #[error("{path} is not active on this node")]
    StorageInactive { path: String },
    #[error("this node cannot decrypt the passphrase or the storage's password")]
    KeyMissing,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Helper(#[from] HelperError),
    #[error(transparent)]
    Write(#[from] WriteFailure),
}

/// The schedule and what it refers to, from one state of the replica.
struct Snapshot {
    schedule: BackupSchedule,
    last: Option<LastBackup>,
    storage: Result<BackupStorage, BackupError>,
}

struct Scheduler<'a> {
    node: &'a Node,
    membership: &'a Membership,
    programs: &'a Programs,
    helper: &'a HelperClient,
    /// When the scheduler started. The ranks count from then at the earliest, or all nodes would
    /// begin at once after a restart of the cluster.
    started_ms: u64,
    /// The due time of the backup that failed last, and when it did.
    failed: Option<(u64, u64)>,
}

/// Makes backups whenever the schedule says so and it is this node's turn.
pub async fn run(node: Arc<Node>, programs: Programs, helper: HelperClient) {
    let mut memberships = node.watch_membership();
    loop {
        let membership = memberships.borrow_and_update().clone();
        let working = async {
            if let Some(membership) = &membership {
                Scheduler {
                    node: &node,
                    membership,
                    programs: &programs,
                    helper: &helper,
                    started_ms: node.now().wall_ms,
                    failed: None,
                }
                .run()
                .await;
            }
            pending().await
        };
        tokio::select! {
            never = working => never,
            changed = memberships.changed() => if changed.is_err() { return },
        }
        node.notices().forget(&[
            NoticeTopic::Backups,
            NoticeTopic::VmBackups,
            NoticeTopic::BackupJobs,
            NoticeTopic::BackupCoverage,
        ]);
    }
}

/// What is added to the times in the file names once the clock has gone back.
const NAME_SHIFT_MS: u64 = 1000;

/// Returns the time in a backup's file name. A clock that is behind repeats earlier due times, whose
/// files must not be replaced.
fn name_time_ms(cluster: &str, last: Option<&LastBackup>, due_ms: u64) -> u64 {
    let Some(last) = last else { return due_ms };
    let shifted_name = file_name(cluster, &rfc3339(last.due_ms.saturating_add(NAME_SHIFT_MS)));
    let was_last_shifted = last.file.ends_with(&shifted_name);
    let has_clock_gone_back = last.due_ms > due_ms || was_last_shifted;
    if has_clock_gone_back { due_ms + NAME_SHIFT_MS } else { due_ms }
}

impl Scheduler<'_> {
    async fn run(mut self) {
        sleep(CATCH_UP_DELAY).await;
        let mut commits = self.membership.replica.progress();
        loop {
            commits.mark_unchanged();
            let wake_ms = self.poll().await;
            let delay = wake_ms.map(|wake_ms| {
                Duration::from_millis(wake_ms.saturating_sub(self.node.now().wall_ms))
            });
            tokio::select! {
                changed = commits.changed() => if changed.is_err() { return },
                () = sleep(delay.unwrap_or_default().min(SLEEP_MAX)), if delay.is_some() => {}
            }
            sleep(READ_INTERVAL).await;
        }
    }

    /// Makes a backup if one is due. Returns when to look again, in Unix milliseconds, if there is a
    /// schedule.
    async fn poll(&mut self) -> Option<u64> {
        let roster = self.membership.roster();
        let now_ms = self.node.now().wall_ms;
        let snapshot = self.membership.replica.read(move |replica| {
            let schedule = BackupSchedule::of(replica)?;
            Some(Snapshot {
                storage: schedule
                    .pinned_storage(replica, &roster)
                    .map_err(BackupError::StorageUnusable),
                last: LastBackup::of(replica),
                schedule,
            })
        });
        let Some(Snapshot { schedule, last, storage }) = snapshot.await.ok().flatten() else {
            self.node.notices().set_part(NoticeTopic::Backups, "cluster", None);
            return None;
        };

        let due_ms = schedule.due_ms(now_ms);
        let next_ms = schedule.next_ms(now_ms);
        // There is nothing to do if this node has no rank, or no backup is due.
        let rank =
            self.rank(storage.as_ref().ok()).filter(|_| schedule.is_due(last.as_ref(), now_ms));
        let Some(rank) = rank else {
            self.node.notices().set_part(NoticeTopic::Backups, "cluster", None);
            return Some(next_ms);
        };

        // The clock may have been set back.
        self.started_ms = self.started_ms.min(now_ms);
        self.failed.take_if(|(_, failed_ms)| *failed_ms > now_ms);
        let start_ms = match self.failed {
            Some((failed_for_ms, failed_ms)) if failed_for_ms == due_ms => failed_ms + RETRY_MS,
            _ => due_ms.max(self.started_ms).saturating_add(rank * RANK_DELAY_MS),
        };
        let path = format!("storage/{}", schedule.storage);
        let state = self.programs.storage_status(&path, String::new()).state;
        let is_mounting =
            state == StorageState::Pending && now_ms < start_ms.saturating_add(RETRY_MS);
        let awaits_mount = is_mounting
            && storage.as_ref().is_ok_and(|storage| self.has_storage(storage, &self.membership.me));
        if now_ms < start_ms || awaits_mount {
            return Some(start_ms.min(next_ms));
        }

        let task =
            self.node.tasks().begin(TaskRecord::new("cluster.backup", &path, "cluster".to_owned()));
        let result = match storage {
            Ok(storage) if state == StorageState::Active => {
                let cluster = self.membership.datacenter.short();
                let name_ms = name_time_ms(&cluster, last.as_ref(), due_ms);
                self.back_up(schedule, storage, due_ms, name_ms).await
            }
            Ok(_) => Err(BackupError::StorageInactive { path }),
            Err(why) => Err(why),
        };
        self.failed = result.is_err().then(|| (due_ms, self.node.now().wall_ms));
        self.report_result(task, result);
        Some(now_ms)
    }

    /// Ends the task of a backup, and raises or clears the notice about its failure.
    fn report_result(&self, task: RunningTask, result: Result<LastBackup, BackupError>) {
        match &result {
            Ok(LastBackup { file, missing, .. }) if missing.is_empty() => {
                task.end(TaskStatus::Ok, file)
            }
            Ok(LastBackup { file, .. }) => {
                let note =
                    "the backup lacks some secrets, which `peerage backup-schedule show` lists";
                task.end(TaskStatus::Ok, &format!("{file}\n{note}"))
            }
            Err(why) => task.end(TaskStatus::Failed, &why.to_string()),
        }
        let hint = "fix the cause; the backup is retried every 15 minutes, and `peerage backup-schedule set` accepts the storage as it is and retries at once";
        let message = result.err().map(|why| format!("the scheduled backup failed: {why}"));
        let notice = message.as_deref().map(|message| (message, hint));
        self.node.notices().set_part(NoticeTopic::Backups, "cluster", notice);
    }

    fn has_storage(&self, storage: &BackupStorage, node: &NodeId) -> bool {
        applies_to_node(&storage.fields, &self.membership.roster(), node)
    }

    /// Returns this node's rank among the living members that have the storage. If none has it,
    /// the first member gets a rank, so that the failure is reported once.
    fn rank(&self, storage: Option<&BackupStorage>) -> Option<u64> {
        let mut nodes = self.membership.members.alive();
        nodes.insert(self.membership.me);
        let mut ranked = Vec::from_iter(
            nodes
                .iter()
                .filter(|node| storage.is_some_and(|storage| self.has_storage(storage, node))),
        );
        if ranked.is_empty() {
            ranked.extend(nodes.first());
        }
        ranked.iter().position(|node| **node == self.membership.me).map(|rank| rank as u64)
    }

    /// Makes a backup, stores it under the time `name_ms` and records it.
    async fn back_up(
        &self,
        schedule: BackupSchedule,
        storage: BackupStorage,
        due_ms: u64,
        name_ms: u64,
    ) -> Result<LastBackup, BackupError> {
        let decrypted = self.membership.replica.read(move |replica| {
            Some((BackupSchedule::passphrase(replica)?, storage.decrypt(replica)?))
        });
        let decrypted = decrypted.await.ok().flatten();
        let (passphrase, storage) = decrypted.ok_or(BackupError::KeyMissing)?;
        let made_ms = self.node.now().wall_ms;
        let (archive, mut missing) =
            self.node.back_up_encrypted_with_report(&Actor::agent(), &passphrase).await?;
        let more = missing.len().saturating_sub(MISSING_LISTED_MAX);
        if more > 0 {
            missing.truncate(MISSING_LISTED_MAX);
            missing.push(format!("{more} more secrets"));
        }
        let age_min_s = schedule.age_min_s();
        let upload = BackupUpload {
            id: schedule.storage,
            storage,
            // A second copy of the same backup replaces the first, and does not push an older one out.
            name: file_name(&self.membership.datacenter.short(), &rfc3339(name_ms)),
            bytes: archive.metadata()?.len(),
            keep: schedule.keep,
        };
        let file = self.helper.store_backup(upload, age_min_s, archive).await?;
        let last = LastBackup { due_ms, made_ms, node: self.membership.me, file, missing };
        let (path, edit) = last.edit();
        let wants_receipt = false;
        self.membership.replica.write(path, edit, Actor::agent(), wants_receipt).await?;
        Ok(last)
    }
}
