//! Loads and saves the history file.

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_model::resources::history::{FILE_BYTES, History};
use tracing::warn;

/// The name of the file in the data directory.
pub const HISTORY_FILE: &str = "history";

/// Loads the history. A damaged file is renamed, so that it is not overwritten.
///
/// # Errors
/// The file cannot be read or renamed, and must be left alone.
pub(super) fn load(path: &Path) -> io::Result<History> {
    let error = match read(path).map(|bytes| History::decode(&bytes)) {
        Ok(Ok(history)) => return Ok(history),
        Ok(Err(error)) => error,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(History::default()),
        Err(error) => return Err(error),
    };
    let aside = path.with_extension("damaged");
    fs::rename(path, &aside)?;
    warn!(
        "{} cannot be read: {error}; it is kept as {}, and the graphs start empty",
        path.display(),
        aside.display()
    );
    Ok(History::default())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Replaces the file atomically. Its unused part is a hole.
pub(super) fn save(path: &Path, encoded: &[u8]) -> io::Result<()> {
    Replacement::new(path).write_with(|file| {
        file.write_all(encoded)?;
        file.set_len(FILE_BYTES as u64)
    })
}
