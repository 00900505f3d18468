//! Controls an agent's wall clock with libfaketime, even while it runs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::agent::Agent;
use crate::skip::fail_missing_dependency;

/// The library that shifts a process's clock.
const LIBRARY: &str = "libfaketime.so.1";

/// Returns the path of the libfaketime library.
///
/// # Panics
/// If it is not installed.
pub fn libfaketime_path() -> String {
    let found = Command::new("find").args(["/usr/lib", "-name", LIBRARY]).output();
    let found = found.expect("find runs").stdout;
    let path = String::from_utf8_lossy(&found).lines().next().map(str::to_owned);
    path.unwrap_or_else(|| fail_missing_dependency("libfaketime.so.1 (package faketime)"))
}

impl Agent {
    /// Gives the agent an adjustable wall clock from the next start on, initially without offset.
    /// The monotonic clock is not affected.
    #[must_use]
    pub fn with_fake_clock(self, library: &str) -> Self {
        self.set_clock_offset("+0s");
        let shift = self.clock_offset_file().display().to_string();
        self.env("LD_PRELOAD", library)
            .env("FAKETIME_TIMESTAMP_FILE", &shift)
            .env("FAKETIME_NO_CACHE", "1")
            .env("DONT_FAKE_MONOTONIC", "1")
    }

    /// Sets the offset of the agent's fake wall clock (see [`Agent::with_fake_clock`]), such as `+120s`
    /// or `-1d`. The offset applies immediately and survives restarts.
    pub fn set_clock_offset(&self, shift: &str) {
        let fresh = self.temp_file_path("clock.new");
        fs::write(&fresh, shift).expect("a folder of the test can be written");
        fs::rename(&fresh, self.clock_offset_file()).expect("a file of the test can be renamed");
    }

    fn clock_offset_file(&self) -> PathBuf {
        self.temp_file_path("clock")
    }
}
