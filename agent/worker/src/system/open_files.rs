//! Compares the files that a running QEMU has open with those that its VM should use.
//!
//! peerage inspects a VM's files before QEMU opens them by their paths. In between, another host
//! could replace a file on a shared storage, to make QEMU open a file of this host. So the hook
//! runs this check after each start, and the worker after it has inserted a CD.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use peerage_vm::domain::Domain;
use peerage_vm::spec::{FileRef, VmSpec};
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use rustix::process::Pid;

use super::HostSystem;

/// How QEMU has opened a file. Direct I/O distinguishes disk data from files such as logs.
#[derive(PartialEq)]
enum IoMode {
    Direct,
    Buffered,
}

/// Checks that QEMU has opened the files that were inspected.
///
/// If a file was replaced by a symbolic link, /proc shows the link's target, so the expected path
/// is missing. If it was replaced by a qcow2 image with an external data file, /proc shows that
/// file in addition. No file on a storage is read, so a file server cannot delay the check.
pub(crate) fn check_open_files(
    system: &dyn HostSystem,
    spec: &VmSpec,
    domain: &Domain,
) -> Result<()> {
    // There is nothing to compare if the process is gone, or /proc does not show its files.
    let Some(pid) = system.qemu_pid(&domain.name) else { return Ok(()) };
    let Some(open_files) = read_open_files(pid) else { return Ok(()) };
    match find_replaced_file(spec, domain, open_files) {
        Some(path) => fail!(
            Refused,
            "a file of the VM was replaced while QEMU opened it ({}): check who can write to its \
             storage",
            path.display()
        ),
        None => Ok(()),
    }
}

/// Returns the path of a file that gives a replacement away, if there is one.
fn find_replaced_file(
    spec: &VmSpec,
    domain: &Domain,
    open_files: BTreeMap<PathBuf, IoMode>,
) -> Option<PathBuf> {
    let storage_paths = paths_on_storages(spec);
    find_missing_file(domain, &storage_paths, &open_files)
        .or_else(|| find_extra_file(domain, &storage_paths, open_files))
}

/// Returns a file on a storage that the domain's XML names, but that QEMU does not have open.
fn find_missing_file(
    domain: &Domain,
    storage_paths: &BTreeSet<String>,
    open_files: &BTreeMap<PathBuf, IoMode>,
) -> Option<PathBuf> {
    let mut required = domain.sources.intersection(storage_paths).map(PathBuf::from);
    required.find(|path| !open_files.contains_key(path))
}

/// Returns a file that QEMU has open as disk data, but that does not belong to the VM.
fn find_extra_file(
    domain: &Domain,
    storage_paths: &BTreeSet<String>,
    open_files: BTreeMap<PathBuf, IoMode>,
) -> Option<PathBuf> {
    let mut expected: BTreeSet<PathBuf> = storage_paths.iter().map(PathBuf::from).collect();
    // A path outside of the storages may be a symbolic link, of which /proc shows the target.
    for source in domain.sources.difference(storage_paths) {
        if let Ok(path) = fs::canonicalize(source) {
            expected.insert(path);
        }
    }

    // Root may have added disks of a kind whose path the XML does not show. An additional file then
    // proves nothing.
    if domain.disks.iter().any(|drive| drive.path.is_empty()) {
        return None;
    }
    for (path, mode) in open_files {
        if mode == IoMode::Direct && !expected.contains(&path) {
            return Some(path);
        }
    }
    None
}

/// Returns the paths of the VM's files that are on a storage: disks, base images and the CD.
fn paths_on_storages(spec: &VmSpec) -> BTreeSet<String> {
    let mut files: Vec<FileRef> = spec.bases().chain(spec.cd_images()).cloned().collect();
    for disk in &spec.disks {
        match disk.source() {
            DiskSource::File(file) => files.push(file),
            // No other host can replace a device, and an RBD image leads to no file of this host.
            DiskSource::Block(_) | DiskSource::Rbd(_) => {}
        }
    }
    files.iter().filter(|file| file.dir.storage.is_some()).map(|file| file.path()).collect()
}

/// Returns the files that a process has open for direct I/O.
pub(crate) fn directly_opened_files(pid: Pid) -> BTreeSet<PathBuf> {
    let mut files = read_open_files(pid).unwrap_or_default();
    files.retain(|_, mode| *mode == IoMode::Direct);
    files.into_keys().collect()
}

/// Returns the files that a domain's QEMU has open, and whether each is open for direct I/O.
/// Returns `None` if /proc shows none.
fn read_open_files(pid: Pid) -> Option<BTreeMap<PathBuf, IoMode>> {
    let process_dir = Path::new("/proc").join(pid.as_raw_nonzero().to_string());
    let mut files = BTreeMap::new();
    for descriptor in fs::read_dir(process_dir.join("fd")).ok()?.flatten() {
        let fdinfo = process_dir.join("fdinfo").join(descriptor.file_name());
        // QEMU may have closed the descriptor since it was listed.
        let Some(flags) = read_open_flags(&fdinfo) else { continue };
        let Ok(path) = fs::read_link(descriptor.path()) else { continue };
        let is_direct = flags & OFlags::DIRECT.bits() != 0;
        files.insert(path, if is_direct { IoMode::Direct } else { IoMode::Buffered });
    }
    if files.is_empty() { None } else { Some(files) }
}

/// Reads the flags of open(2) from a file in `/proc/PID/fdinfo`.
fn read_open_flags(fdinfo: &Path) -> Option<u32> {
    let text = fs::read_to_string(fdinfo).ok()?;
    let octal = text.lines().find_map(|line| line.strip_prefix("flags:"))?;
    u32::from_str_radix(octal.trim(), 8).ok()
}
