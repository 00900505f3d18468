//! Why an archive cannot be decoded.

use std::io;

use peerage_types::text::NotText;

/// The cause inside the `io::Error` of a decoder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ArchiveError {
    #[error("it ends before all of its data")]
    Truncated,
    #[error("a checksum in it is wrong")]
    Checksum,
    #[error("a header in it is invalid")]
    Header,
    #[error("compressed data in it is invalid")]
    Compression,
    #[error("it has a block twice, or beyond the end of its disk")]
    Position,
    #[error("it describes more data than peerage accepts")]
    TooLarge,
    #[error("a configuration in it cannot be read, since {0}")]
    Text(NotText),
}

impl From<ArchiveError> for io::Error {
    fn from(error: ArchiveError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

pub(crate) fn require(condition: bool, error: ArchiveError) -> io::Result<()> {
    if condition { Ok(()) } else { Err(error.into()) }
}
