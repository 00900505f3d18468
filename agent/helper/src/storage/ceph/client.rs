//! Runs Ceph's programs `ceph`, `rados` and `rbd`. By default, they would wait for a cluster without end.

use std::time::Duration;

use peerage_base::process::{Output, RunError, Runner};
use tokio::process::Command;

use super::error::CephError;
use super::urgency;
use crate::program::{clean_command, require_installed};

/// Ceph's log would mix with the program's error.
const OPTIONS: [&str; 2] = ["--log-to-stderr=false", "--err-to-stderr=false"];

/// A backstop for a program. Removing or rolling back an image takes a request for each object.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

const OUTPUT_BYTES_MAX: u64 = 256 << 20;

/// A user of a cluster. Its options name the file with the key, and never have the key itself.
#[derive(Debug, Clone)]
pub struct CephClient {
    pub(super) options: Vec<String>,
}

impl CephClient {
    /// Returns the command for `argv`, which starts with the program.
    ///
    /// # Errors
    /// The program is not installed.
    pub fn command(&self, argv: &[&str]) -> Result<Command, CephError> {
        let program = argv.first().copied().unwrap_or_default();
        require_installed(program).map_err(CephError::other)?;
        let mut command = clean_command(program);
        command.args(&argv[1..]).args(OPTIONS).args(urgency::timeout_options()).args(&self.options);
        Ok(command)
    }

    /// Runs a program, and returns its standard output.
    ///
    /// # Errors
    /// It has failed.
    pub fn run(&self, argv: &[&str], input: &[u8]) -> Result<Vec<u8>, CephError> {
        urgency::run_unless_known(&self.options, argv, || self.run_program(argv, input))
    }

    fn run_program(&self, argv: &[&str], input: &[u8]) -> Result<Vec<u8>, CephError> {
        let command = self.command(argv)?;
        let program = argv[0];
        let runner = Runner::new(command, PROGRAM_TIMEOUT).input(input);
        let Output { status, stdout, stderr, .. } = runner
            .capture_blocking(OUTPUT_BYTES_MAX)
            .map_err(|error: RunError| CephError::other(format!("{program}: {error}")))?;
        if status.success() {
            return Ok(stdout);
        }
        // `rados` reports a missing key on its standard output.
        let printed = if stderr.is_empty() { stdout } else { stderr };
        Err(CephError::from_output(program, status.code(), &String::from_utf8_lossy(&printed)))
    }

    /// Runs a program with `--format json`, and returns the first value that it prints.
    ///
    /// # Errors
    /// It has failed, or printed something else.
    pub fn query<T: serde::de::DeserializeOwned>(&self, argv: &[&str]) -> Result<T, CephError> {
        let output = self.run(&[argv, &["--format", "json"]].concat(), &[])?;
        match serde_json::Deserializer::from_slice(&output).into_iter().next() {
            Some(Ok(value)) => Ok(value),
            _ => {
                Err(CephError::other(format!("the output of `{}` cannot be read", argv.join(" "))))
            }
        }
    }
}
