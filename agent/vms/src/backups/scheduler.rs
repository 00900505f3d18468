//! Runs the backup jobs for this node's VMs, one backup at a time, and raises their health warning.
//!
//! What is due follows from the replicated record of each VM, and not from a timer. So there is no
//! leader, a missed run is made up, and a VM that has migrated is not backed up again.
//!
//! A *run* is one backup of one VM by one job. For each job that selects a VM, the VM's record has
//! a `JobRun`, which says up to which time that job's runs are done.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use peerage_api::guests::backups::{BACKUP_NOTICE, assess};
use peerage_backups::jobs::{BackupRecord, JobRun};
use peerage_guest::vm::VmId;
use peerage_inventory::{Guest, MovedGuest};
use peerage_node::membership::Membership;
use peerage_node::replica::WriteFailure;
use peerage_types::notice::NoticeTopic;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::attempts::AttemptQueue;
use super::boot_test::is_test_copy;
use super::jobs::{JobEntry, LocalVm, read_jobs};
use super::readiness::Readiness;
use super::warning::Warning;
use crate::Vms;
use crate::snapshots::vm_id;

/// An agent that has just started first learns what has changed while it was away.
const CATCH_UP_DELAY: Duration = Duration::from_secs(5);

/// A VM cannot start during its backup, so one that starts at boot is given this long to do so.
const BOOT_DELAY: Duration = Duration::from_secs(15 * 60);

/// The jobs are read at most this often, and at least this often while there is anything to watch.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

const BLOCKED_NOTICE: &str = "a backup job cannot run on this node";
const DROPPED_NOTICE: &str = "a VM has dropped out of its backup job";

/// For this long, a guest that a drain has moved may be outside a job that selects by node.
const PARKED_MS_MAX: u64 = 60 * 60 * 1000;

/// These two warnings wait this long, because the removal of a VM or a change of its tags can take
/// several writes.
const WARNING_DELAY: Duration = Duration::from_secs(5);

struct Scheduler<'a> {
    vms: &'a Vms,
    membership: &'a Membership,
    started: Instant,
    /// The `JobRun` that a VM gets when a job first selects it, by job ID. It marks all runs up to
    /// the previous poll as done, so that the VM waits for the next scheduled run. An immediate
    /// backup would keep a new VM from starting.
    baselines: BTreeMap<String, JobRun>,
    attempts: AttemptQueue,
    readiness: Readiness,
    /// The VMs whose backups are a cause for a warning.
    failed: Warning,
    /// The VMs with a job that cannot run on this node.
    blocked: Warning,
    /// The VMs that a job no longer selects.
    dropped: Warning,
}

impl Vms {
    /// Runs the backup jobs whenever this node is in a cluster.
    pub async fn run_backup_jobs(self) {
        let mut memberships = self.0.node.watch_membership();
        let started = Instant::now();
        loop {
            let membership = memberships.borrow_and_update().clone();
            tokio::select! {
                never = self.run_scheduler(membership.as_deref(), started) => never,
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Runs the scheduler if this node is in a cluster. Never returns: the caller drops this future
    /// when the membership changes.
    async fn run_scheduler(&self, membership: Option<&Membership>, started: Instant) {
        if let Some(membership) = membership {
            let scheduler = Scheduler {
                vms: self,
                membership,
                started,
                baselines: BTreeMap::new(),
                attempts: AttemptQueue::default(),
                readiness: Readiness::default(),
                failed: Warning::new(NoticeTopic::VmBackups, BACKUP_NOTICE, Duration::ZERO),
                blocked: Warning::new(NoticeTopic::BackupJobs, BLOCKED_NOTICE, WARNING_DELAY),
                dropped: Warning::new(NoticeTopic::BackupCoverage, DROPPED_NOTICE, WARNING_DELAY),
            };
            tokio::select! {
                () = scheduler.run() => {}
                () = self.keep_up_offsite_storages(membership) => {}
            }
        }
        pending().await
    }
}

impl Scheduler<'_> {
    /// Polls after each change, until the node leaves the cluster or the agent stops.
    async fn run(mut self) {
        let guests = &self.vms.0.guests;
        tokio::join!(sleep(CATCH_UP_DELAY), guests.wait_for_inventory());

        if let Err(error) = self.vms.remove_test_copies().await {
            warn!(%error, "cannot remove the copy of an interrupted boot test");
        }
        let mut commits = self.membership.replica.progress();
        let mut listings = guests.changes();
        loop {
            commits.mark_unchanged();
            match self.poll().await {
                Ok(()) => {}
                Err(WriteFailure::Stopping) => return,
                // A read fails if it saw a write whose commit then failed, such as on a full disk.
                // A notice reports that. The replica reloads itself, so a later read can succeed.
                Err(error) => {
                    debug!(%error, "the backup jobs cannot be read, and will be read again");
                    sleep(INTERVAL_MAX).await;
                    continue;
                }
            }
            sleep(INTERVAL_MIN).await;

            // Time alone can make a run due, or change the warning.
            let has_jobs = !self.baselines.is_empty();
            let needs_timer = has_jobs || self.failed.is_raised();
            tokio::select! {
                biased;
                () = self.attempts.wait_for_attempt() => {}
                changed = commits.changed() => if changed.is_err() { return },
                changed = listings.changed() => if changed.is_err() { return },
                () = sleep(INTERVAL_MAX), if needs_timer => {}
            }
        }
    }

    /// Finds the runs that are due, starts the next one, and updates the health warning.
    async fn poll(&mut self) -> Result<(), WriteFailure> {
        let inventory = self.vms.0.guests.inventory();
        let now_ms = self.vms.0.node.now().wall_ms;

        let mut local_vms = Vec::new();
        for guest in inventory.guests.iter().filter(|guest| !is_test_copy(&guest.id, &guest.name)) {
            // The record of a stale original belongs to the restored guest.
            if let Some(vm) = vm_id(guest)
                && !self.vms.is_stale(&vm)
            {
                local_vms.push((guest, vm));
            }
        }
        let ids: Vec<VmId> = local_vms.iter().map(|(_, vm)| vm.clone()).collect();
        let (jobs, records) = self.read_jobs_and_records(ids).await?;
        if !local_vms.is_empty() && jobs.iter().any(|entry| entry.job.enabled) {
            self.readiness.refresh(self.vms).await;
        }

        let mut due = Vec::new();
        let mut failed = BTreeSet::new();
        let mut blocked = BTreeSet::new();
        let mut dropped = BTreeSet::new();
        for ((guest, vm), mut record) in local_vms.into_iter().zip(records) {
            let subject = LocalVm { guest, membership: self.membership, node: self.membership.me };
            let vm_jobs: Vec<&JobEntry> =
                jobs.iter().filter(|entry| entry.filter.matches(&subject)).collect();
            let lost_jobs = subject.lost_jobs(&jobs, &record);
            if !lost_jobs.is_empty() && !self.is_parked(guest, now_ms).await? {
                dropped.insert(vm.clone());
            }
            if vm_jobs.iter().any(|entry| self.readiness.obstacle(self.vms, entry).is_some()) {
                blocked.insert(vm.clone());
            }
            self.save_jobs(&vm, &mut record, &vm_jobs, lost_jobs).await;

            let jobs_by_id = vm_jobs.iter().map(|entry| (&entry.id, &entry.job));
            let (backup_state, _problem) = assess(jobs_by_id, &record, now_ms);
            if backup_state.is_warning() {
                failed.insert(vm.clone());
            }
            if self.must_wait(guest) {
                continue;
            }
            for entry in vm_jobs {
                due.extend(entry.due_run(&vm, &guest.name, &record, now_ms));
            }
        }

        self.reset_baselines(jobs, now_ms);
        let notices = self.vms.0.node.notices();
        self.failed.update(failed, notices);
        self.blocked.update(blocked, notices);
        self.dropped.update(dropped, notices);
        self.attempts.start_next(self.vms, due);
        Ok(())
    }

    /// Returns whether a recent drain has moved the guest here, so that it is expected to return.
    async fn is_parked(&self, guest: &Guest, now_ms: u64) -> Result<bool, WriteFailure> {
        let views = self.membership.replica.views().borrow().clone();
        let mut drained: Vec<_> = views.roster.others(self.membership.me).collect();
        drained.retain(|node| {
            let maintenance = views.labels.maintenance(node);
            maintenance.is_some_and(|began| now_ms.abs_diff(began.since_ms) < PARKED_MS_MAX)
        });
        let key = guest.full_key();
        let read = self.membership.replica.read(move |replica| {
            let mut moved = drained.iter().flat_map(|node| MovedGuest::all(replica, node));
            moved.any(|guest| guest.moved == key)
        });
        read.await
    }

    /// Reads all jobs, and the record of each VM in the order of `ids`.
    async fn read_jobs_and_records(
        &self,
        ids: Vec<VmId>,
    ) -> Result<(Vec<JobEntry>, Vec<BackupRecord>), WriteFailure> {
        let roster = self.membership.roster();
        let read = self.membership.replica.read(move |replica| {
            let records = ids.iter().map(|id| BackupRecord::of(replica, id.as_str()));
            (read_jobs(replica, &roster), records.collect())
        });
        read.await
    }

    fn reset_baselines(&mut self, jobs: Vec<JobEntry>, now_ms: u64) {
        self.baselines.clear();
        for JobEntry { id, job, .. } in jobs {
            let baseline =
                JobRun { done_ms: now_ms, requested_ms: job.requested_ms, ..JobRun::default() };
            self.baselines.insert(id, baseline);
        }
    }

    /// Returns whether a VM's backups must wait, because the VM has yet to start after the boot or
    /// a failover, or because this node is in maintenance. A backup would keep the VM from starting
    /// or migrating.
    fn must_wait(&self, guest: &Guest) -> bool {
        let views = self.membership.replica.views().borrow().clone();
        let starts_at_boot = guest.manager.is_some();
        let is_booting =
            starts_at_boot && guest.state.is_off() && self.started.elapsed() < BOOT_DELAY;
        let is_failing_over = guest.state.is_off() && self.vms.failover_will_start(&guest.id);
        is_booting || is_failing_over || views.labels.maintenance(&self.membership.me).is_some()
    }

    /// Makes a VM's record list exactly the jobs that select it and those that it has dropped out of,
    /// and saves any change in the replica. A job that is new for the VM begins at its baseline.
    async fn save_jobs(
        &self,
        vm: &VmId,
        record: &mut BackupRecord,
        vm_jobs: &[&JobEntry],
        lost_jobs: Vec<String>,
    ) {
        let mut selected = BTreeMap::new();
        for entry in vm_jobs {
            let run = JobRun {
                selection: Some(entry.job.selection_digest()),
                obstacle: self.readiness.obstacle(self.vms, entry).map(str::to_owned),
                ..self.baselines.get(&entry.id).cloned().unwrap_or_default()
            };
            selected.insert(entry.id.clone(), run);
        }
        let change = move |record: &mut BackupRecord| {
            record.runs.retain(|id, _| selected.contains_key(id) || lost_jobs.contains(id));
            for (id, current) in &selected {
                let run = record.runs.entry(id.clone()).or_insert_with(|| current.clone());
                run.selection.clone_from(&current.selection);
                run.obstacle.clone_from(&current.obstacle);
            }
        };

        let before = record.clone();
        change(record);
        if *record != before {
            self.vms.update_backup_record(vm, change).await;
        }
    }
}
