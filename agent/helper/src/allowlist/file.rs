//! Reads the allowlist's file.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Reads a file that only root can write. A missing file counts as empty.
///
/// # Errors
/// The file cannot be read, or another user can write it.
pub(super) fn read_root_owned_file(path: &Path) -> Result<String, String> {
    let unreadable = |error| format!("{} cannot be read: {error}", path.display());
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        opened => opened.map_err(unreadable)?,
    };
    let metadata = file.metadata().map_err(unreadable)?;
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(unreadable)?;
    let own_uid = rustix::process::geteuid().as_raw();
    if ![0, own_uid].contains(&metadata.uid()) || metadata.mode() & 0o022 != 0 {
        return Err(format!(
            "{} is writable by users other than root, so it is ignored",
            path.display()
        ));
    }
    Ok(text)
}
