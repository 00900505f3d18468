//! Converts `hands.toml`, the former name of the allowlist, into the `helper.toml` beside it.
//!
//! Whichever process of root first reads the allowlist does that, so it needs no package's script.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::{Replacement, rename_durably};
use peerage_types::text::strip_bom;
use toml::{Table, Value};
use tracing::{debug, info};

use super::file::read_root_owned_file;
use crate::allowlist_error::AllowlistError;

const CURRENT: &str = "helper.toml";
const FORMER: &str = "hands.toml";

/// The keys whose lists are combined if both files have them.
const SET_KEYS: [&str; 5] = ["folder", "folders", "list", "power", "types"];

/// Returns the file that a `--config` means, which may name a former file that was converted.
pub(crate) fn current_path(path: &Path) -> PathBuf {
    if path.ends_with(FORMER) && matches!(path.try_exists(), Ok(false)) {
        return path.with_file_name(CURRENT);
    }
    path.to_owned()
}

/// Returns the text of the allowlist at `path`, with all that a former file beside it allows. If this
/// process cannot write the result, the former file stays for one that can.
///
/// # Errors
/// A file cannot be read or parsed, or the two contradict each other.
pub(crate) fn read_converted(path: &Path) -> Result<String, AllowlistError> {
    let path = &current_path(path);
    let former_path = path.with_file_name(FORMER);
    let lock = match File::open(&former_path) {
        Ok(lock) if path.ends_with(CURRENT) => lock,
        _ => return read_root_owned_file(path),
    };
    // Any user who may read the file can hold this lock, so nothing waits for it.
    let is_locked = lock.try_lock().is_ok();
    let former = read_root_owned_file(&former_path)?;
    let current = read_root_owned_file(path)?;

    let mut merged = parse(&former, &former_path)?;
    let has_entries = !merged.is_empty();
    merge_tables(&mut merged, parse(&current, path)?).map_err(|key| {
        AllowlistError::Invalid(format!(
            "{} and {} set different values for {key}: remove one of them",
            former_path.display(),
            path.display()
        ))
    })?;

    let text = merge_texts(&current, &former, &merged);
    if !is_locked {
        return Ok(text);
    }
    match save(&text, path, &former_path, has_entries) {
        Ok(()) => info!("converted {} into {}", former_path.display(), path.display()),
        Err(error) => debug!(%error, "the former allowlist is not converted yet"),
    }
    Ok(text)
}

/// Returns a text that means `merged`. It keeps the comments, and with them what `deny` has disabled.
fn merge_texts(current: &str, former: &str, merged: &Table) -> String {
    let current = strip_bom(current);
    let mut former: String = strip_bom(former).lines().map(|line| format!("{line}\n")).collect();
    // An earlier conversion may have written the file, and failed to rename the former one.
    if current.contains(&former) {
        former.clear();
    }

    for text in [join(current, &former), join(&former, current), current.to_owned()] {
        if text.parse::<Table>().is_ok_and(|table| table == *merged) {
            return text;
        }
    }
    let old_lines = former.lines().chain(current.lines());
    let comments: Vec<&str> = old_lines.filter(|line| line.starts_with('#')).collect();
    format!("{merged}\n{}\n", comments.join("\n"))
}

/// Fails while a former file beside `path` would allow again what an edit of `path` withdraws.
pub(crate) fn check_converted(path: &Path) -> io::Result<()> {
    let Ok(former) = fs::canonicalize(path.with_file_name(FORMER)) else { return Ok(()) };
    if !path.ends_with(CURRENT) || fs::canonicalize(path).is_ok_and(|current| current == former) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} cannot be converted: move its entries into {CURRENT}, and delete it",
        former.display()
    )))
}

fn join(first: &str, second: &str) -> String {
    if second.is_empty() { first.to_owned() } else { format!("{first}\n{second}") }
}

fn parse(text: &str, path: &Path) -> Result<Table, AllowlistError> {
    text.parse().map_err(|error| {
        AllowlistError::Invalid(format!("{} cannot be parsed: {error}", path.display()))
    })
}

/// Writes the merged allowlist, and renames the former file. `has_entries` says whether that has
/// any key.
fn save(text: &str, path: &Path, former_path: &Path, has_entries: bool) -> io::Result<()> {
    let former_mode = fs::metadata(former_path)?.mode();
    let mut mode = fs::metadata(path).map_or(former_mode, |metadata| metadata.mode()) & 0o777;
    if has_entries {
        // The entries of hooks can have secrets, so group and others get no more than the former
        // file gave them.
        mode &= former_mode | 0o700;
    }
    let target = fs::canonicalize(path).unwrap_or(path.to_owned());
    // One name may be a link to the other.
    if target == fs::canonicalize(former_path)? {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    Replacement::new(target).mode(mode).write(text.as_bytes())?;
    rename_durably(former_path, &former_path.with_extension("toml.converted"))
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
                for item in more {
                    if !existing.contains(&item) {
                        existing.push(item);
                    }
                }
            }
            _ => return Err(key),
        }
    }
    Ok(())
}
