//! Duplex operations, whose response is a WebSocket (RFC 6455), and their messages.
//!
//! A binary message is a channel's number followed by data. A text message is a [`Control`] as
//! JSON. The same messages cross the mesh and the helper's descriptor.
//!
//! Flow control is end to end, with a window as in SSH (RFC 4254, section 5.2). A browser cannot
//! stop reading a WebSocket, and unread data would use up the window of a QUIC connection that
//! replication shares.

use bytes::Bytes;
use peerage_guest::console::{Channel, ConsoleRequest, TerminalSize};
use serde::{Deserialize, Serialize};

use super::{ApiError, Kind, Shape};

/// How many bytes of data each side may send that the other has not acknowledged.
pub const WINDOW_BYTES: usize = 128 * 1024;

/// Maximum size of a message, in bytes. The longest command fits even if every byte is escaped.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;

/// The response of an operation that upgrades its connection to a WebSocket.
#[derive(Debug)]
pub struct Duplex;

impl Shape for Duplex {
    type Output = ();
    const KIND: Kind = Kind::Raw;
}

/// A message in either direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Input or output. It is never empty.
    Data(Channel, Bytes),
    /// Anything else.
    Control(Control),
}

/// A message that is not data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Control {
    /// The client's first message.
    Open(ConsoleRequest),
    /// The console is ready.
    Opened {
        /// The ID of its task.
        task: String,
        /// Whether it gives root on the host, and so depends on the privilege `node.shell`.
        host_access: bool,
    },
    /// A download begins.
    File {
        /// The size of a file, in bytes. The tar archive of a folder has none.
        size: Option<u64>,
    },
    /// The client's terminal has a new size.
    Resize(TerminalSize),
    /// The client's input has ended.
    Eof,
    /// The user is present, so the idle timeout of their web session starts again.
    Activity,
    /// The sender has consumed data, so the receiver may send as much more.
    Ack {
        /// The number of bytes since the previous acknowledgement.
        bytes: u32,
    },
    /// The server is alive. A browser does not show WebSocket pings to its scripts.
    Keepalive,
    /// The guest was migrated. The console ends next, and can be opened again on its new node.
    Moved {
        /// The ID of that node.
        node: String,
    },
    /// The console has ended, and all output was sent.
    Exit {
        /// The command's exit code. A serial port or a screen has none.
        code: Option<u8>,
    },
    /// The console could not be opened, or was cut off.
    Error(ApiError),
    /// A message of a newer version, which is ignored.
    #[serde(other)]
    Unknown,
}

/// A violation of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// A binary message has no data, or an unknown channel.
    #[error("a binary message must be the byte 0 or 1, followed by data")]
    Data,
    /// A text message is not a [`Control`].
    #[error("a text message cannot be parsed: {0}")]
    Control(String),
    /// The peer ignores flow control.
    #[error("more data was sent or acknowledged than the window of {WINDOW_BYTES} bytes allows")]
    Window,
    /// The client has not started with [`Control::Open`].
    #[error("the first message must have the type `open`")]
    NotOpened,
}

impl Message {
    /// Decodes a binary message.
    pub fn from_binary(bytes: &Bytes) -> Result<Self, ProtocolError> {
        match bytes[..] {
            [0, _, ..] => Ok(Self::Data(Channel::Main, bytes.slice(1..))),
            [1, _, ..] => Ok(Self::Data(Channel::Stderr, bytes.slice(1..))),
            _ => Err(ProtocolError::Data),
        }
    }

    /// Decodes a text message.
    pub fn from_text(text: &str) -> Result<Self, ProtocolError> {
        let control = serde_json::from_str(text);
        control
            .map(Self::Control)
            .map_err(|error| ProtocolError::Control(format!("{:.200}", error.to_string())))
    }
}

impl From<Control> for Message {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different versions, browsers and scripts exchange these.
    #[test]
    fn control_messages_keep_their_encoding() {
        for line in include_str!("duplex.golden").lines() {
            let Ok(Message::Control(control)) = Message::from_text(line) else { panic!("{line}") };
            assert_eq!(serde_json::to_string(&control).unwrap(), line);
        }
    }

    #[test]
    fn unknown_type_is_ignored_but_unknown_option_is_not() {
        assert_eq!(Message::from_text(r#"{"type":"later","x":1}"#), Ok(Control::Unknown.into()));
        assert!(Message::from_text(r#"{"type":"open","user":"nobody"}"#).is_err());
    }
}
