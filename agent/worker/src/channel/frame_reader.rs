//! Reads a channel of frames as a stream of bytes.

use std::io::{self, Cursor, Read};
use std::sync::mpsc::Receiver;

/// The data of the agent's frames, up to an empty one.
pub(crate) struct FrameReader {
    frames: Receiver<Vec<u8>>,
    frame: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl FrameReader {
    pub(crate) fn new(frames: Receiver<Vec<u8>>) -> Self {
        Self { frames, frame: Cursor::default(), has_ended: false }
    }
}

impl Read for FrameReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.frame.position() == self.frame.get_ref().len() as u64;
        if is_used_up && !self.has_ended {
            let frame = self.frames.recv().map_err(io::Error::other)?;
            self.has_ended = frame.is_empty();
            self.frame = Cursor::new(frame);
        }
        self.frame.read(buffer)
    }
}
