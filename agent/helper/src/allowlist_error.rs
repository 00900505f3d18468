//! The errors of the allowlist.

use std::io;
use std::path::PathBuf;

use peerage_guest::GuestError;

/// Why the allowlist cannot be read or edited, or refuses a request.
#[derive(Debug, thiserror::Error)]
pub enum AllowlistError {
    /// A file is unreadable or invalid. The message names it.
    #[error("{0}")]
    Invalid(String),
    /// It does not permit a request. The message says how root allows it.
    #[error("{0}")]
    NotAllowed(String),
    /// It permits an engine that the host does not have.
    #[error("{0}")]
    NoEngine(String),
    /// The table is spelled in a way that cannot be edited line by line.
    #[error("cannot edit [{table}] in {}: it is an inline table or has dotted keys", file.display())]
    Layout {
        /// The file.
        file: PathBuf,
        /// The dotted key of the table.
        table: String,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {error}", file.display())]
    Write {
        /// The file.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

impl From<AllowlistError> for GuestError {
    fn from(error: AllowlistError) -> Self {
        Self::NotAllowed(error.to_string())
    }
}
