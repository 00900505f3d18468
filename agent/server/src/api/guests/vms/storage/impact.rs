//! Handler that names the VMs and backup jobs that a change of storages and networks affects.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::vms::vm_resource;
use peerage_api::settings::impact::{
    Analysis, DocumentStates, Impact, ListImpact, PinState, SECTIONS, concerns_vms,
};
use peerage_backups::jobs::BackupJob;
use peerage_backups::pin::PinAuthority as _;
use peerage_backups::schedule::BackupSchedule;
use peerage_crdt::Replica;
use peerage_settings::effective_fields;

use super::usage::{NodeUsage, UNNAMED};
use crate::api::failure::{read_replica, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::storage_path;
use crate::api::{Agent, List, Serve, VisibilityFilter};

impl Serve<ListImpact> for Agent {
    async fn serve(&self, caller: &Caller, request: ListImpact) -> ApiResult<List<Impact>> {
        let visibility = self.visibility_filter(caller);
        let viewer = visibility.clone();
        let membership = require_membership(&self.node)?;
        let mut analysis =
            read_replica(&membership, move |replica| begin_analysis(replica, request, &viewer))
                .await?;

        if analysis.needs_vms() {
            for node in self.cluster_usage(caller).await? {
                match &node.vms {
                    Ok(vms) => analysis.add_vms(&node.host, vms),
                    Err(_) => {
                        analysis.add_unknown_vms(&node.host, &visible_names(&node, &visibility))
                    }
                }
            }
        }
        Ok(List::from_vec(analysis.finish()))
    }
}

/// Begins an analysis with the settings and the backup jobs.
fn begin_analysis(
    replica: &Replica,
    mut request: ListImpact,
    visibility: &VisibilityFilter,
) -> Analysis {
    let roster = &visibility.policy.roster;
    let mut current = DocumentStates::new();
    for section in SECTIONS {
        for (path, document) in replica.documents(section) {
            current.insert(path.to_string(), effective_fields(path, document, roster));
        }
    }
    // A comparison would let the caller guess the fields of a hidden document.
    for state in [&mut request.before, &mut request.after] {
        state.retain(|path, _| concerns_vms(path) && visibility.can_read(path));
    }

    let mut analysis = Analysis::new(&current, request);
    let sees_jobs = visibility.is_allowed(AUDIT.on(Resource::Root));
    for (id, job) in BackupJob::all(replica) {
        let has_problem = job.storage_problem(&id, replica, roster).is_some();
        for storage in job.storages() {
            let pin = pin_state(&current, storage, has_problem, visibility.manages_jobs(storage));
            analysis.add_job(if sees_jobs { &id } else { UNNAMED }, storage, pin);
        }
    }
    if let Some(schedule) = BackupSchedule::of(replica)
        && visibility.is_allowed(Privilege::DataCenterAudit.on(Resource::Root))
    {
        let has_problem = schedule.pinned_storage(replica, roster).is_err();
        let pin =
            pin_state(&current, &schedule.storage, has_problem, visibility.manages_schedule());
        analysis.add_schedule(&schedule.storage, pin);
    }
    analysis
}

fn pin_state(
    current: &DocumentStates,
    storage: &str,
    has_problem: bool,
    may_manage: bool,
) -> PinState {
    let is_new = current.get(&storage_path(storage)).is_none_or(|fields| fields.is_empty());
    if may_manage && (is_new || !has_problem) {
        PinState::Follows
    } else if has_problem {
        PinState::Broken
    } else {
        PinState::Fixed
    }
}

/// Returns the last known names of a node's VMs, as far as the caller may see them.
fn visible_names(node: &NodeUsage, visibility: &VisibilityFilter) -> Vec<String> {
    let mut names = Vec::new();
    for (id, name) in &node.listed {
        if visibility.is_allowed(AUDIT.on(vm_resource(&node.host.id, id))) {
            names.push(name.clone());
        }
    }
    if names.is_empty() || names.len() < node.listed.len() {
        names.push(UNNAMED.to_owned());
    }
    names
}
