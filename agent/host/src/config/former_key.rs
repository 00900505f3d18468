//! Converts the key `hands` of a configuration file to `helper`.
//!
//! The agent cannot write its configuration, so the helper rewrites the file when it starts. Until then,
//! the agent converts what it reads.

use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::{fs, io};

use figment::value::Dict;
use peerage_base::atomic_file::Replacement;
use peerage_types::text::strip_bom;

const FORMER: &str = "hands";
const CURRENT: &str = "helper";

/// Leaves a value that contradicts the current key, so that it is reported.
pub(super) fn convert_values(values: &mut Dict) {
    let Some(socket) = values.get(FORMER).cloned() else { return };
    if *values.entry(CURRENT.to_owned()).or_insert(socket.clone()) == socket {
        values.remove(FORMER);
    }
}

/// Renames the key in a file, and keeps all else, including its owner and mode.
///
/// # Errors
/// The file has the key, and cannot be replaced.
pub fn convert_file(path: &Path) -> io::Result<()> {
    let Ok(text) = fs::read_to_string(path) else { return Ok(()) };
    let mut converted = String::new();
    for line in text.split_inclusive('\n') {
        let is_former = line
            .split_once('=')
            .is_some_and(|(key, _)| strip_bom(key).trim().trim_matches(['"', '\'']) == FORMER);
        converted += &if is_former { line.replacen(FORMER, CURRENT, 1) } else { line.to_owned() };
    }
    if converted == text || converted.parse::<toml::Table>().is_err() {
        return Ok(());
    }

    let path = fs::canonicalize(path)?;
    let metadata = fs::metadata(&path)?;
    Replacement::new(path).mode(metadata.mode() & 0o777).write_with(|file| {
        fchown(&*file, Some(metadata.uid()), Some(metadata.gid()))?;
        io::Write::write_all(file, converted.as_bytes())
    })
}
