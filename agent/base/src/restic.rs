//! Runs restic on the repository of a storage.
//!
//! Its secrets are in anonymous files of this process, so a crash leaves none behind.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use peerage_settings::field_problem::FieldProblem;
use peerage_storage::{ResticInvocation, ResticRepository};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::process::{RunError, Runner};

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Enough for the list of 100,000 snapshots, and for a backup of the cluster's configuration.
const OUTPUT_BYTES_MAX: u64 = 512 << 20;

/// Why restic has failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ResticError {
    #[error("{}", .0.message)]
    Invalid(FieldProblem),
    #[error("restic is not installed: install the packages restic and fuse3")]
    NotInstalled,
    #[error("restic has failed: {0}")]
    Run(RunError),
    #[error(
        "the server has no restic repository at this address: if it was lost, remove the storage and add it again"
    )]
    NoRepository,
    #[error(
        "the password does not open the restic repository: set `password` to that in the recovery kit"
    )]
    WrongPassword,
    #[error("another task has locked the restic repository")]
    Locked,
    #[error("restic has failed: {0}")]
    Failed(String),
}

impl From<FieldProblem> for ResticError {
    fn from(problem: FieldProblem) -> Self {
        Self::Invalid(problem)
    }
}

impl From<io::Error> for ResticError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotInstalled,
            _ => Self::Run(error.into()),
        }
    }
}

impl ResticError {
    /// Reads the standard error of a failed run. Before 0.17, every failure has the exit code 1, so
    /// only the text distinguishes them.
    pub fn from_stderr(stderr: &[u8]) -> Self {
        let text = String::from_utf8_lossy(stderr);
        let is_missing = ["does not exist", "no such file", "(404)", "404 Not Found"]
            .iter()
            .any(|words| text.contains(words))
            // S3 also says of an unknown access key that it does not exist.
            && !text.contains("in our records");
        if text.contains("wrong password or no key found") {
            Self::WrongPassword
        } else if text.contains("repository is already locked") {
            Self::Locked
        } else if is_missing && text.contains("Is there a repository at the following location?") {
            Self::NoRepository
        } else {
            // The question is followed by the address, in which restic 0.14 shows a REST login.
            let cause = text.split("Is there a repository").next().unwrap_or_default();
            let mut lines: Vec<&str> = cause.lines().filter(|line| !line.is_empty()).collect();
            lines.dedup();
            Self::Failed(format!("{:.600}", lines[lines.len().saturating_sub(3)..].join("; ")))
        }
    }
}

/// A repository, with the files that hold its secrets.
pub struct Restic {
    invocation: ResticInvocation,
    _files: Vec<File>,
}

impl Restic {
    /// Prepares to run restic. It does not contact the server.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn new(repository: &ResticRepository) -> Result<Self, ResticError> {
        let mut files = Vec::new();
        let invocation = repository.invocation::<ResticError>(|text| {
            let descriptor =
                memfd_create("restic", MemfdFlags::CLOEXEC).map_err(io::Error::from)?;
            let mut file = File::from(descriptor);
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(text.as_bytes())?;
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            files.push(file);
            Ok(path)
        })?;
        Ok(Self { invocation, _files: files })
    }

    /// Makes restic keep its cache in `dir`. Otherwise it has none.
    #[must_use]
    pub fn with_cache(mut self, dir: &str) -> Self {
        self.invocation.variables.push(("RESTIC_CACHE_DIR", dir.to_owned()));
        self
    }

    /// Returns the command with these arguments. It works for as long as `self` exists.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let ResticInvocation { arguments: options, variables } = &self.invocation;
        let mut command = Command::new("restic");
        command.env_clear().env("PATH", SEARCH_PATH).envs(variables.iter().cloned()).args(options);
        if !variables.iter().any(|(name, _)| *name == "RESTIC_CACHE_DIR") {
            command.arg("--no-cache");
        }
        command.args(arguments);
        command
    }

    /// Runs restic, and returns its standard output. It blocks, so no asynchronous task may call it.
    ///
    /// # Errors
    /// restic has failed, or has exceeded `timeout`.
    pub fn run(&self, arguments: &[&str], timeout: Duration) -> Result<Vec<u8>, ResticError> {
        self.run_with_input(arguments, &[], timeout)
    }

    /// Like [`run`](Self::run), with `input` as restic's standard input.
    pub fn run_with_input(
        &self,
        arguments: &[&str],
        input: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, ResticError> {
        let runner = Runner::new(self.command(arguments).into(), timeout).input(input);
        match runner.capture_blocking(OUTPUT_BYTES_MAX) {
            Ok(output) if output.status.success() => Ok(output.stdout),
            Ok(output) => Err(ResticError::from_stderr(&output.stderr)),
            Err(RunError::Spawn(error)) => Err(error.into()),
            Err(error) => Err(ResticError::Run(error)),
        }
    }
}
