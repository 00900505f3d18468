//! Runs the backup jobs for this node's VMs, one backup at a time, and raises their health warning.
//!
//! What is due follows from the replicated record of each VM, and not from a timer. So there is no
//! leader, a missed run is made up, and a VM that has migrated is not backed up again.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_api::vm_backups::{BACKUP_NOTICE, assess};
use peerage_crdt::Replica;
use peerage_guest::vm::{BackupOrder, BackupRequest, JobOrder, VmId};
use peerage_model::guests::Guest;
use peerage_model::vm_backups::{BackupJob, BackupRecord, JobRun};
use peerage_node::membership::Membership;
use peerage_node::replica::WriteFailure;
use peerage_types::backoff::Backoff;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::jobs::{DueRun, JobEntry, LocalVm, RunKey, read_jobs};
use super::tasks::Requester;
use crate::vms::Vms;
use crate::vms::snapshots::vm_id;

/// An agent that has just started first learns what has changed while it was away.
const CATCH_UP_DELAY: Duration = Duration::from_secs(5);

/// A VM cannot start during its backup, so one that starts at boot is given this long to do so.
const BOOT_DELAY: Duration = Duration::from_secs(15 * 60);

/// The jobs are read at most this often, and at least this often while there is anything to watch.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The delay after a failed attempt, and after one that found the VM or the storage busy.
const RETRY: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(2 * 3600));
const BUSY_DELAY: Duration = Duration::from_secs(10);

/// The attempts at a run. They count for as long as `job` and `done_ms` stay the same.
struct Attempts {
    job: BackupJob,
    done_ms: u64,
    count: u32,
    /// The earliest time for the next attempt.
    next: Instant,
}

/// How an attempt at a run has ended.
enum AttemptEnd {
    /// A backup task has run, successfully or not.
    Tried,
    /// No task was started, because the VM or the storage was unavailable.
    Postponed,
}

struct Scheduler<'a> {
    vms: &'a Vms,
    membership: &'a Membership,
    started: Instant,
    /// Where each job stood at the last poll. A VM that it selects only now begins there, since an
    /// immediate backup would keep a new VM from starting.
    baselines: BTreeMap<String, JobRun>,
    attempts: BTreeMap<RunKey, Attempts>,
    /// The current attempt. There is at most one.
    running: JoinSet<(RunKey, AttemptEnd)>,
    /// The VMs that the health warning is about.
    affected: BTreeSet<VmId>,
}

impl Vms {
    /// Runs the backup jobs whenever this node is in a cluster.
    pub async fn run_backup_jobs(self) {
        let mut memberships = self.0.node.watch_membership();
        let started = Instant::now();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let work = async {
                if let Some(membership) = &membership {
                    let scheduler = Scheduler {
                        vms: &self,
                        membership,
                        started,
                        baselines: BTreeMap::new(),
                        attempts: BTreeMap::new(),
                        running: JoinSet::new(),
                        affected: BTreeSet::new(),
                    };
                    scheduler.run().await;
                }
                pending().await
            };
            tokio::select! {
                never = work => never,
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Makes the backup of a run, unless the VM or the storage is busy.
    async fn attempt_run(&self, run: DueRun) -> AttemptEnd {
        let DueRun { key, vm_name, job, run_ms, obstacle, .. } = run;
        let BackupJob { retention, verify_days, requested_ms, .. } = job;
        let job_order = JobOrder {
            id: key.job_id,
            run_ms,
            retention,
            zone: job.schedule.zone().name().to_owned(),
            verify_days,
        };
        let order = BackupOrder {
            vm: key.vm,
            storage: job.storage,
            is_full: false,
            freezes: job.freeze,
            job: Some(job_order),
        };

        let storage_path = format!("storage/{}", order.storage);
        let is_mounting =
            self.settings().await.is_ok_and(|settings| settings.is_pending(&storage_path));
        let dry_run = self.query_backups(BackupRequest::Create(order.clone())).await;
        // A VM that is not found has just been removed or migrated.
        let is_unavailable =
            dry_run.is_err_and(|error| matches!(error.code, ErrorCode::Busy | ErrorCode::NotFound));
        if obstacle.is_none() && (is_mounting || is_unavailable) {
            return AttemptEnd::Postponed;
        }

        let requester = Requester::Job { requested_ms, obstacle };
        // The task writes its result to the VM's record, where the next poll reads it.
        let _ = self.start_backup_for(order, &vm_name, requester).wait().await;
        AttemptEnd::Tried
    }
}

impl Scheduler<'_> {
    /// Polls after each change, until the node leaves the cluster or the agent stops.
    async fn run(mut self) {
        let guests = &self.vms.0.guests;
        tokio::join!(sleep(CATCH_UP_DELAY), guests.wait_for_inventory());

        let mut commits = self.membership.replica.progress();
        let mut listings = guests.changes();
        loop {
            commits.mark_unchanged();
            match self.poll().await {
                Ok(()) => {}
                Err(WriteFailure::Stopping) => return,
                // A read fails if it saw a write whose commit then failed, such as on a full disk.
                // The replica reloads itself, so a later read can succeed.
                Err(error) => {
                    warn!(%error, "the backup jobs cannot be read, and will be read again");
                    sleep(INTERVAL_MAX).await;
                    continue;
                }
            }
            sleep(INTERVAL_MIN).await;

            let is_watching = !(self.baselines.is_empty() && self.affected.is_empty());
            tokio::select! {
                biased;
                Some(Ok((key, end))) = self.running.join_next() => self.schedule_retry(&key, end),
                changed = commits.changed() => if changed.is_err() { return },
                changed = listings.changed() => if changed.is_err() { return },
                () = sleep(INTERVAL_MAX), if is_watching => {}
            }
        }
    }

    /// Sets the time of the next attempt, which is made only if the run is still due by then.
    fn schedule_retry(&mut self, key: &RunKey, end: AttemptEnd) {
        let Some(attempts) = self.attempts.get_mut(key) else { return };
        match end {
            AttemptEnd::Tried => {
                attempts.next = Instant::now() + RETRY.wait(attempts.count);
                attempts.count += 1;
            }
            AttemptEnd::Postponed => attempts.next = Instant::now() + BUSY_DELAY,
        }
    }

    /// Finds the runs that are due, starts the next one, and updates the health warning.
    async fn poll(&mut self) -> Result<(), WriteFailure> {
        let inventory = self.vms.0.guests.inventory();
        let roster = self.membership.roster();
        let now_ms = self.vms.0.node.now().wall_ms;

        let mut local_vms = Vec::new();
        for guest in &inventory.guests {
            if let Some(vm) = vm_id(guest) {
                local_vms.push((guest, vm));
            }
        }
        let ids: Vec<VmId> = local_vms.iter().map(|(_, vm)| vm.clone()).collect();
        let read = self.membership.replica.read(move |replica: &Replica| {
            let jobs = read_jobs(replica, &roster);
            let records: Vec<_> =
                ids.iter().map(|id| BackupRecord::of(replica, id.as_str())).collect();
            (jobs, records)
        });
        let (jobs, records) = read.await?;

        let mut due = Vec::new();
        let mut affected = BTreeSet::new();
        for ((guest, vm), mut record) in local_vms.into_iter().zip(records) {
            let subject = LocalVm { guest, membership: self.membership };
            let vm_jobs: Vec<&JobEntry> =
                jobs.iter().filter(|entry| entry.filter.matches(&subject)).collect();
            let job_ids = vm_jobs.iter().map(|entry| entry.id.clone()).collect();
            self.enroll(&vm, &mut record, job_ids).await;

            let (state, _) =
                assess(vm_jobs.iter().map(|entry| (&entry.id, &entry.job)), &record, now_ms);
            if state.is_warning() {
                affected.insert(vm.clone());
            }
            if self.must_wait(guest) {
                continue;
            }
            for entry in vm_jobs {
                if let Some(run) = entry.due_run(&vm, &guest.name, &record, now_ms) {
                    due.push(run);
                }
            }
        }

        self.baselines.clear();
        for JobEntry { id, job, .. } in jobs {
            let baseline =
                JobRun { done_ms: now_ms, requested_ms: job.requested_ms, problem: None };
            self.baselines.insert(id, baseline);
        }
        self.update_notice(affected);
        self.start_next(due);
        Ok(())
    }

    /// Returns whether a backup could keep a drain, a resume or the boot from moving or starting a
    /// VM.
    fn must_wait(&self, guest: &Guest) -> bool {
        let views = self.membership.replica.views().borrow().clone();
        let is_booting =
            guest.manager.is_some() && guest.state.is_off() && self.started.elapsed() < BOOT_DELAY;
        is_booting || views.marks.maintenance(&self.membership.me).is_some()
    }

    /// Gives a VM's record a run for exactly these jobs, both in `record` and in the replica.
    /// A job that is new for the VM begins at its baseline.
    async fn enroll(&self, vm: &VmId, record: &mut BackupRecord, job_ids: Vec<String>) {
        if record.runs.keys().eq(&job_ids) {
            return;
        }
        let baselines = self.baselines.clone();
        let change = move |record: &mut BackupRecord| {
            let mut runs = BTreeMap::new();
            for id in &job_ids {
                let run = record.runs.get(id).or(baselines.get(id));
                runs.insert(id.clone(), run.cloned().unwrap_or_default());
            }
            record.runs = runs;
        };
        change(record);
        self.vms.update_backup_record(vm, change).await;
    }

    /// Starts the due run that has waited longest, unless an attempt is in progress.
    fn start_next(&mut self, mut due: Vec<DueRun>) {
        // Forget the attempts at runs that have changed or are no longer due.
        self.attempts.retain(|key, attempts| {
            due.iter().any(|run| {
                run.key == *key && run.job == attempts.job && run.done_ms == attempts.done_ms
            })
        });
        if !self.running.is_empty() {
            return;
        }

        let retry_time = |run: &DueRun| self.attempts.get(&run.key).map(|attempts| attempts.next);
        due.retain(|run| retry_time(run).is_none_or(|time| time <= Instant::now()));
        // Runs that keep failing must not starve the others, so runs without an attempt sort first.
        let next_run = due.into_iter().min_by_key(|run| (retry_time(run), run.run_ms));
        let Some(run) = next_run else { return };

        let vms = self.vms.clone();
        let key = run.key.clone();
        self.attempts.entry(key.clone()).or_insert_with(|| Attempts {
            job: run.job.clone(),
            done_ms: run.done_ms,
            count: 0,
            next: Instant::now(),
        });
        self.running.spawn(async move { (key, vms.attempt_run(run).await) });
    }

    /// Raises or clears the health warning, and reports it again if it affects further VMs.
    fn update_notice(&mut self, affected: BTreeSet<VmId>) {
        const HINT: &str = "`peerage guest backup status` shows which VM, and why";
        let notices = self.vms.0.node.notices();
        if !self.affected.is_empty() && !affected.is_subset(&self.affected) {
            notices
                .report_newly_affected(NoticeTopic::VmBackups, format!("{BACKUP_NOTICE}; {HINT}"));
        }
        let warning =
            if affected.is_empty() { None } else { Some(NoticeText::new(BACKUP_NOTICE, HINT)) };
        notices.set(NoticeTopic::VmBackups, warning);
        self.affected = affected;
    }
}
