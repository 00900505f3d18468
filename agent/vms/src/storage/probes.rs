//! Tests whether two hosts share a storage: the source creates a file with a random name, and the
//! target looks for it.

use std::time::Duration;

use peerage_guest::vm::{MigrationId, VmId};
use peerage_vm::spec::{FileRef, StorageDir, VmSpec};
use rustix::fs::OFlags;

use super::dependents::DIR;
use super::files;

const EXTENSION: &str = ".probe";

/// A probe that is older than this was left by a worker that has died.
const STALE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// The probes on a VM's storages, which are removed when this is dropped.
pub(crate) struct Probes(Vec<FileRef>);

impl Probes {
    /// Creates the probes. A storage that cannot be written counts as not shared.
    pub(crate) fn write(spec: &VmSpec, migration: &MigrationId) -> Self {
        let disk_files = spec.disks.iter().filter_map(|disk| disk.chain.volume.as_file());
        let mut probes = Vec::new();
        for FileRef { dir, .. } in disk_files.chain(&spec.cd) {
            if dir.storage.is_none() {
                continue;
            }
            remove_stale(dir);
            let probe = probe_file(dir, &spec.id, migration);
            if files::open(&probe, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL).is_ok() {
                probes.push(probe);
            }
        }
        Self(probes)
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        for probe in &self.0 {
            // A later migration removes a leftover probe once it is stale.
            let _ = files::remove(probe);
        }
    }
}

/// Returns whether this host sees the source's probe on a storage.
pub(crate) fn exists(dir: &StorageDir, vm: &VmId, migration: &MigrationId) -> bool {
    files::exists(&probe_file(dir, vm, migration)) == Ok(true)
}

fn probe_file(dir: &StorageDir, vm: &VmId, migration: &MigrationId) -> FileRef {
    dir.file(format!("{DIR}/{vm}.{migration}{EXTENSION}"))
}

fn remove_stale(dir: &StorageDir) {
    let Ok(names) = files::list(dir, DIR) else { return };
    for name in names.iter().filter(|name| name.ends_with(EXTENSION)) {
        let probe = dir.file(format!("{DIR}/{name}"));
        if probe_age(&probe).is_some_and(|age| age > STALE_AFTER) {
            // The next migration tries again.
            let _ = files::remove(&probe);
        }
    }
}

fn probe_age(probe: &FileRef) -> Option<Duration> {
    let file = files::open(probe, OFlags::RDONLY).ok()?;
    let modified = file.metadata().ok()?.modified().ok()?;
    modified.elapsed().ok()
}
