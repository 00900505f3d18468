//! The buffer sizes of a session, which trade latency and memory against throughput.

use peerage_api::duplex::WINDOW_BYTES;

/// What a session carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// A console.
    Interactive,
    /// A file.
    Bulk,
}

impl Traffic {
    /// tungstenite clears this buffer before each read, so a large one slows keystrokes.
    pub(crate) const fn read_buffer_bytes(self) -> usize {
        match self {
            Self::Interactive => 8 * 1024,
            Self::Bulk => 128 * 1024,
        }
    }

    /// Returns how much a resumable stream sends ahead of its peer's count. For a file, that is the
    /// receive window of a QUIC stream in the mesh.
    pub(crate) const fn window_bytes(self) -> usize {
        match self {
            Self::Interactive => WINDOW_BYTES,
            Self::Bulk => 1024 * 1024,
        }
    }
}
