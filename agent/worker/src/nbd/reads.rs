//! Pipelined reads: the next buffer is requested before the previous one is full, so that the server's
//! queue does not run empty between two buffers.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::ops::Range;

use super::{
    CHUNK_DATA, CHUNK_HOLE, CHUNK_NONE, CMD_READ, Chunk, HOLE_SIZE_BYTES, NbdClient, OFFSET_BYTES,
    decode_number, encode_request, invalid, require,
};

/// A buffer that is being filled.
pub(super) struct ReadBuffer {
    pub(super) bytes: Vec<u8>,
    /// The requests that still lack their last chunk, by cookie.
    pending: BTreeMap<u64, PendingRead>,
}

struct PendingRead {
    /// The offset in the export.
    offset: u64,
    /// The request's part of the buffer, until its content has arrived.
    unfilled: Option<Range<usize>>,
}

impl NbdClient {
    /// Returns `bytes`, filled from its start with the contents of the ranges.
    pub(crate) fn read(&mut self, ranges: &[Range<u64>], bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut buffer = self.start_read(ranges, bytes)?;
        self.finish_read(&mut buffer, None)?;
        Ok(buffer.bytes)
    }

    /// Requests all ranges at once. Their contents will be stored back to back in `bytes`.
    pub(super) fn start_read(
        &mut self,
        ranges: &[Range<u64>],
        bytes: Vec<u8>,
    ) -> io::Result<ReadBuffer> {
        let mut requests = Vec::new();
        let mut pending = BTreeMap::new();
        let mut start = 0;
        for range in ranges {
            let cookie = self.next_read_cookie;
            self.next_read_cookie += 1;
            requests.extend(encode_request(CMD_READ, cookie, range.clone()));
            let end = start + (range.end - range.start) as usize;
            pending.insert(cookie, PendingRead { offset: range.start, unfilled: Some(start..end) });
            start = end;
        }
        self.stream.write_all(&requests)?;
        Ok(ReadBuffer { bytes, pending })
    }

    /// Receives chunks until `oldest` is full. Replies can come in any order, so some may be for `next`.
    pub(super) fn finish_read(
        &mut self,
        oldest: &mut ReadBuffer,
        mut next: Option<&mut ReadBuffer>,
    ) -> io::Result<()> {
        while !oldest.pending.is_empty() {
            let chunk = self.next_chunk()?;
            match &mut next {
                Some(next) if next.pending.contains_key(&chunk.cookie) => {
                    self.receive_read_chunk(&chunk, next)?;
                }
                _ => self.receive_read_chunk(&chunk, oldest)?,
            }
        }
        Ok(())
    }

    fn receive_read_chunk(&mut self, chunk: &Chunk, buffer: &mut ReadBuffer) -> io::Result<()> {
        let read = buffer.pending.get_mut(&chunk.cookie).ok_or_else(invalid)?;
        let is_only_end = chunk.is_last && chunk.kind == CHUNK_NONE && chunk.length == 0;
        if !is_only_end {
            let part = read.unfilled.take().ok_or_else(invalid)?;
            self.receive_content(chunk, read.offset, &mut buffer.bytes[part])?;
        }

        // A request can still fail after its data, so each needs a last chunk of its own.
        if chunk.is_last {
            require(read.unfilled.is_none())?;
            buffer.pending.remove(&chunk.cookie);
        }
        Ok(())
    }

    /// Fills `part` from a chunk of data or a hole, which must start at `offset` and fit exactly.
    fn receive_content(&mut self, chunk: &Chunk, offset: u64, part: &mut [u8]) -> io::Result<()> {
        let chunk_offset = decode_number(&self.receive(OFFSET_BYTES)?);
        require(chunk_offset == offset)?;
        match chunk.kind {
            CHUNK_DATA => {
                require(chunk.length == OFFSET_BYTES + part.len() as u64)?;
                self.stream.read_exact(part)
            }
            CHUNK_HOLE => {
                require(chunk.length == OFFSET_BYTES + HOLE_SIZE_BYTES)?;
                let hole_size = decode_number(&self.receive(HOLE_SIZE_BYTES)?);
                require(hole_size == part.len() as u64)?;
                part.fill(0);
                Ok(())
            }
            _ => Err(invalid()),
        }
    }
}
