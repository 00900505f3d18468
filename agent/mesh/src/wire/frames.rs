//! Stream framing: one kind byte, then frames with a four-byte big-endian length prefix.
//!
//! The length is checked before allocating, and the buffer grows as data arrives, so a peer that
//! announces a long frame and sends little of it costs little memory.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use peerage_cluster::wire::StreamKind;
use quinn::{ConnectionError, ReadError, WriteError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(crate) const PREFIX_BYTES: usize = 4;

/// Minimum step by which the read buffer grows, in bytes. Once more has arrived, the step is
/// [`STEP_TIMES`] times the bytes received.
const STEP_BYTES: usize = 64 * 1024;
const STEP_TIMES: usize = 4;

/// Why reading or writing a frame failed. The stream is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the size limit; none of it was read or written.
    #[error("a frame of {found} bytes exceeds the limit of {bound}")]
    TooLong {
        /// The length of the frame.
        found: usize,
        /// The size limit.
        bound: usize,
    },
    /// The stream ended within a frame.
    #[error("the stream ended in the middle of a frame")]
    CutShort,
    /// The stream or its connection failed.
    #[error(transparent)]
    Stream(io::Error),
}

impl FrameError {
    /// Returns the connection error, if the stream failed because its connection was lost.
    pub(crate) fn connection_error(&self) -> Option<&ConnectionError> {
        let Self::Stream(error) = self else { return None };
        let cause = error.get_ref()?;
        match (cause.downcast_ref(), cause.downcast_ref()) {
            (Some(ReadError::ConnectionLost(cause)), _)
            | (_, Some(WriteError::ConnectionLost(cause))) => Some(cause),
            _ => None,
        }
    }
}

/// Why a stream was not opened.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    Stream(#[from] WriteError),
}

/// Returns a stream's kind byte without allocating.
pub(crate) fn kind_byte(kind: StreamKind) -> Bytes {
    static BYTES: [u8; 256] = {
        let mut bytes = [0; 256];
        let mut value = 0;
        while value < 256 {
            bytes[value] = value as u8;
            value += 1;
        }
        bytes
    };
    let at = usize::from(kind.byte());
    Bytes::from_static(&BYTES[at..=at])
}

/// Appends a frame to a buffer. The caller must have checked its size.
pub(crate) fn put_frame(buffer: &mut BytesMut, frame: &[u8]) {
    buffer.put_slice(&length_prefix(frame));
    buffer.put_slice(frame);
}

fn length_prefix(frame: &[u8]) -> [u8; PREFIX_BYTES] {
    u32::try_from(frame.len()).expect("bounds of frames are far below 4 GiB").to_be_bytes()
}

/// Writes one frame of at most `max_bytes` and leaves the stream open.
///
/// # Errors
/// [`FrameError::TooLong`] before anything is written, or a stream error.
pub async fn write_frame<S>(
    stream: &mut S,
    frame: &[u8],
    max_bytes: usize,
) -> Result<(), FrameError>
where
    S: AsyncWrite + Unpin,
{
    if frame.len() > max_bytes {
        return Err(FrameError::TooLong { found: frame.len(), bound: max_bytes });
    }
    // Two writes do not cause two packets, because QUIC buffers both before it sends.
    stream.write_all(&length_prefix(frame)).await.map_err(FrameError::Stream)?;
    stream.write_all(frame).await.map_err(FrameError::Stream)
}

/// Reads one frame of at most `max_bytes`. Returns `None` if the stream ends at a frame boundary.
///
/// # Errors
/// [`FrameError`]; a partially read frame is lost.
pub async fn read_frame<S>(stream: &mut S, max_bytes: usize) -> Result<Option<Bytes>, FrameError>
where
    S: AsyncRead + Unpin,
{
    let mut prefix = [0; PREFIX_BYTES];
    let mut filled = 0;
    while filled < PREFIX_BYTES {
        match stream.read(&mut prefix[filled..]).await.map_err(FrameError::Stream)? {
            0 if filled == 0 => return Ok(None),
            0 => return Err(FrameError::CutShort),
            count => filled += count,
        }
    }
    let length = u32::from_be_bytes(prefix) as usize;
    if length > max_bytes {
        return Err(FrameError::TooLong { found: length, bound: max_bytes });
    }
    let mut frame = BytesMut::new();
    while frame.len() < length {
        let step = (length - frame.len()).min(STEP_BYTES.max(STEP_TIMES * frame.len()));
        frame.reserve(step);
        let mut spare = (&mut frame).limit(step);
        if stream.read_buf(&mut spare).await.map_err(FrameError::Stream)? == 0 {
            return Err(FrameError::CutShort);
        }
    }
    Ok(Some(frame.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_read_back_in_order_and_then_end() {
        let mut wire = Vec::new();
        let long = vec![7; 3 * STEP_BYTES + 1];
        for frame in [b"".as_slice(), b"one", &long] {
            write_frame(&mut wire, frame, long.len()).await.unwrap();
        }
        let mut rest = wire.as_slice();
        for frame in [b"".as_slice(), b"one", &long] {
            assert_eq!(read_frame(&mut rest, long.len()).await.unwrap().unwrap(), frame);
        }
        assert!(read_frame(&mut rest, long.len()).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn oversized_frame_is_rejected_before_io() {
        let mut wire = Vec::new();
        let error = write_frame(&mut wire, &[0; 9], 8).await.unwrap_err();
        assert!(matches!(error, FrameError::TooLong { found: 9, bound: 8 }));
        assert!(wire.is_empty());
        let mut claimed = [0xff, 0xff, 0xff, 0xff, 1].as_slice();
        let error = read_frame(&mut claimed, 8).await.unwrap_err();
        assert!(matches!(error, FrameError::TooLong { bound: 8, .. }));
        assert_eq!(claimed, [1]);
    }

    #[tokio::test]
    async fn truncated_frame_is_an_error() {
        for cut in 1..7 {
            let mut wire = &[0, 0, 0, 3, b'a', b'b', b'c'][..cut];
            assert!(matches!(read_frame(&mut wire, 8).await, Err(FrameError::CutShort)), "{cut}");
        }
    }
}
