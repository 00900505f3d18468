//! Imports the backup jobs of jobs.cfg, as disabled jobs.
//!
//! A job selects VMs of libvirt, which have no VMID. It therefore selects the tag `vmid-N`, which
//! `guest import` gives to each copy. An imported pool stays a pool. Any other, or a node, stands for
//! the VMs that it has now.

use peerage_api::ApiError;
use peerage_api::guests::backups::{
    AddBackupJob, BackupJobDetails, JobOptions, ListBackupJobs, Retention, Schedule,
};
use peerage_api::guests::import::VMID_TAG_PREFIX;
use peerage_api::guests::import::pve_config::decode_percent;

use super::access::{Inventory, UserConfig};
use super::config_dir::ConfigDir;
use super::syntax::Section;
use crate::Client;
use crate::import::report::{Outcome, Report};

/// The keys that are imported, or that make no difference.
const KNOWN_KEYS: [&str; 13] = [
    "all",
    "comment",
    "enabled",
    "exclude",
    "maxfiles",
    "node",
    "pool",
    "prune-backups",
    "remove",
    "repeat-missed",
    "schedule",
    "storage",
    "vmid",
];

/// So many of the longest VMIDs fit into a filter, which has at most 1,024 bytes.
const VMIDS_PER_FILTER: usize = 64;

const ENABLE_STEP: &str = "Backup jobs are disabled, are scheduled in UTC, and select only VMs that peerage manages. \
    Check the schedule and the target of one, and enable it: peerage guest backup-job set ID --enable";

pub(super) async fn import_jobs(
    dir: &ConfigDir,
    users: &UserConfig,
    inventory: &Inventory,
    client: &Client,
    report: &mut Report,
) -> Result<(), ApiError> {
    let (jobs, others): (Vec<_>, Vec<_>) =
        dir.sections("jobs.cfg", report).into_iter().partition(|section| section.kind == "vzdump");
    for section in &others {
        report.skip(&format!("jobs.cfg {}", section.id), "only backup jobs are imported");
    }
    if jobs.is_empty() {
        return Ok(());
    }
    let existing = match client.call(&ListBackupJobs {}).await {
        Ok(existing) => existing,
        Err(error) => return report.reject("jobs.cfg", error),
    };
    for section in jobs {
        let id = section.id.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        let id = format!("{id:.64}");
        let item = format!("backup job {id}");
        let parts = match map_job(&section, &item, dir, users, inventory, report) {
            Ok(parts) => parts,
            Err(why) => {
                report.skip(&item, &why);
                continue;
            }
        };
        for (number, options) in (1..).zip(parts) {
            let id = if number == 1 { id.clone() } else { format!("{id:.60}-{number}") };
            let is_id_taken = existing.iter().any(|job| job.job == id && !is_same(job, &options));
            add_job(AddBackupJob { job: id, options }, &existing, client, report).await?;
            // The VMs may be divided differently by now, so a further part could repeat some.
            if is_id_taken {
                break;
            }
        }
    }
    Ok(())
}

async fn add_job(
    new: AddBackupJob,
    existing: &[BackupJobDetails],
    client: &Client,
    report: &mut Report,
) -> Result<(), ApiError> {
    let item = format!("backup job {}", new.job);
    match existing.iter().find(|job| job.job == new.job) {
        Some(job) if is_same(job, &new.options) => report.record(Outcome::Unchanged, &item, ""),
        Some(_) => report.record(Outcome::Kept, &item, "the cluster has another job with this ID"),
        None => {
            if report.send(&item, &new, client).await? {
                report.record(
                    Outcome::Added,
                    &item,
                    "disabled, because Proxmox VE keeps running it",
                );
                report.add_next_step(ENABLE_STEP);
            }
        }
    }
    Ok(())
}

/// Returns one job, or several if one filter cannot name all of its VMs.
fn map_job(
    section: &Section,
    item: &str,
    dir: &ConfigDir,
    users: &UserConfig,
    inventory: &Inventory,
    report: &mut Report,
) -> Result<Vec<JobOptions>, String> {
    let schedule = section.last("schedule").unwrap_or_default();
    let schedule = schedule.parse::<Schedule>().map_err(|error| error.to_string())?;
    if section.last("dumpdir").is_some() {
        return Err("it writes to a directory that is not a storage".to_owned());
    }
    let storage = section.last("storage").unwrap_or("local");
    let storages = dir.sections("storage.cfg", report);
    let rules = retention_rules(section, storages.iter().find(|found| found.id == storage));
    let retention = rules.parse::<Retention>().map_err(|error| error.to_string())?;

    let targets = map_targets(section, dir, users, inventory, report);
    if targets.is_empty() {
        return Err("it selects no VM".to_owned());
    }
    for (key, text) in &section.entries {
        let is_snapshot_mode = key == "mode" && text == "snapshot";
        if !KNOWN_KEYS.contains(&key.as_str()) && !is_snapshot_mode {
            report.skip(&format!("{item} {key}"), "backup jobs have no such option");
        }
    }
    let options = JobOptions {
        schedule: Some(schedule.to_string()),
        target: None,
        exclude: Some(to_filter(&section.list("exclude")).unwrap_or_default()),
        storage: Some(storage.to_owned()),
        retention: Some(retention.to_string()),
        enabled: Some(false),
        comment: section.last("comment").map(decode_percent),
        ..JobOptions::default()
    };
    let targets = targets.into_iter().map(Some);
    Ok(targets.map(|target| JobOptions { target, ..options.clone() }).collect())
}

/// Returns the retention rules of a job, or else those of its storage.
fn retention_rules(job: &Section, storage: Option<&Section>) -> String {
    if job.last("remove") == Some("0") {
        return String::new();
    }
    for section in [job].into_iter().chain(storage) {
        if let Some(rules) = section.last("prune-backups") {
            return rules.to_owned();
        }
        if let Some(count) = section.last("maxfiles") {
            return format!("keep-last={count}");
        }
    }
    String::new()
}

/// Returns the filters for the VMs of a job.
fn map_targets(
    section: &Section,
    dir: &ConfigDir,
    users: &UserConfig,
    inventory: &Inventory,
    report: &mut Report,
) -> Vec<String> {
    let named = section.list("vmid");
    let selects_all = section.last("all") == Some("1") || section.last("exclude").is_some();
    if selects_all && section.last("node").is_none() {
        return vec!["all".to_owned()];
    }

    let nodes = dir.guests_by_node(report);
    // A named VMID stays if no node has it. Every other one is decided below.
    let mut vmids = named.clone();
    for (node, ids) in &nodes {
        for id in ids {
            let is_selected = selects_all
                || named.contains(&id.as_str())
                || section.last("pool").is_some_and(|pool| users.pool_of(id) == Some(pool));
            vmids.retain(|other| other != id);
            if is_selected && section.last("node").is_none_or(|only| only == node) {
                vmids.push(id);
            }
        }
    }

    // A VM that was kept in another pool would drop out of the job.
    if let Some(pool) = section.last("pool").and_then(|name| inventory.pools.get(name))
        && section.last("node").is_none()
        && vmids.iter().all(|id| pool.guests.contains(*id))
    {
        return vec![format!("pool:{}", pool.name)];
    }
    vmids.sort_unstable();
    vmids.chunks(VMIDS_PER_FILTER).filter_map(to_filter).collect()
}

fn to_filter(vmids: &[&str]) -> Option<String> {
    let tags: Vec<String> = vmids.iter().map(|id| format!("{VMID_TAG_PREFIX}{id}")).collect();
    (!tags.is_empty()).then(|| format!("tag:{}", tags.join(",")))
}

fn is_same(job: &BackupJobDetails, new: &JobOptions) -> bool {
    [&job.schedule, &job.target, &job.exclude, &job.storage, &job.retention].map(Some)
        == [&new.schedule, &new.target, &new.exclude, &new.storage, &new.retention]
            .map(Option::as_ref)
}
