//! Finds the VMs that depend on a file, so that it is not deleted under them.
//!
//! The VMs of other hosts are known by their *claims*, which are files on the storage that list
//! what each VM uses.
//!
//! This host's VMs are also found in the worker's *records*, which hold their specs, and in
//! libvirt's domains. A domain without a record is *foreign*: peerage does not manage it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::Domain;
use peerage_vm::image::header::backing_name;
use peerage_vm::spec::Volume;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::chain::read_header;
pub(crate) use super::claims::{claim, claims, lock, release};
use crate::state::StateDir;
use crate::worker::Worker;

/// How many backing files of a foreign disk are followed.
const DEPTH_MAX: usize = 32;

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

/// Checks that no VM on this host, other than `owner`, uses any of these volumes. Checks nothing
/// on a host where libvirt is not accessible.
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

/// Checks libvirt's domains, including the foreign ones, both as they run and as they are defined.
fn check_other_domains(worker: &Worker, volumes: &[&Volume], owner: Option<&VmId>) -> Result<()> {
    let paths = Vec::from_iter(volumes.iter().map(|volume| volume.source().name()));
    for (id, name) in worker.hypervisor.list()? {
        let is_managed = worker.state.has(&id, RECORD_EXTENSION)?;
        if Some(&id) == owner {
            continue;
        }
        if is_managed && worker.hypervisor.is_known_not_to_use(&name, &paths) {
            continue;
        }

        // The domain may have been removed since it was listed.
        let Some(state) = worker.hypervisor.state(&id)? else { continue };
        for xml in state.live_xml.iter().chain([&state.xml]) {
            let domain = Domain::parse(xml)?;
            // A foreign domain may also reach a volume through a symbolic link, or as a backing
            // file that its XML does not list.
            let indirect_paths =
                if is_managed { BTreeSet::new() } else { resolved_sources(&domain) };
            if let Some(path) = first_used_path(volumes, &domain, &indirect_paths) {
                fail!(
                    Refused,
                    "{path} is also used by the VM {name}: detach it there first",
                    name = id
                );
            }
        }
    }
    Ok(())
}

/// Returns the path of the first volume that the domain's XML names, or whose canonical path is
/// among `indirect_paths`.
fn first_used_path(
    volumes: &[&Volume],
    domain: &Domain,
    indirect_paths: &BTreeSet<PathBuf>,
) -> Option<String> {
    for volume in volumes {
        let path = volume.source().name();
        let is_used = domain.sources.contains(&path)
            || fs::canonicalize(&path).is_ok_and(|real| indirect_paths.contains(&real));
        if is_used {
            return Some(path);
        }
    }
    None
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
    let (header, _) = read_header(&file.into(), &image.to_string_lossy()).ok()?;
    let Ok(Some(name)) = backing_name(&header) else { return None };
    Some(image.with_file_name(str::from_utf8(name).ok()?))
}
