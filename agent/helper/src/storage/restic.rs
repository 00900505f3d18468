//! Probes and creates restic repositories, and stores the cluster's backups in them.

use std::time::Duration;

use peerage_backups::schedule::expired_files;
use peerage_base::process::RunError;
use peerage_base::restic::{Restic, ResticError};
use peerage_storage::{CLUSTER_SNAPSHOT_HOST, ResticRepository};
use serde::Deserialize;
use tracing::warn;

use super::error::StorageError;

/// restic repeats a failed request for up to 15 minutes, and a host task has 100 s.
const TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Deserialize)]
struct Snapshot {
    id: String,
    paths: Vec<String>,
}

impl Snapshot {
    fn file_name(&self) -> &str {
        self.paths.first().map_or("", |path| path.trim_start_matches('/'))
    }
}

/// Checks that the password opens the repository. With `creates`, a missing one is created.
pub(super) fn probe(repository: &ResticRepository, creates: bool) -> Result<(), ResticError> {
    let restic = Restic::new(repository)?;
    match restic.run(&["--no-lock", "cat", "config"], TIMEOUT / 2) {
        // restic 0.18 keeps waiting for a bucket that does not exist. `init` creates the bucket, and
        // never replaces a repository.
        Err(ResticError::NoRepository | ResticError::Run(RunError::TimedOut(_))) if creates => {
            restic.run(&["init"], TIMEOUT).map(drop)
        }
        result => result.map(drop),
    }
}

/// Stores a backup of the cluster as a snapshot with one file, and forgets the expired ones.
pub(crate) fn store_backup(
    repository: &ResticRepository,
    name: &str,
    contents: &[u8],
    keep: u32,
    age_min_s: u64,
) -> Result<(), StorageError> {
    let restic = Restic::new(repository)?;
    let host = format!("--host={CLUSTER_SNAPSHOT_HOST}");
    let upload = ["backup", "--quiet", &host, "--stdin", "--stdin-filename", name];
    restic.run_with_input(&upload, contents, TIMEOUT)?;

    // restic also succeeds if its input was cut off, so the file is read back.
    let list = restic.run(&["--no-lock", "snapshots", "--json", &host], TIMEOUT)?;
    let snapshots: Vec<Snapshot> = serde_json::from_slice(&list).map_err(std::io::Error::from)?;
    let stored = match snapshots.iter().rfind(|snapshot| snapshot.file_name() == name) {
        Some(new) => restic.run(&["--no-lock", "dump", &new.id, &format!("/{name}")], TIMEOUT)?,
        None => Vec::new(),
    };
    if stored != contents {
        return Err(StorageError::Unusable("restic has not stored the whole backup".to_owned()));
    }

    let mut names: Vec<String> = snapshots.iter().map(|old| old.file_name().to_owned()).collect();
    names.sort_unstable();
    names.dedup();
    let expired = expired_files(&names, name, keep, age_min_s);
    let mut forget = vec!["forget"];
    for snapshot in snapshots.iter().filter(|old| expired.contains(&old.file_name())) {
        forget.push(&snapshot.id);
    }
    // The repository may be locked. The next backup tries again.
    if !expired.is_empty()
        && !repository.append_only
        && let Err(error) = restic.run(&forget, TIMEOUT / 2)
    {
        warn!(%error, "cannot forget the expired backups of the cluster");
    }
    Ok(())
}
