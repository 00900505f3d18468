//! Rewrites the paths of a VM for a storage that has a new directory.
//!
//! No image changes, because a qcow2 header names its backing file by a relative path.

use crate::spec::{FileRef, StorageDir, VmSpec, Volume};
use crate::xml::escape;

/// A spec whose files are in the new directory of their storage.
#[derive(Debug, Clone)]
pub struct Relocation {
    /// The new spec.
    pub spec: VmSpec,
    /// The files whose paths have changed.
    pub files: Vec<MovedFile>,
}

/// A file with a new path.
#[derive(Debug, Clone)]
pub struct MovedFile {
    /// What the VM uses it for.
    pub role: FileRole,
    /// Where it was.
    pub old: FileRef,
    /// Where it is.
    pub new: FileRef,
}

/// What a VM uses a file for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileRole {
    /// The guest writes to it.
    Disk,
    /// It is the backing file of a disk.
    Base,
    /// It is in the CD drive.
    Cd,
}

impl Relocation {
    /// Moves the files that `spec` has on the storage of `dir` to that directory.
    pub fn new(spec: &VmSpec, dir: &StorageDir) -> Self {
        let mut spec = spec.clone();
        let mut files = Vec::new();
        let mut relocate = |file: &mut FileRef, role| {
            let old = file.clone();
            file.dir = dir.clone();
            if old.dir.root != dir.root {
                files.push(MovedFile { role, old, new: file.clone() });
            }
        };

        for disk in &mut spec.disks {
            if let Volume::File(file) = &mut disk.chain.volume
                && file.dir.storage == dir.storage
            {
                relocate(file, FileRole::Disk);
                // A base is in its overlay's directory, even if it names another storage there.
                for base in &mut disk.chain.bases {
                    relocate(&mut base.file, FileRole::Base);
                }
            }
        }
        for cd in spec.cd_contents().flatten() {
            if cd.dir.storage == dir.storage {
                relocate(cd, FileRole::Cd);
            }
        }
        Self { spec, files }
    }

    /// Replaces the old paths in XML that libvirt has formatted, such as the record of a snapshot.
    pub fn rewrite_xml(&self, xml: &str) -> String {
        let mut xml = xml.to_owned();
        for MovedFile { old, new, .. } in &self.files {
            xml = xml.replace(&file_attribute(old), &file_attribute(new));
        }
        xml
    }
}

fn file_attribute(file: &FileRef) -> String {
    format!("file='{}'", escape(file.path()))
}
