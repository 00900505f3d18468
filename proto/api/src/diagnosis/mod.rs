//! The checks of `peerage doctor` that concern the whole cluster. The CLI and the web UI each collect
//! the answers of the same operations, and get the same findings from them.

mod backup_jobs;
mod failover;

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use self::backup_jobs::check_backup_jobs;
use self::failover::check_failover;
use crate::certs::{Cert, CertState};
use crate::cluster::former_nodes::FormerNodes;
use crate::cluster::members::{Member, MemberState, NoticeTopic};
use crate::cluster_backups::schedule::ScheduledBackups;
use crate::guests::backups::{BACKUP_NOTICE, BackupCoverage, BackupJobDetails};
use crate::guests::failover::FailoverStatus;
use crate::guests::health::VM_HEALTH_HINT;
use crate::guests::migration::IN_DOUBT_NOTICE;
use crate::monitor::doctor::{Finding, Level};
use crate::monitor::tasks::{ListTasks, TaskPage, TaskStatus};
use crate::settings::approvals::PendingApproval;
use crate::settings::impact::Impact;
use crate::{ApiError, ApiResult, Since};

const DAY_MS: u64 = 86_400_000;

/// A backup is reported when it is older than this many days.
const BACKUP_DAYS_MAX: u64 = 30;

/// A certificate that ends soon is a failure instead of a warning when it has fewer days left.
const CERT_DAYS_MIN: u64 = 7;

/// The answers from which the findings follow.
pub struct ClusterAnswers {
    /// The number of unresolved conflicts in the settings.
    pub conflicts: u64,
    /// The members.
    pub members: ApiResult<Vec<Member>>,
    /// The certificates.
    pub certs: ApiResult<Vec<Cert>>,
    /// The documents whose secrets wait for an approval.
    pub approvals: ApiResult<Vec<PendingApproval>>,
    /// The answer to [`list_last_backup`].
    pub backups: ApiResult<TaskPage>,
    /// The schedule of the cluster's backups.
    pub schedule: ApiResult<Option<ScheduledBackups>>,
    /// The documents that name former members.
    pub former_nodes: ApiResult<Vec<FormerNodes>>,
    /// The backup jobs and what they cover, or `None` if no job is enabled.
    pub jobs: ApiResult<Option<(Vec<BackupJobDetails>, BackupCoverage)>>,
    /// The state of failover.
    pub failover: ApiResult<FailoverStatus>,
    /// The VMs whose storage or network is gone, or is somewhere else.
    pub impacts: ApiResult<Vec<Impact>>,
}

/// Returns the request for the task of the cluster's last backup.
pub fn list_last_backup(now_ms: u64) -> ListTasks {
    ListTasks {
        action: Some("cluster.backup".to_owned()),
        status: Some(TaskStatus::Ok),
        // A backup from a clock that was ahead would look recent until its date.
        until: Some(Since::At(now_ms + DAY_MS)),
        limit: Some(NonZeroU32::MIN),
        ..ListTasks::default()
    }
}

/// Reports a check that could not run, so that it does not pass silently.
pub fn not_checked(what: &str, error: &ApiError) -> Finding {
    Finding::warning(
        "skipped",
        format!("{what} could not be checked: {}", error.message),
        error.hint.as_deref().unwrap_or("check again as an administrator, when all nodes answer"),
    )
}

/// Returns the findings about the cluster as a whole.
pub fn check_cluster(answers: ClusterAnswers, now_ms: u64) -> Vec<Finding> {
    let ClusterAnswers { members, certs, approvals, backups, schedule, former_nodes, .. } = answers;
    let unapproved = approvals.map(|approvals| {
        approvals.iter().map(|approval| unapproved_finding(&approval.path)).collect()
    });
    let schedule = schedule.map(|schedule| schedule.map(check_schedule).unwrap_or_default());
    let former_nodes =
        former_nodes.map(|documents| documents.iter().map(former_nodes_finding).collect());
    let impacts = answers.impacts.map(|impacts| impacts.into_iter().map(impact_finding).collect());
    let results = [
        ("members", members.map(|members| check_members(&members, now_ms))),
        ("certificates", certs.map(|certs| check_certs(&certs, now_ms))),
        ("secrets", unapproved),
        ("backup", backups.map(|page| vec![check_backup(&page, now_ms)])),
        ("the backup jobs", answers.jobs.map(check_backup_jobs)),
        ("failover", answers.failover.map(check_failover)),
        ("the schedule of backups", schedule),
        ("the nodes of documents", former_nodes),
        ("the storages and networks of VMs", impacts),
    ];
    let mut findings = Vec::new();
    for (what, result) in results {
        findings.extend(result.unwrap_or_else(|error| vec![not_checked(what, &error)]));
    }
    if let conflicts @ 1.. = answers.conflicts {
        findings.push(Finding::warning(
            "conflicts",
            format!("unresolved conflicts in the settings: {conflicts}"),
            "`peerage settings conflicts` lists them",
        ));
    }
    findings
}

fn impact_finding(impact: Impact) -> Finding {
    Finding::warning("vms", impact.message, impact.hint)
}

fn unapproved_finding(path: &str) -> Finding {
    Finding::failed(
        "secrets",
        format!("{path} is not in effect, because the destination of its secrets is not approved"),
        format!("review it with `peerage settings approve {path}`"),
    )
}

fn former_nodes_finding(former: &FormerNodes) -> Finding {
    Finding::warning("settings", former.message(), former.hint())
}

fn check_members(members: &[Member], now_ms: u64) -> Vec<Finding> {
    let current = Vec::from_iter(members.iter().filter(|member| !member.state.is_gone()));
    let mut findings =
        Vec::from_iter(current.iter().filter_map(|member| check_member_state(member, now_ms)));
    if findings.is_empty() {
        findings.push(Finding::ok("members", "all members are online"));
    }
    // This node's own checks report its notices.
    for member in current.iter().filter(|member| !member.is_self) {
        findings.extend(check_member_notices(member));
    }
    findings.extend(check_versions(&current));
    findings
}

/// Returns a finding unless the member is online, in service and reached directly.
fn check_member_state(member: &Member, now_ms: u64) -> Option<Finding> {
    let name = &member.name;
    let is_online = member.state == MemberState::Alive;
    if member.is_overdue(now_ms) {
        let message = format!("{name} is down, and has not come back from maintenance");
        let remedy = format!(
            "look at the console of {name}; if it is gone for good, run `peerage guest recover` \
             for its VMs, and then `peerage node remove {name}`"
        );
        Some(Finding::failed("members", message, remedy))
    } else if let Some(by) = member.shut_down_by() {
        let remedy =
            format!("power it on again; if it is gone for good, run `peerage node remove {name}`");
        Some(Finding::warning("members", format!("{name} was shut down by {by}"), remedy))
    } else if member.maintenance.is_some() && !is_online {
        let message = format!("{name} is offline, and in maintenance mode");
        let remedy = "if it is not being rebooted or repaired, look at its console";
        Some(Finding::warning("members", message, remedy))
    } else if member.maintenance.is_some() {
        let remedy = format!("when the work is done, run `peerage node resume {name}`");
        Some(Finding::warning("members", format!("{name} is in maintenance mode"), remedy))
    } else if !is_online {
        let remedy = format!(
            "run `peerage doctor` on {name}; if it is gone for good, run `peerage guest recover` \
             for its VMs, and then `peerage node remove {name}`"
        );
        Some(Finding::failed("members", format!("{name} is {}", member.state), remedy))
    } else if member.path.starts_with("via") {
        let remedy = "allow UDP between the two nodes; `peerage node reachability` shows all paths";
        Some(Finding::warning("members", format!("{name} is only reached {}", member.path), remedy))
    } else {
        None
    }
}

/// Reports the member's notices about VMs.
fn check_member_notices(member: &Member) -> Vec<Finding> {
    let name = &member.name;
    let mut findings = Vec::new();
    if member.notice(NoticeTopic::VmBackups).is_some() {
        let remedy = "`peerage guest backup status` shows which VM, and why";
        findings.push(Finding::warning("backups", format!("{BACKUP_NOTICE} on {name}"), remedy));
    }
    if let Some(notice) = member.notice(NoticeTopic::VmOwner) {
        let message = format!("{name}: {}", notice.message);
        let remedy = "`peerage task list --action guest.check-owner` names the VM, and \
            `peerage task show ID` says what to do";
        findings.push(Finding::failed("vm-owner", message, remedy));
    }
    if let Some(notice) = member.notice(NoticeTopic::VmHealth) {
        let message = format!("{name}: {}", notice.message);
        findings.push(Finding::failed("vm-health", message, VM_HEALTH_HINT));
    }
    if member.notice(NoticeTopic::Migration).is_some() {
        let remedy = "`peerage guest migration list` shows what it waits for, and what to do";
        findings.push(Finding::failed("migration", format!("{IN_DOUBT_NOTICE} on {name}"), remedy));
    }
    findings
}

fn check_versions(members: &[&Member]) -> Option<Finding> {
    let mut names_by_version = BTreeMap::<&str, Vec<&str>>::new();
    for member in members {
        if let Some(version) = &member.version {
            names_by_version.entry(version).or_default().push(&member.name);
        }
    }
    if names_by_version.len() <= 1 {
        let version = names_by_version.keys().next()?;
        return Some(Finding::ok("versions", format!("all members run version {version}")));
    }
    let groups = names_by_version
        .iter()
        .map(|(version, names)| format!("{version} on {:.200}", names.join(", ")));
    let message = format!("the versions differ: {}", Vec::from_iter(groups).join("; "));
    let remedy = "upgrade the older nodes: see `peerage guide upgrading`";
    Some(Finding::warning("versions", message, remedy))
}

fn check_cert_expiry(cert: &Cert, now_ms: u64) -> Option<Finding> {
    let name = &cert.name;
    let remedy = format!(
        "`peerage cert show {name}` shows why it is not renewed; if it was imported, import a new one"
    );
    let Some(left_ms) = cert.until_ms?.checked_sub(now_ms) else {
        let message = format!("the certificate {name} has expired");
        return Some(Finding::failed("certificates", message, remedy));
    };
    if !cert.ends_soon {
        return None;
    }
    let days = left_ms / DAY_MS;
    let level = if days < CERT_DAYS_MIN { Level::Failed } else { Level::Warning };
    let message = format!("the certificate {name} expires within {} days", days + 1);
    Some(Finding { level, ..Finding::warning("certificates", message, remedy) })
}

fn check_cert_state(cert: &Cert) -> Option<Finding> {
    let name = &cert.name;
    let why = cert.why.as_deref().unwrap_or("the reason is unknown");
    let remedy = format!("`peerage cert show {name}` has the details");
    match cert.state {
        CertState::Failing => Some(Finding::failed(
            "certificates",
            format!("the certificate {name} cannot be ordered: {why}"),
            remedy,
        )),
        CertState::Undeployed => Some(Finding::warning(
            "certificates",
            format!("the certificate {name} is not deployed on all its nodes"),
            remedy,
        )),
        _ => None,
    }
}

fn check_certs(certs: &[Cert], now_ms: u64) -> Vec<Finding> {
    let enabled = certs.iter().filter(|cert| cert.state != CertState::Disabled);
    let findings = Vec::from_iter(
        enabled
            .flat_map(|cert| [check_cert_expiry(cert, now_ms), check_cert_state(cert)])
            .flatten(),
    );
    if findings.is_empty() {
        vec![Finding::ok("certificates", "no certificate is failing or about to expire")]
    } else {
        findings
    }
}

fn check_schedule(ScheduledBackups { problem, missing, .. }: ScheduledBackups) -> Vec<Finding> {
    let problem = problem.map(|why| {
        Finding::failed(
            "backup",
            format!("scheduled backups fail: {why}"),
            "fix the cause, then run `peerage backup-schedule set`",
        )
    });
    let missing = missing.into_iter().map(|secret| {
        Finding::warning(
            "backup",
            format!("a restore from the scheduled backup would leave out: {secret}"),
            "keep a copy of it outside the cluster",
        )
    });
    problem.into_iter().chain(missing).collect()
}

fn check_backup(page: &TaskPage, now_ms: u64) -> Finding {
    let remedy = "run `peerage backup FILE`, and keep the file outside the cluster";
    let Some(task) = page.tasks.first() else {
        let message = if page.missing.is_empty() {
            "no backup of the cluster is recorded"
        } else {
            "no backup of the cluster is recorded on the nodes that answer"
        };
        return Finding::warning("backup", message, remedy);
    };
    let days = now_ms.saturating_sub(task.record.time_ms()) / DAY_MS;
    if days > BACKUP_DAYS_MAX {
        return Finding::warning("backup", format!("the last backup is {days} days old"), remedy);
    }
    Finding::ok("backup", format!("the last backup was made at {} on {}", task.time, task.node))
}
