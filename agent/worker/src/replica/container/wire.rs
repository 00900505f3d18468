//! The messages of a round that are neither changes nor stored.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use peerage_vm::container::ContainerSpec;
use rmp_serde::decode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::container::tree::changes::{Digest, IndexedFile};

/// Maximum size of a message from the source, in bytes. The largest has a file's extended attributes.
pub(super) const MESSAGE_BYTES_MAX: u64 = 16 << 20;

/// The agent ends a data connection that stays silent.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The only step of a round.
#[derive(Serialize, Deserialize)]
pub(super) struct Opening {
    /// The lowest format that can express the spec.
    pub(super) format: u32,
    pub(super) spec: ContainerSpec,
    pub(super) storage: Option<String>,
    pub(super) every_s: u32,
}

/// A part of the target's index.
#[derive(Serialize, Deserialize)]
pub(super) enum Listed {
    File(Digest, IndexedFile),
    Progress,
    End,
}

/// Writes messages to a buffered connection.
pub(super) struct Output<W> {
    output: W,
    flushed_at: Instant,
}

impl<W: Write> Output<W> {
    pub(super) fn new(output: W) -> Self {
        Self { output, flushed_at: Instant::now() }
    }

    pub(super) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.output.write_all(&rmp_serde::to_vec(message).map_err(io::Error::other)?)
    }

    pub(super) fn send_now(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.send(message)?;
        self.flushed_at = Instant::now();
        self.output.flush()
    }

    /// Sends a message that means nothing, if the connection may have been silent for long.
    pub(super) fn keep_alive(&mut self, message: &impl Serialize) -> io::Result<()> {
        if self.flushed_at.elapsed() < SILENCE_MAX { Ok(()) } else { self.send_now(message) }
    }
}

/// Reads a message. One that cannot be decoded is an error of the kind `InvalidData`.
pub(super) fn read<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    rmp_serde::from_read(input).map_err(|error| match error {
        decode::Error::InvalidMarkerRead(error) | decode::Error::InvalidDataRead(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    })
}
