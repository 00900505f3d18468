//! The checks of `peerage doctor` for the backup jobs of VMs. Unlike the nodes' notices, they name the
//! job or the VM, and cover the VMs of nodes that are down.

use peerage_api::ApiError;
use peerage_api::guests::backups::{BackupState, GetBackupCoverage, ListBackupJobs, VmCoverage};
use peerage_api::monitor::doctor::Finding;

use crate::Client;

const CHECK: &str = "backups";

/// Maximum number of VMs that get a finding.
const VMS_LISTED_MAX: usize = 20;

pub(super) async fn check_backup_jobs(client: &Client) -> Result<Vec<Finding>, ApiError> {
    let mut jobs = client.call(&ListBackupJobs {}).await?;
    jobs.retain(|job| job.enabled);
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    let coverage = client.call(&GetBackupCoverage::default()).await?;

    let mut findings = Vec::new();
    for job in &jobs {
        let id = &job.job;
        let selects_any = coverage.vms.iter().any(|vm| vm.jobs.contains(id));
        let remedy = format!("correct or disable it with `peerage guest backup-job set {id}`");
        if let Some(why) = &job.problem {
            let message = format!("the backup job {id} cannot run: {why}");
            findings.push(Finding::failed(CHECK, message, remedy));
        } else if !selects_any && coverage.missing.is_empty() {
            let message = format!("the backup job {id} selects no VM");
            findings.push(Finding::warning(CHECK, message, remedy));
        }
    }
    findings.extend(coverage.vms.iter().filter_map(check_vm).take(VMS_LISTED_MAX));
    Ok(findings)
}

fn check_vm(vm: &VmCoverage) -> Option<Finding> {
    let why = match &vm.problem {
        Some(why) => why.as_str(),
        None if vm.state == BackupState::Overdue => "its backup is overdue",
        None => return None,
    };
    let remedy = "`peerage guest backup status` shows all VMs, with their last good backups";
    Some(Finding::warning(CHECK, format!("{}/{}: {why}", vm.node, vm.name), remedy))
}
