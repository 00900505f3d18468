//! Claims: the files in which VMs list the images and the templates' disks that they use.
//!
//! A VM's node writes one claim to each storage that has such files. Whoever can delete a file can
//! therefore also see its users, even those on nodes that are down. A *base* is a backing file of
//! one of the VM's disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use peerage_guest::vm::VmId;
use peerage_vm::spec::{FileRef, StorageDir, VmSpec};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::files;
use crate::error::{AtPath as _, optional};

/// The directory of the claims, which no setting can move.
pub(super) const DIR: &str = ".peerage";
const EXTENSION: &str = ".use";

/// The files of one storage that a VM uses and does not own.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) node: String,
    vm: String,
    pub(crate) files: BTreeSet<String>,
}

/// The bases and CD images that a VM uses in the directory of one storage.
struct UsedFiles<'s> {
    dir: &'s StorageDir,
    files: BTreeSet<String>,
}

/// Takes the storage's lock. It keeps any host from claiming a file while that is being removed.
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

/// Removes a VM's claims from the storages that it no longer uses after a change from `former` to
/// `current`. `current` is `None` if the VM is gone.
pub(crate) fn release(former: &VmSpec, current: Option<&VmSpec>) -> Result<()> {
    let still_used = used_files(current.as_slice());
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

/// Checks that no claim on a file's storage lists the file.
pub(super) fn check_unclaimed(file: &FileRef) -> Result<()> {
    let mut users = claims(&file.dir)?;
    users.retain(|(_, claim)| claim.files.contains(&file.file));
    let Some((first_claim_file, first_claim)) = users.first() else { return Ok(()) };

    let mut used_by = describe_user(first_claim_file, first_claim);
    if users.len() > 1 {
        used_by += &format!(" (+{})", users.len() - 1);
    }
    fail!(
        Refused,
        "{} is used by {}: remove each linked clone, or eject the CD; if that guest is gone for \
         good, see `peerage guide images`",
        file.path(),
        used_by
    )
}

/// Returns the node and the UUID of the VM that holds a claim, for a message.
fn describe_user(file: &FileRef, claim: &Claim) -> String {
    let node = &claim.node;
    let (_, file_name) = file.split();
    let vm = file_name.trim_end_matches(EXTENSION);
    // These names come from the storage, so they are truncated and escaped.
    format!("{node:.64}/{vm:.64}").escape_debug().to_string()
}

/// Returns the bases and CD images of the specs, by the root directory of their storage. The key is
/// not the storage's ID, because two storages can have the same directory.
fn used_files<'s>(specs: &[&'s VmSpec]) -> BTreeMap<&'s str, UsedFiles<'s>> {
    let mut by_root = BTreeMap::new();
    for FileRef { dir, file } in specs.iter().flat_map(|spec| spec.bases().chain(spec.cd_images()))
    {
        let is_on_storage = dir.storage.is_some();
        if !is_on_storage {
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
