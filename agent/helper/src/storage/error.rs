//! The failures of storages.

use std::io;

use peerage_base::restic::ResticError;
use peerage_helper_proto::CommandError;
use peerage_settings::field_problem::FieldProblem;

use crate::allowlist_error::AllowlistError;
use crate::program::ProgramError;

/// Why a storage cannot be set up or used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Its settings, or the request, are invalid.
    #[error("{0}")]
    Invalid(String),
    /// Its server, disk or pool is missing, or does not answer.
    #[error("{0}")]
    Unreachable(String),
    /// Its server no longer knows the mounted directory (`ESTALE`).
    #[error("{0}")]
    StaleHandle(String),
    /// It answers, but cannot be used as its settings ask.
    #[error("{0}")]
    Unusable(String),
    /// Another mount has its directory.
    #[error("{0}")]
    Conflict(String),
    /// Its systemd unit cannot be set up, started or stopped.
    #[error("{0}")]
    Unit(String),
    /// The allowlist does not permit its location.
    #[error(transparent)]
    Allowlist(#[from] AllowlistError),
    /// `systemctl` has failed.
    #[error(transparent)]
    Systemctl(#[from] CommandError),
    /// Another program is missing or has failed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// restic has failed.
    #[error(transparent)]
    Restic(#[from] ResticError),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<FieldProblem> for StorageError {
    fn from(problem: FieldProblem) -> Self {
        Self::Invalid(problem.message)
    }
}
