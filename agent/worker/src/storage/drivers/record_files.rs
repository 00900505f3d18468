//! A VM's owner records in a directory, as files named `UUID.gen-GENERATION.PART.json`.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::fd::AsFd as _;

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::spec::{FileRef, Volume};
use rustix::fs::OFlags;

use crate::error::{AtPath as _, optional};
use crate::state::durable;
use crate::storage::files::{self, IfMissing};
use crate::storage_driver::{IfExists, PartName, RecordStore};

/// Maximum size of a part, in bytes. It holds two firmware files in Base64.
const PART_BYTES_MAX: u64 = 12 << 20;

pub(super) struct RecordFiles {
    /// Any file in the directory.
    neighbor: FileRef,
    prefix: String,
}

impl RecordFiles {
    pub(super) fn new(neighbor: &FileRef, vm: &VmId) -> Self {
        Self { neighbor: neighbor.clone(), prefix: format!("{vm}.gen-") }
    }

    fn file(&self, PartName { generation, part }: &PartName) -> FileRef {
        self.neighbor.sibling(&format!("{}{generation}.{part}.json", self.prefix))
    }

    fn parse(&self, file_name: &str) -> Option<PartName> {
        let stem = file_name.strip_prefix(&self.prefix)?.strip_suffix(".json")?;
        let (generation, part) = stem.split_once('.')?;
        // The smaller type keeps a forged number from overflowing.
        let generation: u32 = generation.parse().ok()?;
        Some(PartName::new(generation.into(), part))
    }

    fn file_names(&self) -> Result<Vec<String>> {
        let (subdir, _) = self.neighbor.split();
        files::list(&self.neighbor.dir, subdir)
    }
}

impl RecordStore for RecordFiles {
    fn names(&self) -> Result<Vec<PartName>> {
        Ok(self.file_names()?.iter().filter_map(|name| self.parse(name)).collect())
    }

    fn read(&self, name: &PartName) -> Result<Option<Vec<u8>>> {
        let file = self.file(name);
        let Some(opened) = optional(files::open(&file, OFlags::RDONLY))? else { return Ok(None) };
        let mut bytes = Vec::new();
        opened.take(PART_BYTES_MAX).read_to_end(&mut bytes).at(file.path())?;
        Ok(Some(bytes))
    }

    fn write(&self, name: &PartName, bytes: &[u8], if_exists: IfExists) -> Result<()> {
        let file = self.file(name);
        let (subdir, file_name) = file.split();
        let dir = files::open_dir(&file.dir, subdir, IfMissing::Fail)?;
        // Two hosts may write at once. The temporary file is named like a part of no generation, so
        // that the owner deletes what a crash has left.
        let temporary = format!("{}0.new-{:016x}.json", self.prefix, rand::random::<u64>());
        let replacement = Replacement::in_dir(dir.as_fd(), file_name)
            .temp_path(temporary)
            .overwrite(if_exists == IfExists::Replace);
        durable::replace(replacement, bytes, &file.path())?;
        files::sync_parent(&file)
    }

    fn remove(&self, name: &PartName) -> Result<()> {
        files::unlink(&self.file(name))
    }
}

/// Finds the spec copies on the storage of `usual_disk`, which is `IMAGES/UUID/NAME`. An adopted
/// disk can be elsewhere, so the storage's root and its subdirectories are searched too.
pub(super) fn find_spec_copies(usual_disk: &FileRef) -> Result<Vec<(VmId, Volume)>> {
    let dir = &usual_disk.dir;
    let images_dir = usual_disk.file.rsplitn(3, '/').last().unwrap_or_default();
    let mut subdirs = BTreeSet::new();
    for parent in ["", images_dir] {
        subdirs.insert(parent.to_owned());
        subdirs.extend(files::list(dir, parent)?.iter().map(|name| join(parent, name)));
    }

    let mut found = Vec::new();
    for subdir in subdirs {
        // This fails for each name that is not a directory.
        let Ok(mut names) = files::list(dir, &subdir) else { continue };
        names.sort();
        for name in names {
            // A full storage may have only the owner record, so that counts as the spec copy too.
            if let Some((stem, extension)) = name.split_once('.')
                && (extension == "json" || extension.ends_with(".owner.json"))
                && let Ok(id) = stem.parse()
            {
                found.push((id, Volume::File(dir.file(join(&subdir, &format!("{stem}.json"))))));
            }
        }
    }
    found.dedup();
    Ok(found)
}

fn join(parent: &str, name: &str) -> String {
    format!("{parent}/{name}").trim_matches('/').to_owned()
}
