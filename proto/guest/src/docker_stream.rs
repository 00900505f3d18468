//! Docker's multiplexed stream, which carries the output of a command that has no terminal.
//!
//! Each frame has a header of eight bytes: the stream's number, three zeros and a big-endian length
//! (Docker Engine API, "Attach to a container").

use bytes::{Buf as _, Bytes, BytesMut};

use super::console::Channel;

const HEADER_BYTES: usize = 8;

/// The stream is not multiplexed, or ends within a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the engine sent malformed or truncated output")]
pub struct MalformedStreamError;

/// An incremental decoder. It returns parts of a frame, so no length makes it buffer.
#[derive(Debug, Default)]
pub struct Demultiplexer {
    /// The current frame's channel.
    channel: Option<Channel>,
    /// How many bytes of the current frame are still to come.
    remaining: usize,
}

impl Demultiplexer {
    /// Takes the next output from `buffer`. Returns `None` if it needs more bytes.
    ///
    /// # Errors
    /// A header is invalid.
    pub fn decode(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<(Channel, Bytes)>, MalformedStreamError> {
        while self.remaining == 0 && buffer.len() >= HEADER_BYTES {
            self.channel = match buffer.get_u32_le() {
                0 | 1 => Some(Channel::Main),
                // Stream 3 has the daemon's own errors.
                2 | 3 => Some(Channel::Stderr),
                _ => return Err(MalformedStreamError),
            };
            self.remaining = buffer.get_u32() as usize;
        }
        let length = self.remaining.min(buffer.len());
        if length == 0 {
            return Ok(None);
        }
        self.remaining -= length;
        Ok(self.channel.map(|channel| (channel, buffer.split_to(length).freeze())))
    }

    /// Checks the end of the stream, with what is left in the buffer.
    ///
    /// # Errors
    /// A frame is incomplete.
    pub fn finish(&self, buffer: &[u8]) -> Result<(), MalformedStreamError> {
        if self.remaining == 0 && buffer.is_empty() { Ok(()) } else { Err(MalformedStreamError) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &[u8] = b"\x01\0\0\0\0\0\0\x03out\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x03err";

    fn decode_all(stream: &[u8], read_size: usize) -> Result<[Vec<u8>; 2], MalformedStreamError> {
        let mut decoder = Demultiplexer::default();
        let mut buffer = BytesMut::new();
        let mut output = [Vec::new(), Vec::new()];
        for chunk in stream.chunks(read_size) {
            buffer.extend_from_slice(chunk);
            while let Some((channel, data)) = decoder.decode(&mut buffer)? {
                output[channel as usize].extend(data);
            }
        }
        decoder.finish(&buffer).map(|()| output)
    }

    #[test]
    fn output_does_not_depend_on_read_boundaries() {
        for size in 1..=STREAM.len() {
            assert_eq!(decode_all(STREAM, size), Ok([b"out".to_vec(), b"err".to_vec()]));
        }
    }

    #[test]
    fn truncated_or_plain_output_is_an_error() {
        for stream in [&STREAM[..4], &STREAM[..10], b"plain text"] {
            assert_eq!(decode_all(stream, 64), Err(MalformedStreamError));
        }
    }
}
