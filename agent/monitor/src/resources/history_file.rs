//! Loads and saves the history file, and beside it the file with the statistics of VMs.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::Replacement;
use peerage_monitor_proto::resources::history::{FILE_BYTES, History};
use tracing::warn;

/// The name of the file in the data directory.
pub const HISTORY_FILE: &str = "history";

/// Maximum size of the file with the statistics of VMs, whose series are wider.
const VM_FILE_BYTES_MAX: usize = 2 * FILE_BYTES;

fn vm_file(path: &Path) -> PathBuf {
    path.with_file_name("vm-history")
}

/// Loads the history at `path`, and that of the VMs' statistics.
pub(super) fn load_all(path: &Path) -> io::Result<(History, History)> {
    Ok((load(path, FILE_BYTES)?, load(&vm_file(path), VM_FILE_BYTES_MAX)?))
}

/// Loads one history. A damaged file is renamed, so that it is not overwritten.
///
/// # Errors
/// The file cannot be read or renamed, and must be left alone.
fn load(path: &Path, bytes_max: usize) -> io::Result<History> {
    let error = match read(path, bytes_max).map(|bytes| History::decode(&bytes)) {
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

fn read(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Replaces the file atomically. Its unused part is a hole.
pub(super) fn save(path: &Path, encoded: &[u8]) -> io::Result<()> {
    Replacement::new(path).write_with(|file| {
        file.write_all(encoded)?;
        file.set_len(FILE_BYTES as u64)
    })
}

/// Replaces the file with the statistics of VMs, beside the history file at `path`. A node without
/// any has no such file.
pub(super) fn save_vm_history(path: &Path, history: &History) -> io::Result<()> {
    let file = vm_file(path);
    if *history != History::default() {
        return Replacement::new(&file).write(&history.encode());
    }
    if file.exists() { fs::remove_file(&file) } else { Ok(()) }
}
