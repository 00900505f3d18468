//! Writes files as root, without following the links of other users.

mod attributes;
pub mod nofollow;
pub(crate) mod write;

use std::io;
use std::path::{Path, PathBuf};

use peerage_base::task::spawn_blocking;

/// Prefixes an error's message with the path that it is about.
pub(crate) fn error_at(path: impl AsRef<Path>, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.as_ref().display()))
}

/// Runs `step` with `path` on a blocking thread, and prefixes its error with that path.
pub(crate) async fn run_blocking<T: Send + 'static>(
    path: impl Into<PathBuf>,
    step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let path = path.into();
    let done = spawn_blocking(move || step(&path).map_err(|error| error_at(&path, error)));
    done.await.map_err(io::Error::other)?
}
