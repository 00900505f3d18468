//! Reads the allowlist's files, and merges `helper.toml` with a `hands.toml` beside it.
//!
//! Version 0.1 reads `hands.toml`. Upgraded hosts still have that file, and configuration
//! management may write it at any time, so neither file may hide the other.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

/// The TOML keys whose arrays are concatenated when both allowlist files define them.
const SET_KEYS: [&str; 5] = ["folder", "folders", "list", "power", "types"];

/// Returns the path of the legacy file that is read together with `path`, if there is one.
pub(super) fn legacy_path(path: &Path) -> Option<PathBuf> {
    (path.file_name()? == "helper.toml").then(|| path.with_file_name("hands.toml"))
}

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

/// Merges two TOML documents.
///
/// # Errors
/// They give different values for a key that is not one of [`SET_KEYS`].
pub(super) fn merge_toml(first: &str, second: &str) -> Result<String, String> {
    let parse = |text: &str| text.parse::<Table>().map_err(|error| error.to_string());
    let mut merged = parse(first)?;
    merge_tables(&mut merged, parse(second)?)
        .map_err(|key| format!("they set different values for {key}: remove one of them"))?;
    Ok(merged.to_string())
}

/// Adds the entries of `other` to `table`, or returns the dotted key of a conflict.
fn merge_tables(table: &mut Table, other: Table) -> Result<(), String> {
    for (key, value) in other {
        match (table.get_mut(&key), value) {
            (None, value) => drop(table.insert(key, value)),
            (Some(existing), value) if *existing == value => {}
            (Some(Value::Table(existing)), Value::Table(more)) => {
                merge_tables(existing, more).map_err(|inner| format!("{key}.{inner}"))?;
            }
            (Some(Value::Array(existing)), Value::Array(more))
                if SET_KEYS.contains(&key.as_str()) =>
            {
                existing.extend(more);
            }
            _ => return Err(key),
        }
    }
    Ok(())
}
