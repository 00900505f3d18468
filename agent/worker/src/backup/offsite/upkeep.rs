//! Checks a restic repository, and deletes from it and from its mirror.
//!
//! `forget` and `prune` need the repository for themselves, which they rarely get while other nodes
//! upload. So a job that finds it locked marks its expired backups, and the upkeep forgets them later.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use peerage_base::restic::ResticError;
use peerage_guest::vm::{BackupName, VmErrorKind, VmId};
use peerage_vm::{Result, fail};
use tracing::info;

use super::Mirror;
use super::mount::detach_dead_mounts;
use super::upload::STAGED;
use crate::error::{AtPath as _, OrLog as _, optional};

const DAY: Duration = Duration::from_hours(24);
/// The mark of a backup that a job could not forget.
const EXPIRED: &str = "expired";
/// The mark of a repository that has kept a forgotten snapshot, and for how long it counts.
const REFUSED: &str = "append-only";
const REFUSAL_LIFETIME: Duration = DAY.saturating_mul(7);
/// What restic prints if a server refuses a deletion.
const REFUSALS: [&str; 4] = ["403", "Access Denied", "permission denied", "failed to remove"];
/// The mark of the last prune.
const PRUNED: &str = "pruned";
/// The marks of the last check that has passed, and of one that has failed.
const CHECKED: &str = "checked";
const DAMAGED: &str = "damaged";
/// How long a directory without a snapshot stays in the mirror, if it is staged and if it is not.
const STAGED_LIFETIME: Duration = DAY.saturating_mul(3);
const UNLISTED_LIFETIME: Duration = Duration::from_hours(1);
const PRUNE_TIMEOUT: Duration = Duration::from_hours(12);

impl Mirror {
    /// Fails if the server is set or known to refuse deletions.
    pub(crate) fn check_can_delete(&self) -> Result<()> {
        let has_refused = is_younger(&Path::new(&self.dir).join(REFUSED), REFUSAL_LIFETIME);
        if self.is_append_only || has_refused {
            fail!(
                Refused,
                "the storage {storage} is append-only, so pruning must run elsewhere: see `peerage \
                 guide offsite-backups`",
                storage = self.storage
            );
        }
        Ok(())
    }

    /// Forgets the snapshots of these backups. A prune then frees their space.
    pub(crate) fn forget(&self, vm: &VmId, names: &[BackupName]) -> Result<()> {
        let mut snapshots = self.snapshots(Some(vm))?;
        snapshots.retain(|snapshot| names.contains(snapshot.tip()));
        if snapshots.is_empty() {
            return Ok(());
        }
        let mut arguments = vec!["forget"];
        arguments.extend(snapshots.iter().map(|snapshot| snapshot.id.as_str()));

        // This also ends this worker's own lock.
        self.reset();
        self.unlocking(|| match self.restic.run(&arguments, self.timeout) {
            // Whether a refused deletion is an error depends on restic's version. The list decides.
            Err(ResticError::Failed(why)) if REFUSALS.iter().any(|words| why.contains(words)) => {
                Ok(())
            }
            result => result.map(drop),
        })?;
        if self.snapshots(Some(vm))?.iter().any(|snapshot| names.contains(snapshot.tip())) {
            touch(&format!("{}/{REFUSED}", self.dir))?;
            return self.check_can_delete();
        }
        info!(%vm, count = snapshots.len(), "snapshots forgotten");
        Ok(())
    }

    /// Like [`forget`](Self::forget), but leaves the backups to the upkeep if the repository is locked.
    pub(crate) fn expire(&self, vm: &VmId, names: &[BackupName]) -> Result<()> {
        match self.forget(vm, names) {
            Err(why) if why.kind == VmErrorKind::Busy => {
                for name in names {
                    touch(&format!("{}/{EXPIRED}", self.backup_dir(vm, name)))?;
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Returns the damage that the last check has found. A list of snapshots does not show that data is
    /// missing, and restic would not upload that data again.
    pub(crate) fn damage(&self) -> Option<String> {
        let storage = &self.storage;
        Path::new(&self.dir).join(DAMAGED).exists().then(|| format!(
            "`restic check` has found damage in the storage {storage}: see `peerage guide offsite-backups`"
        ))
    }

    /// Checks that the repository has all files that its snapshots need, without reading their data.
    pub(crate) fn check(&self) -> Result<()> {
        // Only the check with a lock is sure, since a prune moves data. But it makes all other nodes wait.
        let result = self.unlocking(|| {
            let unlocked = self.restic.run(&["--no-lock", "check", "--with-cache"], PRUNE_TIMEOUT);
            match unlocked.or_else(|_| self.restic.run(&["check", "--with-cache"], PRUNE_TIMEOUT)) {
                Err(ResticError::Failed(why)) if why.contains("repository contains errors") => {
                    Ok(DAMAGED)
                }
                result => result.map(|_| CHECKED),
            }
        })?;

        for mark in [CHECKED, DAMAGED].into_iter().filter(|mark| *mark != result) {
            optional(fs::remove_file(Path::new(&self.dir).join(mark)).at(&self.dir))?;
        }
        touch(&format!("{}/{result}", self.dir))
    }

    /// Forgets the expired backups, cleans the mirror, and checks the repository once a day. With `prunes`,
    /// also frees the space of all forgotten snapshots, at most once a day.
    pub(crate) fn keep_up(&self, prunes: bool) -> Result<()> {
        detach_dead_mounts();
        for entry in fs::read_dir(self.root().path()).into_iter().flatten().flatten() {
            if let Ok(vm) = entry.file_name().to_string_lossy().parse() {
                self.clean(&vm, &entry.path())?;
            }
        }

        if !is_younger(&Path::new(&self.dir).join(CHECKED), DAY) {
            self.check()?;
        }

        let mark = format!("{}/{PRUNED}", self.dir);
        if prunes
            && self.damage().is_none()
            && !is_younger(mark.as_ref(), DAY)
            && self.check_can_delete().is_ok()
        {
            info!(storage = self.storage, "pruning the restic repository");
            self.unlocking(|| self.restic.run(&["prune", "--quiet"], PRUNE_TIMEOUT))?;
            touch(&mark)?;
        }
        Ok(())
    }

    fn clean(&self, vm: &VmId, dir: &Path) -> Result<()> {
        let holders = self.holders(vm)?;
        let mut expired = Vec::new();
        for entry in fs::read_dir(dir).at(dir.display())?.flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().parse::<BackupName>();
            if let Some(name) = name.ok().filter(|name| holders.contains_key(name)) {
                expired.extend(path.join(EXPIRED).exists().then_some(name));
                continue;
            }
            // Another worker may have made it since the snapshots were listed.
            let lifetime =
                if path.join(STAGED).exists() { STAGED_LIFETIME } else { UNLISTED_LIFETIME };
            if path.is_dir() && !is_younger(&path, lifetime) {
                fs::remove_dir_all(&path).or_log("cannot clean the mirror of a restic repository");
            }
        }
        if self.check_can_delete().is_ok() { self.forget(vm, &expired) } else { Ok(()) }
    }
}

fn touch(path: &str) -> Result<()> {
    File::create(path).at(path).map(drop)
}

fn is_younger(path: &Path, age: Duration) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed < age))
}
