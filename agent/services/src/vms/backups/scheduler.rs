//! Runs the backup jobs for this node's VMs, one backup at a time, and raises their health warning.
//!
//! What is due follows from the replicated record of each VM, and not from a timer. So there is no
//! leader, a missed run is made up, and a VM that has migrated is not backed up again.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_api::target::{Key, Subject};
use peerage_api::vm_backups::{BACKUP_NOTICE, JobFilter, assess};
use peerage_crdt::Replica;
use peerage_guest::vm::{BackupOrder, BackupRequest, JobOrder, VmId};
use peerage_model::guests::Guest;
use peerage_model::vm_backups::{BackupJob, BackupRecord, JobRun};
use peerage_node::membership::Membership;
use peerage_types::backoff::Backoff;
use peerage_types::notice::NoticeKind;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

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

/// A job's ID, and a VM.
type RunKey = (String, VmId);

/// A run that is due.
struct DueRun {
    key: RunKey,
    name: String,
    job: BackupJob,
    run_ms: u64,
    obstacle: Option<String>,
}

/// The attempts at a run. They count for as long as the job and the run's record stay the same.
struct Attempts {
    of: (BackupJob, u64),
    count: u32,
    next: Instant,
}

struct Scheduler<'a> {
    vms: &'a Vms,
    membership: &'a Membership,
    started: Instant,
    /// Where each job stood at the last poll. A VM that it selects only now begins there, since an
    /// immediate backup would keep a new VM from starting.
    baselines: BTreeMap<String, JobRun>,
    attempts: BTreeMap<RunKey, Attempts>,
    /// The current attempt, which returns whether a task was started.
    running: JoinSet<(RunKey, bool)>,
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
                    let (baselines, attempts, running, affected) = Default::default();
                    Scheduler {
                        vms: &self,
                        membership,
                        started,
                        baselines,
                        attempts,
                        running,
                        affected,
                    }
                    .run()
                    .await;
                }
                pending().await
            };
            tokio::select! {
                never = work => never,
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Makes the backup of a run, unless the VM or the storage is busy. Returns whether it has tried.
    async fn attempt_run(
        &self,
        DueRun { key: (id, vm), name, job, run_ms, obstacle }: DueRun,
    ) -> bool {
        let BackupJob { retention, verify_days, requested_ms, .. } = job;
        let of_job = JobOrder {
            id,
            run_ms,
            retention,
            zone: job.schedule.zone().name().to_owned(),
            verify_days,
        };
        let order = BackupOrder {
            vm,
            storage: job.storage,
            is_full: false,
            freezes: job.freeze,
            job: Some(of_job),
        };
        let is_mounting = self
            .settings()
            .await
            .is_ok_and(|it| it.is_pending(&format!("storage/{}", order.storage)));
        // A VM that is not found has just been removed or migrated.
        let checked = self.query_backups(BackupRequest::Create(order.clone())).await;
        if obstacle.is_none()
            && (is_mounting
                || checked
                    .is_err_and(|it| matches!(it.code, ErrorCode::Busy | ErrorCode::NotFound)))
        {
            return false;
        }
        let _ = self
            .start_backup_for(order, &name, Requester::Job { requested_ms, obstacle })
            .wait()
            .await;
        true
    }
}

impl Scheduler<'_> {
    async fn run(mut self) -> Option<()> {
        let guests = &self.vms.0.guests;
        tokio::join!(sleep(CATCH_UP_DELAY), guests.wait_for_inventory());
        let mut commits = self.membership.replica.progress();
        let mut listings = guests.changes();
        loop {
            commits.mark_unchanged();
            self.poll().await?;
            sleep(INTERVAL_MIN).await;
            let is_watching = !(self.baselines.is_empty() && self.affected.is_empty());
            tokio::select! {
                biased;
                Some(Ok((key, has_tried))) = self.running.join_next() => {
                    if let Some(attempts) = self.attempts.get_mut(&key) {
                        attempts.next = Instant::now() + if has_tried { RETRY.wait(attempts.count) } else { BUSY_DELAY };
                        attempts.count += u32::from(has_tried);
                    }
                }
                changed = commits.changed() => changed.ok()?,
                changed = listings.changed() => changed.ok()?,
                () = sleep(INTERVAL_MAX), if is_watching => {}
            }
        }
    }

    async fn poll(&mut self) -> Option<()> {
        let inventory = self.vms.0.guests.inventory();
        let roster = self.membership.roster();
        let now_ms = self.vms.0.node.now().wall_ms;
        let (guests, ids): (Vec<_>, Vec<_>) =
            inventory.guests.iter().filter_map(|it| Some((it, vm_id(it)?))).unzip();
        let read = self.membership.replica.read(move |replica: &Replica| {
            let jobs = BackupJob::all(replica).into_iter().filter_map(|(id, job)| {
                Some((
                    JobFilter::of(&job).ok()?,
                    job.storage_problem(&id, replica, &roster),
                    id,
                    job,
                ))
            });
            (
                Vec::from_iter(jobs),
                Vec::from_iter(
                    ids.into_iter().map(|id| (BackupRecord::of(replica, id.as_str()), id)),
                ),
            )
        });
        let (jobs, records) = read.await.ok()?;
        let mut due = Vec::new();
        let mut affected = BTreeSet::new();
        for (guest, (mut record, vm)) in guests.into_iter().zip(records) {
            let subject = LocalVm { guest, membership: self.membership };
            let own = Vec::from_iter(jobs.iter().filter(|it| it.0.matches(&subject)));
            self.enroll(&vm, &mut record, own.iter().map(|it| it.2.clone()).collect()).await;
            if assess(own.iter().map(|it| (&it.2, &it.3)), &record, now_ms).0.is_warning() {
                affected.insert(vm.clone());
            }
            if self.must_wait(guest) {
                continue;
            }
            for (_, obstacle, id, job) in own {
                let run = &record.runs[id];
                if let Some(run_ms) = job.next_run_ms(run, now_ms).filter(|it| *it <= now_ms) {
                    let key = (id.clone(), vm.clone());
                    let name = guest.name.clone();
                    due.push((
                        run.done_ms,
                        DueRun { key, name, job: job.clone(), run_ms, obstacle: obstacle.clone() },
                    ));
                }
            }
        }
        let baseline = |job: BackupJob| JobRun {
            done_ms: now_ms,
            requested_ms: job.requested_ms,
            problem: None,
        };
        self.baselines = jobs.into_iter().map(|(.., id, job)| (id, baseline(job))).collect();
        self.update_notice(affected);
        self.start_next(due);
        Some(())
    }

    /// Returns whether a backup could keep a drain, a resume or the boot from moving or starting a VM.
    fn must_wait(&self, guest: &Guest) -> bool {
        let views = self.membership.replica.views().borrow().clone();
        let is_booting =
            guest.manager.is_some() && guest.state.is_off() && self.started.elapsed() < BOOT_DELAY;
        is_booting || views.marks.maintenance(&self.membership.me).is_some()
    }

    /// Gives a VM's record a run for exactly these jobs.
    async fn enroll(&self, vm: &VmId, record: &mut BackupRecord, jobs: Vec<String>) {
        if record.runs.keys().eq(&jobs) {
            return;
        }
        let baselines = self.baselines.clone();
        let change = move |record: &mut BackupRecord| {
            let run = |id: &String| {
                record.runs.get(id).or(baselines.get(id)).cloned().unwrap_or_default()
            };
            record.runs = jobs.iter().map(|id| (id.clone(), run(id))).collect();
        };
        change(record);
        self.vms.update_backup_record(vm, change).await;
    }

    /// Starts the run that has waited longest, given each with the time up to which it is done.
    fn start_next(&mut self, mut due: Vec<(u64, DueRun)>) {
        self.attempts.retain(|key, it| {
            due.iter().any(|(done_ms, run)| {
                run.key == *key && (&run.job, *done_ms) == (&it.of.0, it.of.1)
            })
        });
        due.retain(|(_, run)| {
            self.running.is_empty()
                && self.attempts.get(&run.key).is_none_or(|it| it.next <= Instant::now())
        });
        // Runs that keep failing must not starve the others.
        let rank = |run: &DueRun| (self.attempts.get(&run.key).map(|it| it.next), run.run_ms);
        let Some((done_ms, run)) = due.into_iter().min_by_key(|it| rank(&it.1)) else { return };
        let vms = self.vms.clone();
        let key = run.key.clone();
        self.attempts.entry(key.clone()).or_insert_with(|| Attempts {
            of: (run.job.clone(), done_ms),
            count: 0,
            next: Instant::now(),
        });
        self.running.spawn(async move { (key, vms.attempt_run(run).await) });
    }

    fn update_notice(&mut self, affected: BTreeSet<VmId>) {
        const HINT: &str = "`peerage guest backup status` shows which VM, and why";
        let notices = self.vms.0.node.notices();
        if !self.affected.is_empty() && !affected.is_subset(&self.affected) {
            notices.report_newly_affected(NoticeKind::Backups, format!("{BACKUP_NOTICE}; {HINT}"));
        }
        notices.set_part(
            NoticeKind::Backups,
            "vms",
            (!affected.is_empty()).then_some((BACKUP_NOTICE, HINT)),
        );
        self.affected = affected;
    }
}

/// A VM of this node, with the keys of a [`JobFilter`].
struct LocalVm<'a> {
    guest: &'a Guest,
    membership: &'a Membership,
}

impl Subject for LocalVm<'_> {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        let Guest { engine, id, name, tags, .. } = self.guest;
        let me = &self.membership.me;
        let views = self.membership.replica.views().borrow().clone();
        let any = |texts: &[String]| texts.iter().any(|it| predicate(it));
        match key {
            Some(Key::Id) => predicate(id),
            Some(Key::Name) => predicate(name),
            Some(Key::Node) => any(&[views.roster.name_of(me), me.to_string()]),
            Some(Key::NodeTag) => any(views.marks.tags_of_node(me)),
            Some(Key::Tag) => {
                any(tags)
                    || any(&views.marks.tags_across(
                        &views.access.pve_hosts().hosts_of(me, *engine, id),
                        *engine,
                        id,
                    ))
            }
            _ => false,
        }
    }
}
