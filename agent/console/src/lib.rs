//! The transport of consoles: their WebSocket, flow control, relaying and pseudo-terminals.
//!
//! A console has two endpoints, the client and a process that the privileged helper starts, with
//! one or two agents between them as relays. This crate has what they share. It knows nothing of
//! clusters, engines or permissions. [`peerage_api::duplex`] defines the messages. Uploads of
//! images use the same transport.

mod attachment;
mod endpoint;
pub mod handshake;
mod hang_up;
mod process;
pub mod relay;
mod resume;
mod socket;
#[cfg(test)]
mod tests;
mod traffic;

pub use attachment::{Attachment, read_chunk, serve_attachment};
pub use endpoint::{CHUNK_BYTES, Endpoint};
pub use hang_up::{HANG_UP_GRACE, end_processes};
pub use process::AttachedProcess;
pub use relay::{RelayEnd, relay};
pub use resume::{Connection, Reconnect, resumable};
pub use socket::{MessageSocket, Role, SocketError};
pub use traffic::Traffic;
