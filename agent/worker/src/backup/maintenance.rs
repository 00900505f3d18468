//! Verifies and prunes the backups of a job, which is a schedule of backups with retention rules.
//!
//! `create` runs this on the storage thread after the job's backup, once the VM is unlocked.

use std::collections::BTreeSet;

use peerage_guest::vm::{BackupName, JobOrder, VmErrorKind};
use peerage_vm::backup::{Catalog, CatalogEntry, Manifest};
use peerage_vm::{Result, fail};

use super::repository::{Repository, unreadable_manifest};
use crate::worker::now_ms;

const DAY_MS: u64 = 86_400_000;

/// Verifies those of a job's backups that are due, and the new backup's chain if any has expired. Unless
/// that finds new damage, it then deletes the expired backups.
pub(super) fn verify_and_prune(
    repository: &mut Repository,
    job: &JobOrder,
    new_backup: &BackupName,
) -> Result<()> {
    if let Some(mirror) = repository.mirror.as_ref().filter(|mirror| mirror.damage().is_some()) {
        // Someone may have repaired it.
        mirror.check()?;
        if let Some(why) = mirror.damage() {
            fail!(Failed, "{why}");
        }
    }

    let mut catalog = repository.catalog()?;
    let cluster = &catalog.check(new_backup)?.origin.cluster;
    let mut due = due_for_verification(&catalog, cluster, job);
    let is_deferred = catalog.defers_pruning(job, new_backup);
    let mut expired = if is_deferred { Vec::new() } else { catalog.expired(job, new_backup) };
    if !expired.is_empty()
        && let Some(Err(why)) = repository.mirror.as_ref().map(|mirror| mirror.check_can_delete())
    {
        repository.channel.report(why);
        expired.clear();
    }
    if !expired.is_empty() {
        // An earlier verdict does not show that the files are still intact.
        due.extend(catalog.lineage(new_backup).cloned());
    }
    let catalog_before = catalog.clone();
    repository.verify(&mut catalog, &due)?;
    check_no_new_damage(&catalog_before, &catalog, &due)?;

    if is_deferred {
        repository.channel.report(
            "this run is over a week late, so the next one prunes, in case the clock is wrong",
        );
    } else if !expired.is_empty() {
        prune(repository, job, new_backup)?;
    }
    // An unreadable manifest keeps all older backups from being pruned, so warn the user.
    match catalog.newest_unreadable() {
        Some(name) => Err(unreadable_manifest(name)),
        None => Ok(()),
    }
}

/// Fails if one of the `verified` backups is damaged, unless an earlier verification has already
/// reported that. Otherwise the same damage would fail the job again and again.
fn check_no_new_damage(before: &Catalog, after: &Catalog, verified: &[BackupName]) -> Result<()> {
    for name in verified {
        let old_entry = &before.0[name];
        let new_entry = &after.0[name];
        let was_reported = old_entry.verified_ms.is_some() && old_entry.damage.is_some();
        if !was_reported && let Some(why) = &new_entry.damage {
            fail!(Failed, "{why}");
        }
    }
    Ok(())
}

/// Deletes a job's expired backups, unless another task is using the repository.
fn prune(repository: &mut Repository, job: &JobOrder, new_backup: &BackupName) -> Result<()> {
    match repository.lock_for_deletion() {
        Ok(()) => {}
        // The job's next run prunes instead.
        Err(why) if why.kind == VmErrorKind::Busy => {
            repository.channel.warn_of_error(&repository.vm, &why);
            return Ok(());
        }
        Err(why) => return Err(why),
    }

    let expired = repository.catalog()?.expired(job, new_backup);
    for name in &expired {
        repository.channel.report(format_args!("pruning the backup {name}"));
        if repository.mirror.is_none() {
            repository.delete(name)?;
        }
    }
    if let Some(mirror) = &repository.mirror
        && let Err(why) = mirror.expire(&repository.vm, &expired)
    {
        if mirror.check_can_delete().is_ok() {
            return Err(why);
        }
        // An append-only server is a choice, and no failure of the job.
        repository.channel.warn(why);
    }
    Ok(())
}

/// Returns the backups to verify now, among a job's backups and their bases, the oldest first.
fn due_for_verification(catalog: &Catalog, cluster: &str, job: &JobOrder) -> Vec<BackupName> {
    let mut names: BTreeSet<BackupName> = BTreeSet::new();
    for (name, manifest) in catalog.of_cluster(cluster) {
        if is_of_job(manifest, job) {
            names.extend(catalog.lineage(name).cloned());
        }
    }
    names.retain(|name| catalog.0.get(name).is_some_and(|entry| is_due(entry, job)));
    names.into_iter().collect()
}

fn is_due(entry: &CatalogEntry, job: &JobOrder) -> bool {
    if entry.manifest.is_none() {
        return false;
    }
    let is_verification_enabled = job.verify_days > 0;
    let interval_ms = u64::from(job.verify_days) * DAY_MS;
    match entry.verified_ms {
        Some(verified_ms) => {
            is_verification_enabled && verified_ms.abs_diff(now_ms()) >= interval_ms
        }
        // The catalog notices some damage by itself, such as a missing file. Only a verification
        // reports it to the user, so that backup is due even if verification is disabled.
        None => is_verification_enabled || entry.damage.is_some(),
    }
}

fn is_of_job(manifest: &Manifest, job: &JobOrder) -> bool {
    manifest.origin.job.as_ref() == Some(&job.id)
}
