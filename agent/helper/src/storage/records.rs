//! The helper's files about storages: credentials, and what it has set up and must later remove.

use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_helper_proto::NewFile;

use crate::files::run_blocking;
use crate::files::write::FileDraft;
use crate::host_config::{install_if_changed, remove_if_exists};

/// Directory for credentials, and for the record of the options with which each storage was
/// mounted.
pub(crate) const STATE_DIR: &str = "/etc/peerage/storage";

/// Returns the path of a state file for the mount at `folder`. It is keyed by directory because a
/// storage that was recreated elsewhere briefly has two mounts.
pub(crate) fn state_file_path(folder: &str, extension: &str) -> PathBuf {
    Path::new(STATE_DIR).join(format!("{}.{extension}", folder.trim_matches('/').replace('/', "+")))
}

/// Returns the IDs of the storages that have a record with this extension, in any order.
pub(crate) fn recorded_ids(extension: &str) -> Vec<String> {
    let entries = fs::read_dir(STATE_DIR).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|name| Some(name.strip_suffix(extension)?.to_owned())).collect()
}

/// Writes `text` to a file, or removes the file if it is `None`. Returns whether anything changed.
pub(crate) async fn write_or_remove(
    file: PathBuf,
    text: Option<String>,
    mode: u32,
) -> io::Result<bool> {
    run_blocking(file, move |path| {
        let Some(text) = text else { return remove_if_exists(path) };
        let file = NewFile { path: path.into(), text, mode, ..NewFile::default() };
        install_if_changed(FileDraft::new(Path::new("/"), file)?)
    })
    .await
}
