//! Reads the text files that commands take as input.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use peerage_api::{ApiError, ErrorCode, text};

/// Reads a text file of at most `bytes_max` bytes and decodes it, accepting the text encodings of
/// other operating systems too.
pub(super) fn read_text_file(path: &Path, bytes_max: u64) -> Result<String, ApiError> {
    let read_error = |why: &dyn std::fmt::Display| {
        ApiError::new(ErrorCode::BadRequest, format!("cannot read {}: {why}", path.display()))
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| read_error(&error))?;
    if bytes.len() as u64 > bytes_max {
        return Err(read_error(&format_args!("it has more than {bytes_max} bytes")));
    }
    text::decode_text(bytes).map_err(|error| read_error(&error))
}
