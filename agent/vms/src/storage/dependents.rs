//! Finds the VMs that depend on a file, so that it is not deleted under them.
//!
//! A VM that uses an image or a template's disk leaves a claim on that storage. Whoever can delete
//! the file can therefore also see the claims, even of nodes that are down.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::Domain;
use peerage_vm::image_header::backing_name;
use peerage_vm::spec::{FileRef, StorageDir, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::chain::read_header;
use super::files;
use crate::error::{AtPath as _, optional};
use crate::state::StateDir;
use crate::worker::Worker;

/// The directory of the claims, which no setting can move.
pub(super) const DIR: &str = ".peerage";
const EXTENSION: &str = ".use";

/// How many backing files of a foreign disk are followed.
const DEPTH_MAX: usize = 32;

/// The files of one storage that a VM uses and does not own.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    node: String,
    vm: String,
    pub(crate) files: BTreeSet<String>,
}

/// The bases and CD images that a VM uses in the directory of one storage.
struct UsedFiles<'s> {
    dir: &'s StorageDir,
    files: BTreeSet<String>,
}

/// Takes the storage's lock, which orders new claims and removals on all hosts.
pub(crate) fn lock(dir: &StorageDir) -> Result<File> {
    let file = dir.file(format!("{DIR}/lock"));
    let opened = files::open(&file, OFlags::RDWR | OFlags::CREATE)?;
    opened.lock().at(file.path())?;
    Ok(opened)
}

/// Claims the bases and CD images that any of `specs` uses. All specs must be of the same VM.
pub(crate) fn claim(specs: &[&VmSpec], node: &str) -> Result<()> {
    for UsedFiles { dir, files } in used_files(specs).into_values() {
        let claim = Claim { node: node.to_owned(), vm: specs[0].name.clone(), files };
        let written = write_claim(dir, &specs[0].id, &claim);
        // Only the claim on a base must succeed. A CD may be on a read-only share, and a VM starts
        // without its CD.
        if has_bases(specs, dir) {
            written?;
        } else if let Err(error) = written {
            warn!(vm = %specs[0].id, %error, "cannot claim the CD");
        }
    }
    Ok(())
}

fn write_claim(dir: &StorageDir, vm: &VmId, claim: &Claim) -> Result<()> {
    let _lock = lock(dir)?;
    files::write_json(&claim_file(dir, vm), claim)
}

/// Removes the claims of `former` on the storages that `spec` does not use.
pub(crate) fn release(former: &VmSpec, spec: Option<&VmSpec>) -> Result<()> {
    let still_used = used_files(spec.as_slice());
    for (root, UsedFiles { dir, .. }) in used_files(&[former]) {
        if still_used.contains_key(root) {
            continue;
        }
        let removed = files::remove_json(&claim_file(dir, &former.id));
        // As in `claim`, a storage that only holds the CD may be read-only.
        if has_bases(&[former], dir) {
            removed?;
        } else if let Err(error) = removed {
            warn!(vm = %former.id, %error, "cannot release the CD");
        }
    }
    Ok(())
}

/// Returns the claims on a storage, each with its file. An unreadable claim is an error.
pub(crate) fn claims(dir: &StorageDir) -> Result<Vec<(FileRef, Claim)>> {
    let mut claims = Vec::new();
    for name in files::list(dir, DIR)?.iter().filter(|name| name.ends_with(EXTENSION)) {
        let file = dir.file(format!("{DIR}/{name}"));
        if let Some(claim) = optional(files::read_json(&file))? {
            claims.push((file, claim));
        }
    }
    Ok(claims)
}

/// Checks that no VM but `owner` uses these volumes: by the claims, and by this host's domains.
/// An error has the other VM's UUID and not its name, which the caller may not be allowed to see.
pub(crate) fn check_unused(
    worker: &Worker,
    volumes: &[&Volume],
    owner: Option<&VmId>,
) -> Result<()> {
    for volume in volumes {
        worker.driver(volume).check_unclaimed()?;
    }
    check_other_vms(worker, volumes, owner)
}

/// Checks that no claim on a file's storage lists the file.
pub(super) fn check_unclaimed(file: &FileRef) -> Result<()> {
    let mut users = claims(&file.dir)?;
    users.retain(|(_, claim)| claim.files.contains(&file.file));
    let Some((record, Claim { node, .. })) = users.first() else { return Ok(()) };

    let (_, record_name) = record.split();
    let vm = record_name.trim_end_matches(EXTENSION);
    // These names come from the storage, so they are truncated and escaped.
    let mut used_by = format!("{node:.64}/{vm:.64}").escape_debug().to_string();
    if users.len() > 1 {
        used_by += &format!(" (+{})", users.len() - 1);
    }
    fail!(
        Refused,
        "{} is used by {}: remove each linked clone, or eject the CD; if that VM is gone for \
         good, delete {}",
        file.path(),
        used_by,
        record.path()
    )
}

/// Checks that no VM on this host, other than `owner`, uses any of these volumes.
pub(crate) fn check_other_vms(
    worker: &Worker,
    volumes: &[&Volume],
    owner: Option<&VmId>,
) -> Result<()> {
    if volumes.is_empty() || !worker.hypervisor.is_accessible() {
        return Ok(());
    }
    check_other_records(&worker.state, volumes, owner)?;
    check_other_domains(worker, volumes, owner)
}

/// Checks the specs in this host's records, including those of unfinished transactions.
pub(crate) fn check_other_records(
    state: &StateDir,
    volumes: &[&Volume],
    owner: Option<&VmId>,
) -> Result<()> {
    for id in state.list(RECORD_EXTENSION)? {
        if Some(&id) == owner {
            continue;
        }
        let Some(record) = state.read(&id)? else { continue };
        for spec in record.specs() {
            if let Some(disk) = volumes.iter().find_map(|volume| spec.disk_on(&volume.id())) {
                fail!(
                    Refused,
                    "{} is {} of the VM {}: release it there with --remove-disk and --keep-disks",
                    disk.path(),
                    disk.name(),
                    spec.id
                );
            }
        }
    }
    Ok(())
}

/// Checks libvirt's domains, including the foreign ones, which peerage does not manage.
fn check_other_domains(worker: &Worker, volumes: &[&Volume], owner: Option<&VmId>) -> Result<()> {
    for (id, _) in worker.hypervisor.list()? {
        let Some(state) = worker.hypervisor.state(&id)? else { continue };
        if Some(&id) == owner {
            continue;
        }

        let is_managed = matches!(worker.state.read(&id), Ok(Some(_)));
        for xml in state.live_xml.iter().chain([&state.xml]) {
            let domain = Domain::parse(xml)?;
            let real_sources = if is_managed { BTreeSet::new() } else { resolved_sources(&domain) };
            for volume in volumes {
                let path = volume.source().name();
                let is_used = domain.sources.contains(&path)
                    || fs::canonicalize(&path).is_ok_and(|real| real_sources.contains(&real));
                if is_used {
                    fail!(
                        Refused,
                        "{path} is also used by the VM {name}: detach it there first",
                        name = id
                    );
                }
            }
        }
    }
    Ok(())
}

/// Returns the real paths of a foreign domain's files. The definition need not list the backing
/// files, so their names are read from the headers.
fn resolved_sources(domain: &Domain) -> BTreeSet<PathBuf> {
    let mut real_paths = BTreeSet::new();
    for disk in domain.disks.iter().filter(|disk| disk.format == ImageFormat::Qcow2) {
        let top = PathBuf::from(&disk.path);
        let layers = std::iter::successors(Some(top), |layer| backing_path(layer)).take(DEPTH_MAX);
        real_paths.extend(layers.filter_map(|layer| fs::canonicalize(layer).ok()));
    }
    real_paths.extend(domain.sources.iter().filter_map(|source| fs::canonicalize(source).ok()));
    real_paths
}

/// Returns the backing file that a qcow2 image names, or `None` if it has none or is unreadable.
fn backing_path(image: &Path) -> Option<PathBuf> {
    let file = rustix::fs::open(image, OFlags::NONBLOCK | OFlags::CLOEXEC, 0.into()).ok()?;
    let (header, _) = read_header(&file.into(), "").ok()?;
    let Ok(Some(name)) = backing_name(&header) else { return None };
    Some(image.with_file_name(str::from_utf8(name).ok()?))
}

/// Returns the bases and CD images of the specs, by the root directory of their storage. The key is
/// not the storage's ID, because two storages can have the same directory.
fn used_files<'s>(specs: &[&'s VmSpec]) -> BTreeMap<&'s str, UsedFiles<'s>> {
    let mut by_root = BTreeMap::new();
    for FileRef { dir, file } in specs.iter().flat_map(|spec| spec.bases().chain(&spec.cd)) {
        if dir.storage.is_none() {
            continue;
        }
        let root = dir.root.as_str();
        let used = by_root.entry(root).or_insert(UsedFiles { dir, files: BTreeSet::new() });
        used.files.insert(file.clone());
    }
    by_root
}

fn has_bases(specs: &[&VmSpec], dir: &StorageDir) -> bool {
    specs.iter().flat_map(|spec| spec.bases()).any(|base| base.dir.root == dir.root)
}

fn claim_file(dir: &StorageDir, vm: &VmId) -> FileRef {
    dir.file(format!("{DIR}/{vm}{EXTENSION}"))
}
