//! The agent's frames as a stream of bytes, whose size and checksum are verified.

use std::io::{self, Cursor, Read};
use std::sync::mpsc::Receiver;

use aws_lc_rs::digest::{Context, SHA256, SHA512};
use data_encoding::HEXLOWER;
use peerage_guest::vm::{ImageImport, ImageRef};
use peerage_vm::{Result, fail};

use crate::channel::frame_reader::FrameReader;

/// The file as it was shipped.
pub(super) struct Input<'a> {
    order: &'a ImageImport,
    /// What has been peeked at, and not read yet.
    head: Cursor<Vec<u8>>,
    frames: FrameReader,
    bytes_read: u64,
    /// The hash for the expected checksum, if there is one.
    hash: Option<Context>,
}

impl<'a> Input<'a> {
    pub(super) fn new(order: &'a ImageImport, frames: Receiver<Vec<u8>>) -> Self {
        let hash = order
            .checksum
            .as_ref()
            .map(|checksum| Context::new(if checksum.is_sha512() { &SHA512 } else { &SHA256 }));
        Self {
            order,
            head: Cursor::default(),
            frames: FrameReader::new(frames),
            bytes_read: 0,
            hash,
        }
    }

    /// Returns up to `length` of the first bytes, before any is read.
    pub(super) fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        self.frames.by_ref().take(length as u64).read_to_end(self.head.get_mut())?;
        Ok(self.head.get_ref())
    }

    /// Checks the size and the checksum, once everything has been read.
    pub(super) fn verify(self, image: &ImageRef) -> Result<()> {
        let length = self.bytes_read;
        if let Some(size) = self.order.size
            && size != length
        {
            fail!(Failed, "{image} should have {size} bytes, but {length} have arrived");
        }

        let Some(expected) = &self.order.checksum else { return Ok(()) };
        let Some(hash) = self.hash else { return Ok(()) };
        let actual = HEXLOWER.encode(hash.finish().as_ref());
        if actual != expected.as_str() {
            let algorithm = expected.algorithm();
            fail!(
                Invalid,
                "the {algorithm} of the file for {image} is {actual}, but should be {expected}: it \
                 is damaged, or is another version"
            );
        }
        Ok(())
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.head.by_ref().chain(&mut self.frames).read(buffer)?;
        self.bytes_read += length as u64;
        if let Some(hash) = &mut self.hash {
            hash.update(&buffer[..length]);
        }
        Ok(length)
    }
}
