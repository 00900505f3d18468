//! Imports the backup jobs of jobs.cfg, as disabled jobs.
//!
//! A job selects VMs of libvirt, which have no VMID. The IDs therefore become the VMs' names, and a
//! pool becomes a tag.

use peerage_api::ApiError;
use peerage_api::vm_backups::{
    AddBackupJob, BackupJobDetails, JobOptions, ListBackupJobs, Retention, Schedule,
};

use super::config_dir::ConfigDir;
use super::syntax::{Section, decode_percent};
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

const ENABLE_STEP: &str = "Backup jobs are disabled, are scheduled in UTC, and select only VMs that peerage manages. \
    Check the schedule and the target of one, and enable it: peerage guest backup-job set ID --enable";

pub(super) async fn import_jobs(
    dir: &ConfigDir,
    client: &Client,
    report: &mut Report,
) -> Result<(), ApiError> {
    let (jobs, others): (Vec<_>, Vec<_>) =
        dir.sections("jobs.cfg", report).into_iter().partition(|section| section.kind == "vzdump");
    others.iter().for_each(|section| {
        report.skip(&format!("jobs.cfg {}", section.id), "only backup jobs are imported")
    });
    if jobs.is_empty() {
        return Ok(());
    }
    let existing = match client.call(&ListBackupJobs {}).await {
        Ok(existing) => existing,
        Err(error) => return report.reject("jobs.cfg", error),
    };
    for section in jobs {
        let id = format!(
            "{:.64}",
            section.id.replace(
                |character: char| !character.is_ascii_alphanumeric() && character != '_',
                "-"
            )
        );
        let item = format!("backup job {id}");
        let options = match map_job(&section, &item, dir, report) {
            Ok(options) => options,
            Err(why) => {
                report.skip(&item, &why);
                continue;
            }
        };
        match existing.iter().find(|job| job.job == id) {
            Some(job) if is_same(job, &options) => report.record(Outcome::Unchanged, &item, ""),
            Some(_) => {
                report.record(Outcome::Kept, &item, "the cluster has another job with this ID")
            }
            None => {
                if !report.is_dry_run()
                    && let Err(error) = client.call(&AddBackupJob { job: id, options }).await
                {
                    report.reject(&item, error)?;
                    continue;
                }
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

fn map_job(
    section: &Section,
    item: &str,
    dir: &ConfigDir,
    report: &mut Report,
) -> Result<JobOptions, String> {
    let value = |key: &str| section.values(key).pop();
    let schedule = value("schedule")
        .unwrap_or_default()
        .parse::<Schedule>()
        .map_err(|error| error.to_string())?;
    if value("dumpdir").is_some() {
        return Err("it writes to a directory that is not a storage".to_owned());
    }
    let storage = value("storage").unwrap_or("local");
    let storages = dir.sections("storage.cfg", report);
    let rules = [section]
        .into_iter()
        .chain(storages.iter().filter(|section| section.id == storage))
        .find_map(|section| {
            section
                .values("prune-backups")
                .pop()
                .map(str::to_owned)
                .or(section.values("maxfiles").pop().map(|count| format!("keep-last={count}")))
        });
    let retention = rules
        .filter(|_| value("remove") != Some("0"))
        .unwrap_or_default()
        .parse::<Retention>()
        .map_err(|error| error.to_string())?;

    let nodes = dir.guests_by_node(report);
    let mut by_names = |key: &str| {
        let names = Vec::from_iter(section.list(key).into_iter().filter_map(|vmid| {
            let node = nodes.iter().find(|node| node.1.contains(vmid)).map(|node| node.0);
            let config = node
                .map(|node| {
                    dir.read_or_report(&format!("nodes/{node}/qemu-server/{vmid}.conf"), report)
                })
                .unwrap_or_default();
            let name = config
                .lines()
                .find_map(|line| line.strip_prefix("name:"))
                .map(|name| name.trim().to_owned());
            if name.is_none() {
                report.skip(&format!("{item} guest {vmid}"), "it is not a VM with a name");
            }
            name
        }));
        (!names.is_empty()).then(|| format!("name:{}", names.join(",")))
    };
    let exclude = by_names("exclude");
    let selection = by_names("vmid").or(value("pool").map(|pool| format!("tag:{pool}")));
    if selection.is_none() && value("all") != Some("1") && value("exclude").is_none() {
        return Err("it selects no VM".to_owned());
    }
    let terms = Vec::from_iter(
        selection.into_iter().chain(value("node").map(|node| format!("node:{node}"))),
    );
    for (key, text) in &section.entries {
        if !KNOWN_KEYS.contains(&key.as_str())
            && (key.as_str(), text.as_str()) != ("mode", "snapshot")
        {
            report.skip(&format!("{item} {key}"), "backup jobs have no such option");
        }
    }
    Ok(JobOptions {
        schedule: Some(schedule.to_string()),
        target: Some(if terms.is_empty() { "all".to_owned() } else { terms.join(" ") }),
        exclude: Some(exclude.unwrap_or_default()),
        storage: Some(storage.to_owned()),
        retention: Some(retention.to_string()),
        enabled: Some(false),
        comment: value("comment").map(decode_percent),
        ..JobOptions::default()
    })
}

fn is_same(job: &BackupJobDetails, new: &JobOptions) -> bool {
    [&job.schedule, &job.target, &job.exclude, &job.storage, &job.retention].map(Some)
        == [&new.schedule, &new.target, &new.exclude, &new.storage, &new.retention]
            .map(Option::as_ref)
}
