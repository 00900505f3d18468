//! Reversible changes to configuration files.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::{Replacement, sync_parent_dir};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::UplinkError;

pub(crate) const PUBLIC: u32 = 0o644;
pub(crate) const PRIVATE: u32 = 0o600;

/// The first line of each file that setup creates.
pub(crate) const HEADER: &str =
    "# Written by `peerage setup`. `peerage setup --undo` removes it.\n";

/// A file's content before and after a change. `None` means that the file does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileChange {
    pub(crate) path: PathBuf,
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
    pub(crate) mode: u32,
    /// Whether it holds a program's state, which may change at any time, and not configuration.
    pub(crate) is_state: bool,
}

impl FileChange {
    /// Plans to give `path` this content. A new file gets `mode`, and a symbolic link is followed.
    pub(crate) fn new(
        path: impl AsRef<Path>,
        after: Option<String>,
        mode: u32,
    ) -> Result<Self, UplinkError> {
        let path = fs::canonicalize(&path).unwrap_or_else(|_| path.as_ref().to_owned());
        let mode =
            fs::metadata(&path).map_or(mode, |metadata| metadata.permissions().mode() & 0o777);
        Ok(Self { before: read_optional(&path)?, path, after, mode, is_state: false })
    }

    pub(crate) fn into_state(self) -> Self {
        Self { is_state: true, ..self }
    }

    pub(crate) fn reversed(&self) -> Self {
        Self { before: self.after.clone(), after: self.before.clone(), ..self.clone() }
    }

    pub(crate) fn write(&self) -> Result<(), UplinkError> {
        info!("applying the change: {}", self.describe());
        match &self.after {
            Some(text) => write(&self.path, text, self.mode),
            None => remove(&self.path),
        }
    }

    pub(crate) fn describe(&self) -> String {
        let verb = match (&self.before, &self.after) {
            (_, None) => "remove",
            (None, _) => "create",
            _ => "change",
        };
        format!("{verb} {}", self.path.display())
    }
}

pub(crate) fn read(path: &Path) -> Result<String, UplinkError> {
    fs::read_to_string(path).map_err(UplinkError::at(path))
}

pub(crate) fn read_optional(path: impl AsRef<Path>) -> Result<Option<String>, UplinkError> {
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(UplinkError::at(path)(error)),
    }
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &str) -> Result<Option<T>, UplinkError> {
    let Some(text) = read_optional(path)? else { return Ok(None) };
    serde_json::from_str(&text).map_err(|error| UplinkError::at(path)(error.into()))
}

pub(crate) fn to_json(path: &str, value: &impl Serialize) -> Result<String, UplinkError> {
    serde_json::to_string_pretty(value).map_err(|error| UplinkError::at(path)(error.into()))
}

pub(crate) fn write_json(path: &str, value: &impl Serialize) -> Result<(), UplinkError> {
    write(path, &to_json(path, value)?, PRIVATE)
}

/// Returns the entries of a directory in order, or none if it cannot be read.
pub(crate) fn list(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

pub(crate) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Creates a directory and its parents durably.
pub(crate) fn create_dir(dir: &Path) -> Result<(), UplinkError> {
    let missing = Vec::from_iter(dir.ancestors().take_while(|ancestor| !ancestor.exists()));
    DirBuilder::new().recursive(true).mode(0o755).create(dir).map_err(UplinkError::at(dir))?;
    missing.into_iter().try_for_each(sync_parent_dir).map_err(UplinkError::at(dir))
}

/// Replaces a file atomically and durably.
pub(crate) fn write(path: impl AsRef<Path>, text: &str, mode: u32) -> Result<(), UplinkError> {
    let path = path.as_ref();
    if let Some(dir) = path.parent() {
        create_dir(dir)?;
    }
    // Network managers skip hidden files, so one that a crash leaves does no harm.
    let temp_path = path.with_file_name(format!(".{}.peerage", file_name(path)));
    let written = Replacement::new(path).temp_path(temp_path).write_with(|file| {
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())
    });
    written.map_err(UplinkError::at(path))
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(path: impl AsRef<Path>) -> Result<(), UplinkError> {
    let path = path.as_ref();
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent_dir(path)).map_err(UplinkError::at(path)),
    }
}
