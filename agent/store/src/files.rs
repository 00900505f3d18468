//! File helpers for the data directory, which open only regular files and never follow symbolic
//! links.
//!
//! Anyone who ever had write access to the directory could have planted a link, which would make
//! the agent read or overwrite its target.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::OFlags;
use sha2::{Digest, Sha256};

/// Maximum size of a small file, such as the key or `node.about`, in bytes.
const SMALL_BYTES_MAX: u64 = 4096;

/// Opens a regular file.
///
/// # Errors
/// Any I/O error; `ELOOP` for a symbolic link, and `InvalidInput` for a non-regular file.
pub(super) fn open_regular_file(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    // Without NONBLOCK, a FIFO at this path would block the agent forever.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits();
    let file = options.custom_flags(flags.cast_signed()).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a plain file"));
    }
    Ok(file)
}

pub(super) fn open_for_reading(path: &Path) -> io::Result<File> {
    open_regular_file(path, OpenOptions::new().read(true))
}

/// Creates a file that only this user can read. Fails if it exists.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    open_regular_file(path, OpenOptions::new().write(true).create_new(true).mode(0o600))
}

/// Reads a small file, or returns `None` if it does not exist.
pub(super) fn read_small_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match open_for_reading(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(SMALL_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether `path` exists. A dangling symbolic link counts as existing.
pub(super) fn exists(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns `text` followed by a checksum line. The checksum also covers `purpose`, so that one kind
/// of file cannot pass as another.
pub(super) fn with_checksum(purpose: &str, text: &str) -> String {
    format!("{text}check {}\n", checksum(purpose, text))
}

/// Returns the text of a small file if its checksum is valid.
pub(super) fn verify_checksum<'t>(purpose: &str, file: &'t [u8]) -> Option<&'t str> {
    let file = std::str::from_utf8(file).ok()?;
    let (text, sum) = file.split_at(file.strip_suffix('\n')?.rfind("check ")?);
    (sum.strip_prefix("check ")?.strip_suffix('\n')? == checksum(purpose, text)).then_some(text)
}

fn checksum(purpose: &str, text: &str) -> String {
    let hash = Sha256::new().chain_update(purpose).chain_update([0]).chain_update(text).finalize();
    data_encoding::HEXLOWER.encode(&hash[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_detects_every_bit_flip_and_truncation() {
        let whole = with_checksum("node.key", "peerage\nseed 00ff\n");
        assert_eq!(verify_checksum("node.key", whole.as_bytes()), Some("peerage\nseed 00ff\n"));
        assert_eq!(
            verify_checksum("node.about", whole.as_bytes()),
            None,
            "a file is what its name says"
        );
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify_checksum("node.key", &bytes), None, "bit {bit}");
        }
        for len in 0..whole.len() {
            assert_eq!(verify_checksum("node.key", &whole.as_bytes()[..len]), None, "cut to {len}");
        }
    }

    #[test]
    fn symlinks_and_fifos_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let link = dir.path().join("link");
        fs::write(&target, "kept").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let refused =
            open_regular_file(&link, OpenOptions::new().read(true).write(true)).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(rustix::io::Errno::LOOP.raw_os_error()));
        let pipe = dir.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).unwrap();
        assert_eq!(read_small_file(&pipe).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
