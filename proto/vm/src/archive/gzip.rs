//! Decodes gzip, including the concatenated members that parallel compressors write.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

const GZIP_FIRST_BYTE: u8 = 0x1f;

/// Returns a reader of the original data.
pub fn gzip(input: impl BufRead) -> impl Read {
    GzipMembers(Some(GzDecoder::new(input)))
}

/// Like gzip(1), and unlike flate2's `MultiGzDecoder`, this ignores other data after the last member.
/// OpenWrt appends a signature there.
struct GzipMembers<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for GzipMembers<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let has_next = member.get_mut().fill_buf()?.first() == Some(&GZIP_FIRST_BYTE);
            self.0 = match self.0.take() {
                Some(finished) if has_next => Some(GzDecoder::new(finished.into_inner())),
                _ => None,
            };
        }
        Ok(0)
    }
}
