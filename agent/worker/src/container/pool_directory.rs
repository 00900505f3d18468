//! The directory of a pool on a storage, which can be lost, replaced or left by another pool.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use peerage_engines::find_stale_pool_mount;
use peerage_guest::vm::container::PROJECT;
use peerage_vm::container::{ContainerSpec, Location};
use peerage_vm::spec::StorageDir;
use peerage_vm::{Result, fail};

use super::record::{Record, read_all};
use crate::error::{AtPath as _, optional};
use crate::storage::files::{self, IfMissing};
use crate::worker::Worker;

/// Returns the name of a new pool. A storage can come back under its ID at another place.
pub(super) fn pool_name(location: &Location) -> String {
    format!("{PROJECT}-{:.6}", blake3::hash(location.source().as_bytes()).to_hex().as_str())
}

/// Returns the path of an instance or a snapshot in its pool.
pub(super) fn volume_path(name: &str) -> String {
    let kind = if name.contains('/') { "containers-snapshots" } else { "containers" };
    format!("{kind}/{PROJECT}_{name}")
}

/// Fails if the engine uses another disk for a pool than the one that is at its path now.
pub(super) fn check_mount(location: &Location) -> Result<()> {
    if let Some(problem) = find_stale_pool_mount(&pool_name(location), &location.source()) {
        fail!(Refused, "{why}", why = problem);
    }
    Ok(())
}

/// Checks that a container on a directory has its files, without calling the engine.
pub(crate) fn check_files(spec: &ContainerSpec) -> Result<()> {
    let location = &spec.root.location;
    let Some(dir) = location.dir() else { return Ok(()) };
    check_mount(location)?;

    let volume = instance_dir(spec);
    if optional(files::open_dir(dir, &volume, IfMissing::Fail))?.is_none() {
        fail!(NotFound, "{path} does not exist", path = dir.file(&volume).path());
    }
    Ok(())
}

/// Makes way for a new pool, which the engine creates only in an empty directory. What a former
/// installation or a copy of the storage has left there is renamed, and never deleted.
/// `used_sources` are the sources of the engine's other pools.
pub(super) fn set_leftovers_aside(
    worker: &Worker,
    dir: &StorageDir,
    used_sources: &[&String],
) -> Result<()> {
    if files::list(dir, Location::SUBDIRECTORY)?.is_empty() {
        return Ok(());
    }

    let leftovers = dir.file(Location::SUBDIRECTORY);
    let path = leftovers.path();
    let found = fs::metadata(&path).at(&path)?;
    if let Some(source) = used_sources.iter().find(|source| is_same_directory(source, &found)) {
        fail!(
            Refused,
            "{path} is the same directory as {source}, which Incus or LXD already uses: give the \
             storage that path"
        );
    }

    check_no_container_needs(worker, dir)?;

    let new_name = format!("{}.old-{:04x}", Location::SUBDIRECTORY, rand::random::<u16>());
    files::rename(&leftovers, &new_name)?;
    worker.channel.warn(format!(
        "Incus or LXD does not know the containers in {path}, so that was renamed to {new_name}: \
         delete it once you no longer need their files"
    ));
    Ok(())
}

/// Fails if a directory has the files of a container that lacks them at its own path. Its disk is
/// then mounted elsewhere, and the container may be running from it.
fn check_no_container_needs(worker: &Worker, dir: &StorageDir) -> Result<()> {
    for Record { spec, .. } in read_all(&worker.state)? {
        let files_here = optional(files::open_dir(dir, &instance_dir(&spec), IfMissing::Fail))?;
        if files_here.is_some() && check_files(&spec).is_err() {
            fail!(
                Refused,
                "{path} has the files of the container {name}, which Incus or LXD expects in \
                 {source}: mount the disk there again, and move the container to another storage \
                 with `peerage guest set --move-disk`, or remove it",
                path = dir.file(Location::SUBDIRECTORY).path(),
                name = spec.name,
                source = spec.root.location.source()
            );
        }
    }
    Ok(())
}

/// Returns the path of a container's instance, relative to its storage's directory.
fn instance_dir(spec: &ContainerSpec) -> String {
    format!("{}/{}", Location::SUBDIRECTORY, volume_path(&spec.instance_name()))
}

fn is_same_directory(source: &str, found: &fs::Metadata) -> bool {
    Path::new(source).is_absolute()
        && fs::metadata(source)
            .is_ok_and(|used| (used.dev(), used.ino()) == (found.dev(), found.ino()))
}
