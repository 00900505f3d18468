//! The error of a request. The response has its message.

use std::io;

use peerage_engines::EngineError;
use peerage_helper_proto::{CertRequestError, CommandError};

use crate::allowlist_error::AllowlistError;
use crate::network::NetworkError;
use crate::program::ProgramError;
use crate::storage::StorageError;

/// Why the helper has not carried out a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// It is incomplete or malformed.
    #[error("{0}")]
    Invalid(String),
    /// The agent has hung up while the request waited.
    #[error("{0}")]
    Disconnected(String),
    #[error("{0}")]
    TimedOut(String),
    /// A subprocess, a job or a hook has failed.
    #[error("{0}")]
    Process(String),
    #[error(transparent)]
    Allowlist(#[from] AllowlistError),
    #[error(transparent)]
    Certificate(#[from] CertRequestError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
