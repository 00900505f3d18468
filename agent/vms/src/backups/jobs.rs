//! The backup jobs as the scheduler sees them: which VMs a job selects, and when a run is due.
//!
//! A *run* is one scheduled or requested backup of one VM by one job.

use peerage_api::access::pools::pool_labels;
use peerage_api::guests::backups::JobFilter;
use peerage_api::target::{Key, PoolReading, Subject};
use peerage_backups::jobs::{BackupJob, BackupRecord, guest_rename_edits};
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::VmId;
use peerage_inventory::Guest;
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tracing::warn;

use crate::Vms;
use crate::identity::commit_edits;

/// Identifies the runs of one job for one VM.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunKey {
    pub(super) job_id: String,
    pub(super) vm: VmId,
}

/// A backup job as a poll has read it from the replica.
pub(super) struct JobEntry {
    pub(super) id: String,
    pub(super) job: BackupJob,
    pub(super) filter: JobFilter,
    /// Why the job cannot use its storage.
    pub(super) obstacle: Option<String>,
}

/// A run that is due.
pub(super) struct DueRun {
    pub(super) key: RunKey,
    pub(super) vm_name: String,
    pub(super) job: BackupJob,
    /// When the run became due.
    pub(super) run_ms: u64,
    /// The time up to which the job's runs for this VM are done.
    pub(super) done_ms: u64,
    /// Why the job cannot use its storage.
    pub(super) obstacle: Option<String>,
}

impl JobEntry {
    /// Returns this job's run for a VM, if one is due. The VM's `record` must already have an entry
    /// for this job in `runs`.
    pub(super) fn due_run(
        &self,
        vm: &VmId,
        vm_name: &str,
        record: &BackupRecord,
        now_ms: u64,
    ) -> Option<DueRun> {
        let last_run = &record.runs[&self.id];
        let run_ms = self.job.next_run_ms(last_run, now_ms)?;
        if run_ms > now_ms {
            return None;
        }
        Some(DueRun {
            key: RunKey { job_id: self.id.clone(), vm: vm.clone() },
            vm_name: vm_name.to_owned(),
            job: self.job.clone(),
            run_ms,
            done_ms: last_run.done_ms,
            obstacle: self.obstacle.clone(),
        })
    }
}

/// Reads the jobs, in the order of their IDs. Skips a job whose filter is invalid.
pub(super) fn read_jobs(replica: &Replica, roster: &Roster) -> Vec<JobEntry> {
    let mut entries = Vec::new();
    for (id, job) in BackupJob::all(replica) {
        let Ok(filter) = JobFilter::of(&job) else { continue };
        let obstacle = job.storage_problem(&id, replica, roster);
        entries.push(JobEntry { id, job, filter, obstacle });
    }
    entries
}

/// A VM of this node, in the form that a [`JobFilter`] can be matched against.
pub(crate) struct LocalVm<'a> {
    pub(crate) guest: &'a Guest,
    pub(crate) membership: &'a Membership,
    /// The node that the terms `node` and `node-tag` see.
    pub(crate) node: NodeId,
}

impl LocalVm<'_> {
    /// Returns the IDs of the jobs that the VM has dropped out of. A VM that another job newly selects
    /// has moved to that job, and has lost none.
    pub(super) fn lost_jobs(&self, jobs: &[JobEntry], record: &BackupRecord) -> Vec<String> {
        let mut lost = Vec::new();
        for JobEntry { id, job, filter, .. } in jobs {
            match record.runs.get(id) {
                Some(run) if filter.has_dropped(job, self, run) => lost.push(id.clone()),
                None if job.enabled && filter.matches(self) => return Vec::new(),
                _ => {}
            }
        }
        lost
    }
}

impl Subject for LocalVm<'_> {
    /// Returns whether one of the VM's values for `key`, such as one of its tags, fits `predicate`.
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        let Guest { engine, id, name, tags, .. } = self.guest;
        let me = &self.membership.me;
        let views = self.membership.replica.views().borrow().clone();
        match key {
            Some(Key::Id) => predicate(id),
            Some(Key::Name) => predicate(name),
            Some(Key::Node) => {
                predicate(&views.roster.name_of(&self.node)) || predicate(&self.node.to_string())
            }
            Some(Key::NodeTag) => {
                views.labels.tags_of_node(&self.node).iter().any(|tag| predicate(tag))
            }
            Some(Key::Tag) => {
                if tags.iter().any(|tag| predicate(tag)) {
                    return true;
                }
                // The cluster also stores tags for the VM, under each node that has hosted it.
                // Despite its name, `pve_hosts` knows those nodes for libvirt VMs too.
                let hosts = views.access.pve_hosts().hosts_of(me, *engine, id);
                views.labels.tags_across(&hosts, *engine, id).iter().any(|tag| predicate(tag))
            }
            _ => false,
        }
    }

    fn pool_labels(&self, reading: PoolReading) -> Vec<String> {
        let access = self.membership.replica.views().borrow().access.clone();
        let pools = access.pools_of(self.membership.me, self.guest.engine, &self.guest.id);
        pool_labels(&access, &pools, reading)
    }
}

impl Vms {
    /// Keeps a renamed guest in the jobs that select it by name.
    pub(crate) async fn follow_rename(&self, old: String, new: String) {
        let Some(membership) = self.0.node.membership() else { return };
        let written =
            commit_edits(&membership, move |replica, _| guest_rename_edits(replica, &old, &new));
        // The scheduler then warns that the guest has dropped out.
        if let Err(error) = written.await {
            warn!(%error, "cannot keep a renamed guest in its backup jobs");
        }
    }
}
