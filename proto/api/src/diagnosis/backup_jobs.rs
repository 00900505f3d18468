//! The checks of `peerage doctor` for the backup jobs of VMs. Unlike the nodes' notices, they name the
//! job or the VM, and cover the VMs of nodes that are down.

use crate::guests::backups::{BackupCoverage, BackupJobDetails, BackupState, VmCoverage};
use crate::monitor::doctor::Finding;

const CHECK: &str = "backups";

/// Maximum number of VMs that get a finding.
const VMS_LISTED_MAX: usize = 20;

pub(super) fn check_backup_jobs(
    answers: Option<(Vec<BackupJobDetails>, BackupCoverage)>,
) -> Vec<Finding> {
    let Some((jobs, coverage)) = answers else { return Vec::new() };
    let mut findings = Vec::new();
    for job in jobs.iter().filter(|job| job.enabled) {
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
    findings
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
