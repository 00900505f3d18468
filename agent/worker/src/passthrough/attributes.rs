//! Reads the attributes, links and directories of sysfs. A device can vanish at any moment, so a
//! missing attribute is no error.

use std::fs;
use std::path::{Path, PathBuf};

use peerage_vm::Result;

use crate::error::{AtPath as _, optional};

/// Returns the sorted paths in a directory. A directory that does not exist has none.
pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let Some(listing) = optional(fs::read_dir(directory).at(directory.display()))? else {
        return Ok(Vec::new());
    };
    let mut paths = Vec::new();
    for entry in listing {
        paths.push(entry.at(directory.display())?.path());
    }
    paths.sort();
    Ok(paths)
}

pub(super) fn read_text(path: &Path) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Reads a hexadecimal number, with or without `0x`.
pub(super) fn read_hex(path: &Path) -> Option<u32> {
    u32::from_str_radix(read_text(path)?.trim_start_matches("0x"), 16).ok()
}

pub(super) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns the last component of a symbolic link's target.
pub(super) fn link_name(link: &Path) -> Option<String> {
    fs::read_link(link).ok().map(|target| file_name(&target))
}
