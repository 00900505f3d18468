//! Converts the errors of system calls and of other programs into `VmError`, which the agent
//! receives.

use std::fmt::Display;
use std::io::{self, ErrorKind};

use peerage_guest::vm::{VmError, VmErrorKind, printable};
use peerage_helper::program::run_with;
use peerage_vm::archive::ArchiveError;
use peerage_vm::{Result, fail};
use tracing::warn;

pub(crate) trait AtPath<T> {
    /// Adds the path to an error.
    fn at(self, path: impl Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> AtPath<T> for std::result::Result<T, E> {
    fn at(self, path: impl Display) -> Result<T> {
        let error: io::Error = match self {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        match error.kind() {
            ErrorKind::NotFound => fail!(NotFound, "{path} does not exist"),
            ErrorKind::AlreadyExists => fail!(Exists, "{path} already exists"),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                fail!(Failed, "{path} cannot be written, because its storage is full")
            }
            ErrorKind::PermissionDenied => fail!(
                Failed,
                "access to {path} is denied: check its \
                permissions; an NFS export needs no_root_squash"
            ),
            _ => fail!(Failed, "{path}: {error}"),
        }
    }
}

pub(crate) trait OrLog {
    /// Logs the error of a step that the operation can do without.
    fn or_log(self, message: &str);
}

impl<T, E: Display> OrLog for std::result::Result<T, E> {
    fn or_log(self, message: &str) {
        if let Err(error) = self {
            warn!(%error, "{message}");
        }
    }
}

/// Turns the error that something does not exist into `None`.
pub(crate) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind == VmErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Marks an error that may have left a journal behind, so that the agent starts a recovery.
pub(crate) fn interrupted(error: VmError) -> VmError {
    VmErrorKind::Interrupted.error(error)
}

/// Returns the error of a cleanup that follows a commit.
pub(crate) fn cleanup_failed(why: VmError) -> VmError {
    VmErrorKind::Interrupted.error(format_args!(
        "the change is made, but its cleanup has failed and will be retried: {why}"
    ))
}

/// Returns the error of an operation that `cause` has ended, and whose undo has failed too.
pub(crate) fn undo_failed(cause: &VmError, why: &VmError) -> VmError {
    VmErrorKind::Interrupted.error(format_args!(
        "{cause}; undoing the operation has failed too, and will be retried: {why}"
    ))
}

/// Runs a program, and returns its output.
pub(crate) fn run(argv: &[&str]) -> Result<String> {
    run_with(argv, "", &[]).map_err(|why| VmErrorKind::Failed.error(why))
}

/// Converts the error of a decoder, which may carry a complete one.
pub(crate) fn damaged(name: &str, error: io::Error) -> VmError {
    let why = match error.downcast::<VmError>() {
        Ok(complete) => return complete,
        Err(error) if error.raw_os_error().is_some() => {
            return VmErrorKind::Failed.error(format_args!("{name}: {error}"));
        }
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            ArchiveError::Truncated.to_string()
        }
        Err(error) => printable(error),
    };
    VmErrorKind::Invalid
        .error(format_args!("{name} is damaged or incomplete ({why}): copy or export it again"))
}

/// Returns the error for a command of peerage that libvirt runs, if its arguments are wrong.
pub(crate) fn invalid_arguments() -> VmError {
    VmErrorKind::Invalid.error("only libvirt runs this command")
}
