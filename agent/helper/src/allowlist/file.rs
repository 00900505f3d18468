//! Reads the allowlist's file.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::allowlist_error::AllowlistError;
use crate::files::nofollow::is_trusted_uid;

/// Reads a file that only root can write. A missing file counts as empty.
pub(super) fn read_root_owned_file(path: &Path) -> Result<String, AllowlistError> {
    match read_with_metadata(path) {
        Ok(None) => Ok(String::new()),
        Ok(Some((text, metadata)))
            if is_trusted_uid(metadata.uid()) && metadata.mode() & 0o022 == 0 =>
        {
            Ok(text)
        }
        Ok(Some(_)) => Err(AllowlistError::Invalid(format!(
            "{} is writable by users other than root, so it is ignored",
            path.display()
        ))),
        Err(error) => {
            Err(AllowlistError::Invalid(format!("{} cannot be read: {error}", path.display())))
        }
    }
}

fn read_with_metadata(path: &Path) -> io::Result<Option<(String, Metadata)>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let metadata = file.metadata()?;
    Ok(Some((io::read_to_string(file)?, metadata)))
}
