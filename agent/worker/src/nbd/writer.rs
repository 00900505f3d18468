//! Writes to an NBD export, with several requests in flight.

use std::io::{self, Write as _};
use std::ops::Range;

use super::{CHUNK_HEADER_BYTES, CHUNK_NONE, NbdClient, decode_number, encode_request, require};

const CMD_WRITE: u32 = 1;
const CMD_FLUSH: u32 = 3;
const CMD_WRITE_ZEROES: u32 = 6;

/// A server may answer a request without data in the simple form, even if it has structured replies.
const SIMPLE_MAGIC: u64 = 0x6744_6698;
const SIMPLE_REPLY_BYTES: u64 = 16;

/// QEMU serves this many requests of one client at once.
const IN_FLIGHT_MAX: u64 = 16;

/// The server may reorder writes, so those between two flushes must not overlap.
pub(crate) struct NbdWriter {
    client: NbdClient,
    sent: u64,
    answered: u64,
}

impl NbdWriter {
    pub(crate) fn new(client: NbdClient) -> Self {
        Self { client, sent: 0, answered: 0 }
    }

    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.request(CMD_WRITE, offset..offset + data.len() as u64)?;
        self.client.stream.write_all(data)
    }

    pub(crate) fn write_zeros(&mut self, range: Range<u64>) -> io::Result<()> {
        self.request(CMD_WRITE_ZEROES, range)
    }

    /// Makes all writes durable.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        // A flush covers only the writes that have been answered.
        self.wait_until_in_flight(0)?;
        self.request(CMD_FLUSH, 0..0)?;
        self.wait_until_in_flight(0)
    }

    fn request(&mut self, command: u32, range: Range<u64>) -> io::Result<()> {
        self.wait_until_in_flight(IN_FLIGHT_MAX - 1)?;
        self.sent += 1;
        self.client.stream.write_all(&encode_request(command, self.sent, range))
    }

    fn wait_until_in_flight(&mut self, count: u64) -> io::Result<()> {
        while self.sent - self.answered > count {
            let mut header = self.client.receive(SIMPLE_REPLY_BYTES)?;
            if decode_number(&header[..4]) != SIMPLE_MAGIC {
                header.extend(self.client.receive(CHUNK_HEADER_BYTES - SIMPLE_REPLY_BYTES)?);
                let chunk = self.client.parse_chunk(&header)?;
                require(chunk.kind == CHUNK_NONE && chunk.is_last && chunk.length == 0)?;
            } else if let errno @ 1.. = decode_number(&header[4..8]) {
                return Err(io::Error::from_raw_os_error(errno as i32));
            }
            self.answered += 1;
        }
        Ok(())
    }

    pub(crate) fn close(self) {
        self.client.close();
    }
}
