//! The handler for backup coverage: which jobs select each VM, and whether its backups are current.
//!
//! Any node can answer, because the jobs and each VM's latest results (its `BackupRecord`) are
//! replicated. No storage is read.

use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::access::pools::PooledGuest;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{
    BackupCoverage, GetBackupCoverage, JobFilter, LastVmBackup, VmCoverage, assess,
};
use peerage_api::target::Target;
use peerage_backups::jobs::{BackupJob, BackupRecord};
use peerage_host::clock::rfc3339;
use peerage_types::time::is_in_future;

use crate::api::failure::{read_replica, require_membership};
use crate::api::{Agent, Serve, VisibilityFilter};

/// A backup job with its parsed filter, so that the filter is parsed once for all VMs.
struct ParsedJob<'a> {
    id: &'a String,
    job: &'a BackupJob,
    filter: JobFilter,
}

impl Serve<GetBackupCoverage> for Agent {
    async fn serve(&self, caller: &Caller, _: GetBackupCoverage) -> ApiResult<BackupCoverage> {
        let membership = require_membership(&self.node)?;
        let visibility = self.visibility_filter(caller);
        let now_ms = self.now_ms();
        let hosts = self.fetch_guest_tree(caller, &Target::default()).await;
        let unknown_nodes =
            hosts.iter().filter(|host| !host.known).map(|host| host.name.clone()).collect();
        let guests: Vec<Guest> =
            hosts.into_iter().flat_map(|host| host.guests).filter(Guest::is_manageable).collect();

        let (jobs, records) = read_replica(&membership, move |replica| {
            let jobs = BackupJob::all(replica);
            let records: Vec<(BackupRecord, Guest)> = guests
                .into_iter()
                .map(|guest| (BackupRecord::of(replica, &guest.key), guest))
                .collect();
            (jobs, records)
        })
        .await?;

        let parsed_jobs = parse_filters(&jobs);
        let mut vms = Vec::new();
        for (record, guest) in records {
            vms.extend(visibility.vm_coverage(guest, record, &parsed_jobs, now_ms));
        }
        // The VMs that need attention come first.
        vms.sort_by_key(|vm| {
            let is_fine = !vm.state.is_warning() && vm.problem.is_none();
            (is_fine, vm.state)
        });
        Ok(BackupCoverage { vms, missing: unknown_nodes })
    }
}

/// Leaves out a job whose filter is invalid, because such a job covers no VM.
fn parse_filters(jobs: &BTreeMap<String, BackupJob>) -> Vec<ParsedJob<'_>> {
    let mut parsed_jobs = Vec::new();
    for (id, job) in jobs {
        if let Ok(filter) = JobFilter::of(job) {
            parsed_jobs.push(ParsedJob { id, job, filter });
        }
    }
    parsed_jobs
}

/// Returns why a job will not back a VM up, although no run has failed yet.
fn describe_gap(
    guest: &PooledGuest<'_>,
    record: &BackupRecord,
    jobs: &[ParsedJob<'_>],
) -> Option<String> {
    for ParsedJob { id, job, filter } in jobs {
        let Some(run) = record.runs.get(*id) else { continue };
        if filter.has_dropped(job, guest, run) {
            return Some(format!(
                "the backup job {id} no longer selects this VM: check the VM's pool, tags, name \
                 and node, or accept this with `peerage guest backup-job set {id}`"
            ));
        }
        if let Some(why) = &run.obstacle
            && job.enabled
            && filter.matches(guest)
        {
            return Some(format!("the backup job {id} cannot run: {why}"));
        }
    }
    None
}

impl VisibilityFilter {
    /// Returns the state of a VM's backups, or `None` if the guest's key is not a UUID.
    fn vm_coverage(
        &self,
        guest: Guest,
        record: BackupRecord,
        jobs: &[ParsedJob<'_>],
        now_ms: u64,
    ) -> Option<VmCoverage> {
        let pooled = PooledGuest::new(&guest, &self.policy.access);
        let matching_jobs: Vec<(&String, &BackupJob)> = jobs
            .iter()
            .filter(|parsed| parsed.filter.matches(&pooled))
            .map(|parsed| (parsed.id, parsed.job))
            .collect();
        let (state, problem) = assess(matching_jobs.iter().copied(), &record, now_ms);
        let problem = problem.or_else(|| describe_gap(&pooled, &record, jobs));
        let last_good_by_storage = record.last;
        // A time in the future comes from a wrong clock, so any other backup is preferred.
        let newest = last_good_by_storage
            .into_iter()
            .max_by_key(|(_, backup)| (!is_in_future(backup.time_ms, now_ms), backup.time_ms));
        Some(VmCoverage {
            uuid: guest.key.parse().ok()?,
            node: guest.node,
            node_id: guest.node_id,
            name: guest.name,
            jobs: matching_jobs.into_iter().map(|(id, _)| id.clone()).collect(),
            state,
            problem,
            last: newest.map(|(storage, backup)| LastVmBackup {
                time: rfc3339(backup.time_ms),
                storage: self.redact_storage_id(storage),
            }),
        })
    }
}
