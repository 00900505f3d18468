//! Reads what a restore needs from a backup on one of this node's storages.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{BackupName, ImageFormat};
use peerage_vm::backup::{Catalog, SavedGuest, disk_file};
use peerage_vm::spec::{Base, Chain, Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::repository::Repository;
use crate::records::state_files::StateFiles;
use crate::storage::chain::fingerprint;
use crate::storage::files;
use crate::worker::RunMode;

/// What a restore needs from a backup.
pub(super) struct Contents {
    pub(super) spec: VmSpec,
    /// The images of each disk, by the disk's index.
    pub(super) chains: BTreeMap<u8, Chain>,
    pub(super) firmware: StateFiles,
    pub(super) excluded_disks: BTreeSet<u8>,
}

/// Where the data of a backup's disks is.
pub(super) enum DiskLocation {
    ThisNode,
    /// With the number of bytes that each disk needs, by its index.
    OtherNode(BTreeMap<u8, u64>),
}

/// Reads what a restore needs from a backup. Fails if the backup or one of its bases is damaged.
pub(super) fn verify_and_read_contents(
    repository: &mut Repository,
    name: &BackupName,
    mode: RunMode,
) -> Result<Contents> {
    let catalog = repository.lock_and_verify(name, mode)?;
    let manifest = catalog.check(name)?;
    let SavedGuest::Vm(spec) = &manifest.guest else { fail!(Failed, "{} is damaged", name) };

    let mut chains = BTreeMap::new();
    for disk in &spec.disks {
        chains.insert(disk.index, disk_chain(repository, &catalog, name, disk)?);
    }
    let firmware = StateFiles::from_named(|file| {
        if manifest.files.contains_key(file) { Some(repository.read(name, file)) } else { None }
    })?;
    let excluded_disks = manifest.excluded_disks.clone();
    Ok(Contents { spec: VmSpec::clone(spec), chains, firmware, excluded_disks })
}

/// Returns a disk's image in the backup `name`, with its backing files in the backups that `name`
/// is based on. The fingerprints let the copy notice if one of those files has been replaced.
fn disk_chain(
    repository: &Repository,
    catalog: &Catalog,
    name: &BackupName,
    disk: &Disk,
) -> Result<Chain> {
    let format = ImageFormat::Qcow2;
    let file_name = disk_file(disk);
    let mut bases = Vec::new();
    for base_name in catalog.lineage(name).skip(1) {
        let file = repository.image_file(base_name, &file_name);
        let opened = files::open(&file, OFlags::RDONLY)?;
        let fingerprint = fingerprint(&opened, &file.path(), format)?;
        bases.push(Base { file, format, fingerprint });
    }
    let volume = Volume::File(repository.image_file(name, &file_name));
    Ok(Chain { volume, format, size: disk.chain.size, bases })
}
