//! Reads the documents for `settings apply` and `diff` from a file, stdin or a directory tree.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_api::settings::Document;
use peerage_api::settings::formats::{DocumentFileFormat, parse_detecting_format};
use peerage_api::{ApiError, ByteSize, ErrorCode};

use super::Console;
use crate::client::source::{decode, input_name, is_standard_stream, read_within};

/// Maximum size of the input, in bytes. Far above the size of an export of all settings.
const INPUT_BYTES_MAX: u64 = 1_000_000_000;

/// Reads the documents at `input`. Input that is too large is rejected before it is parsed.
pub(super) fn read_documents(
    input: &Path,
    console: &mut Console,
) -> Result<Vec<Document>, ApiError> {
    let files = match !is_standard_stream(input) && input.is_dir() {
        true => settings_files(input)?,
        false => vec![input.to_owned()],
    };
    let mut bytes_left = INPUT_BYTES_MAX;
    let mut documents = Vec::new();
    for file in files {
        let bytes = read_within(&file, bytes_left, console)?.ok_or_else(|| {
            let message =
                format!("{} is larger than {}", input_name(input), ByteSize(INPUT_BYTES_MAX));
            ApiError::new(ErrorCode::TooLarge, message).hint("split it")
        })?;
        bytes_left -= bytes.len() as u64;
        let text = decode(&file, &bytes)?;
        let name = input_name(&file);
        documents.extend(match DocumentFileFormat::from_extension(&file) {
            Some(format) => format.read(&text, &name)?,
            None => parse_detecting_format(&text, &name)?,
        });
    }
    Ok(documents)
}

/// Lists the TOML, YAML and JSON files in a directory and its subdirectories, sorted by path.
/// Hidden directories such as `.git` are skipped.
fn settings_files(root: &Path) -> Result<Vec<PathBuf>, ApiError> {
    let mut files = Vec::new();
    let mut pending = vec![root.to_owned()];
    let mut visited = BTreeSet::new();
    while let Some(directory) = pending.pop() {
        let unreadable = |error: io::Error| {
            let message = format!("cannot read {}: {error}", directory.display());
            ApiError::new(ErrorCode::BadRequest, message)
        };
        // A symlink can lead to a directory a second time.
        if !visited.insert(directory.canonicalize().map_err(unreadable)?) {
            continue;
        }
        for entry in fs::read_dir(&directory).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            // The lock files of Emacs and the resource forks of macOS.
            let is_litter = name.starts_with(".#") || name.starts_with("._");
            if path.is_dir() {
                if !name.starts_with('.') {
                    pending.push(path);
                }
            } else if !is_litter && DocumentFileFormat::from_extension(&path).is_some() {
                files.push(path);
            } else if !is_litter && !path.exists() {
                // It may stand for a directory whose documents `--prune` would remove.
                return Err(unreadable(io::Error::other(format!("{name} is a broken symlink"))));
            }
        }
    }
    if files.is_empty() {
        let message = format!("{} contains no settings files", root.display());
        let hint = "their names end with .toml, .yaml, .yml or .json";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint));
    }
    files.sort();
    Ok(files)
}
