//! Reads the documents for `settings apply` and `diff` from a file, stdin or a directory tree.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_api::apply::APPLY_BYTES_MAX;
use peerage_api::formats::{DocumentFileFormat, parse_detecting_format};
use peerage_api::settings::Document;
use peerage_api::{ApiError, ByteSize, ErrorCode};

use super::Console;
use crate::source::{decode, input_name, is_standard_stream, read_within};

/// Maximum size of the input for one write, in bytes. It allows for the indentation of an export.
const INPUT_BYTES_MAX: u64 = 4 * APPLY_BYTES_MAX as u64;

/// Maximum size of the input with `--parts`, in bytes. Far above the size of all settings.
const PARTS_INPUT_BYTES_MAX: u64 = 1 << 30;

const PARTS_HINT: &str = "`apply --parts 1000` writes them in parts of so many documents; each part \
                          is then written whole or not at all";

/// Reads the documents at `input`. Input that is too large is rejected before it is parsed.
pub(super) fn read_documents(
    input: &Path,
    in_parts: bool,
    console: &mut Console,
) -> Result<Vec<Document>, ApiError> {
    let files = match !is_standard_stream(input) && input.is_dir() {
        true => settings_files(input)?,
        false => vec![input.to_owned()],
    };
    let bytes_max = if in_parts { PARTS_INPUT_BYTES_MAX } else { INPUT_BYTES_MAX };
    let (mut bytes_left, mut content_bytes, mut documents) = (bytes_max, 0, Vec::new());
    for file in files {
        let bytes = read_within(&file, bytes_left, console)?.ok_or_else(|| {
            let message = format!("{} is larger than {}", input_name(input), ByteSize(bytes_max));
            ApiError::new(ErrorCode::TooLarge, message).hint(if in_parts {
                "split it"
            } else {
                PARTS_HINT
            })
        })?;
        bytes_left -= bytes.len() as u64;
        let (text, name) = (decode(&file, bytes)?, input_name(&file));
        content_bytes += text.split_ascii_whitespace().map(str::len).sum::<usize>();
        if !in_parts && content_bytes > APPLY_BYTES_MAX {
            return Err(too_large_error(content_bytes));
        }
        documents.extend(match DocumentFileFormat::from_extension(&file) {
            Some(format) => format.read(&text, &name)?,
            None => parse_detecting_format(&text, &name)?,
        });
    }
    Ok(documents)
}

/// Returns the error for documents of `size` bytes, which do not fit into one write.
pub(super) fn too_large_error(size: usize) -> ApiError {
    let (size, limit) = (ByteSize::from(size), ByteSize::from(APPLY_BYTES_MAX));
    let message = format!("these documents are {size}, and {limit} can be written at once");
    ApiError::new(ErrorCode::TooLarge, message).hint(PARTS_HINT)
}

/// Lists the TOML, YAML and JSON files in a directory and its subdirectories, sorted by path.
/// Hidden directories such as `.git` are skipped.
fn settings_files(root: &Path) -> Result<Vec<PathBuf>, ApiError> {
    let (mut files, mut pending, mut visited) =
        (Vec::new(), vec![root.to_owned()], BTreeSet::new());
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
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            // The lock files of Emacs and the resource forks of macOS.
            let is_litter = name.starts_with(".#") || name.starts_with("._");
            if path.is_dir() {
                pending.extend((!name.starts_with('.')).then_some(path));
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
