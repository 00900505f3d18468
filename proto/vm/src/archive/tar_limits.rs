//! The limits under which an untrusted tar archive is parsed.

use std::cell::Cell;
use std::io::{self, Read};

/// Maximum number of members of all archives in a file.
pub const MEMBERS_MAX: usize = 10_000;

/// Maximum size of the headers of one member of a tar archive, in bytes. The parser keeps long names
/// and the map of a sparse file in memory.
pub const TAR_HEADER_BYTES_MAX: u64 = 8 << 20;

/// A reader that fails once a budget of bytes, which its owner can renew, is used up.
pub struct BudgetedReader<'a> {
    /// The source of the bytes.
    pub input: &'a mut dyn Read,
    /// How many more bytes may be read.
    pub budget: &'a Cell<u64>,
}

impl Read for BudgetedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let Some(remaining) = self.budget.get().checked_sub(length as u64) else {
            return Err(io::Error::other("a header of the archive is too large"));
        };
        self.budget.set(remaining);
        Ok(length)
    }
}
