//! The handler for backup coverage: which jobs select each VM, and whether its backups are current.
//!
//! Any node can answer, because the jobs and each VM's latest results (its `BackupRecord`) are
//! replicated. A storage is read only on request, by [`recheck`](super::recheck).

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::access::pools::PooledGuest;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{
    BackupCoverage, BackupState, CheckedBackup, CopyPlace, GetBackupCoverage, JobFilter,
    LastVmBackup, Protection, VmCoverage, assess,
};
use peerage_api::target::Target;
use peerage_backups::jobs::{BackupJob, BackupRecord, GoodBackup};
use peerage_backups::kit::SavedKit;
use peerage_guest::vm::VmStorage;
use peerage_host::clock::rfc3339;
use peerage_types::time::is_in_future;
use peerage_vms::VmSettings;

use crate::api::failure::{read_replica, require_membership};
use crate::api::{Agent, Serve, VisibilityFilter};

/// A backup job with its parsed filter, so that the filter is parsed once for all VMs.
struct ParsedJob<'a> {
    id: &'a String,
    job: &'a BackupJob,
    filter: JobFilter,
}

/// What the state of any VM's backups depends on, besides its record.
struct CoverageContext<'a> {
    visibility: VisibilityFilter,
    jobs: Vec<ParsedJob<'a>>,
    settings: VmSettings,
    /// The IDs of the storages that a saved recovery kit opens.
    kit_storages: BTreeSet<String>,
    now_ms: u64,
}

impl Serve<GetBackupCoverage> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: GetBackupCoverage,
    ) -> ApiResult<BackupCoverage> {
        require_membership(&self.node)?;
        let hosts = self.fetch_guest_tree(caller, &Target::default()).await;
        let unknown_nodes =
            hosts.iter().filter(|host| !host.known).map(|host| host.name.clone()).collect();
        let guests: Vec<Guest> =
            hosts.into_iter().flat_map(|host| host.guests).filter(Guest::is_manageable).collect();

        let mut findings = Vec::new();
        if request.recheck {
            findings = self.recheck_backups(caller, &guests, request.brief).await?;
        }
        let mut vms = self.assess_backups(caller, guests, findings).await?;
        // The VMs that need attention come first.
        vms.sort_by_key(|vm| {
            let is_fine = !vm.state.is_warning() && vm.problem.is_none();
            (is_fine, vm.state)
        });
        Ok(BackupCoverage { vms, missing: unknown_nodes })
    }
}

impl Agent {
    /// Returns the state of the backups of `guests`. The `findings` of other nodes are applied to
    /// the records, which may not have replicated yet.
    pub(in crate::api) async fn assess_backups(
        &self,
        caller: &Caller,
        guests: Vec<Guest>,
        findings: Vec<CheckedBackup>,
    ) -> ApiResult<Vec<VmCoverage>> {
        let membership = require_membership(&self.node)?;
        let settings = self.vms.settings().await?;
        let mut kit_storages: BTreeSet<String> =
            settings.defined_storages().map(|storage| storage.id.clone()).collect();
        let (jobs, kit_storages, records) = read_replica(&membership, move |replica| {
            kit_storages.retain(|id| SavedKit::opens(replica, id));
            let records: Vec<(BackupRecord, Guest)> = guests
                .into_iter()
                .map(|guest| (BackupRecord::of(replica, &guest.key), guest))
                .collect();
            (BackupJob::all(replica), kit_storages, records)
        })
        .await?;

        let mut findings_by_vm = BTreeMap::<&str, Vec<&CheckedBackup>>::new();
        for checked in &findings {
            findings_by_vm.entry(checked.id.uuid.as_str()).or_default().push(checked);
        }
        let context = CoverageContext {
            visibility: self.visibility_filter(caller),
            jobs: parse_filters(&jobs),
            settings,
            kit_storages,
            now_ms: self.now_ms(),
        };
        let mut vms = Vec::new();
        for (mut record, guest) in records {
            for checked in findings_by_vm.get(guest.key.as_str()).into_iter().flatten() {
                checked.apply_to(&mut record);
            }
            vms.extend(context.vm_coverage(guest, &record));
        }
        Ok(vms)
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

impl CoverageContext<'_> {
    /// Returns the state of a VM's backups, or `None` if the guest's key is not a UUID.
    fn vm_coverage(&self, guest: Guest, record: &BackupRecord) -> Option<VmCoverage> {
        let pooled = PooledGuest::new(&guest, &self.visibility.policy.access);
        let matching_jobs: Vec<(&String, &BackupJob)> = self
            .jobs
            .iter()
            .filter(|parsed| parsed.filter.matches(&pooled))
            .map(|parsed| (parsed.id, parsed.job))
            .collect();
        let (mut state, problem) = assess(matching_jobs.iter().copied(), record, self.now_ms);
        let problem = problem.or_else(|| describe_gap(&pooled, record, &self.jobs));

        let mut copies = Vec::new();
        for (storage, copy) in &record.last {
            copies.push((storage.as_str(), copy, self.protection(storage, copy, record, &guest)));
        }
        if state == BackupState::Ok {
            // A copy that no job renews must not make the jobs look sufficient.
            let enabled_jobs = matching_jobs.iter().filter(|(_, job)| job.enabled);
            let job_storages: Vec<&str> =
                enabled_jobs.flat_map(|(_, job)| job.storages()).collect();
            let has_protecting_job = copies.iter().any(|(storage, _, protection)| {
                *protection == Protection::Protected && job_storages.contains(storage)
            });
            if !has_protecting_job {
                state = BackupState::Unprotected;
            }
        }

        // A time in the future comes from a wrong clock, so any other backup is preferred.
        let best = copies.into_iter().max_by_key(|(_, copy, protection)| {
            let is_plausible = !is_in_future(copy.time_ms, self.now_ms);
            (*protection == Protection::Protected, is_plausible, copy.time_ms)
        });
        Some(VmCoverage {
            uuid: guest.key.parse().ok()?,
            node: guest.node,
            node_id: guest.node_id,
            name: guest.name,
            jobs: matching_jobs.into_iter().map(|(id, _)| id.clone()).collect(),
            state,
            problem,
            last: best.map(|(storage, copy, protection)| self.describe(storage, copy, protection)),
            booted_ms: record.booted_ms,
        })
    }

    fn protection(
        &self,
        storage_id: &str,
        copy: &GoodBackup,
        record: &BackupRecord,
        guest: &Guest,
    ) -> Protection {
        let Ok(storage) = self.settings.defined_storage(storage_id) else {
            return Protection::Unreachable;
        };
        let disk_storages = record.disk_storages.iter().flatten();
        let disk_storages: Vec<&VmStorage> =
            disk_storages.filter_map(|id| self.settings.defined_storage(id).ok()).collect();
        let place = CopyPlace {
            disk_storages: &disk_storages,
            storage,
            is_on_member: self.visibility.policy.roster.is_current(&copy.node),
            is_in_kit: self.kit_storages.contains(storage_id),
        };
        Protection::of(copy, place, record, &guest.node_id, self.now_ms)
    }

    /// Converts a copy for the API. A hidden storage also hides its node.
    fn describe(&self, storage: &str, copy: &GoodBackup, protection: Protection) -> LastVmBackup {
        let shown_storage = self.visibility.redact_storage_id(storage.to_owned());
        let is_local = self.settings.defined_storage(storage).is_ok_and(|found| !found.is_shared);
        let shows_node = is_local && shown_storage == storage;
        LastVmBackup {
            time: rfc3339(copy.time_ms),
            time_ms: Some(copy.time_ms),
            storage: shown_storage,
            node: shows_node.then(|| self.visibility.policy.roster.name_of(&copy.node)),
            seen_ms: copy.seen_ms,
            verified_ms: copy.verified_ms,
            protection,
        }
    }
}
