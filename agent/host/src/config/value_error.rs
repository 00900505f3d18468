//! The error for a configuration value that cannot be parsed.

use peerage_swim::overlay::{ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN};
use peerage_types::links::LinkError;

use super::{OFF, PORT};

/// Why the value of a key is invalid. [`super::ConfigError`] adds the key and its layer.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message describes it")]
pub enum ValueError {
    #[error("expected ADDRESS:PORT, such as 0.0.0.0:{PORT} or [::]:{PORT}, not {text:?}")]
    Listen { text: String },
    #[error("expected ADDRESS:PORT such as [::]:{}, auto or off, not {text:?}", PORT + 1)]
    WebListen { text: String },
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("{text:?} is not an IP address, or a network such as 10.0.0.0/24")]
    Proxy { text: String },
    #[error("use a number from {ACTIVE_VIEW_MIN} to {ACTIVE_VIEW_MAX}")]
    Connections,
    #[error("use a number from 1 to {max}")]
    Limit { max: u64 },
    #[error("it must be a table of engines, or \"{OFF}\" to disable all")]
    EngineTable,
    #[error("{0}")]
    UnknownEngine(String),
    #[error("{name} must be an absolute path, or \"{OFF}\"")]
    EngineSocket { name: String },
    #[error("qemu has no socket to configure: the only valid value is \"{OFF}\"")]
    QemuSocket,
}
