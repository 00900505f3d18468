//! Runs the default package commands in steps: refresh, check for removals, install.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::UpdateError;
use super::manager::{DefaultCommand, PackageManager, error_line, is_lock_conflict, to_ms};
use super::refresh_record::RefreshRecord;
use crate::files::error_at;

/// How long another program, such as apt-daily, may hold a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(300);
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(3);

/// What a job needs to know if its command is about packages.
#[derive(Serialize, Deserialize)]
pub(crate) struct PackageJob {
    pub(crate) allows_removals: bool,
    pub(crate) refresh_record: PathBuf,
}

/// A program that has failed.
pub(crate) struct RunFailure {
    pub(crate) why: String,
    /// The end of its output.
    pub(crate) output: String,
}

impl PackageJob {
    /// Refreshes the lists, and checks what the command would remove. `run` runs a program. Returns
    /// the command line that installs the updates, if the command does that.
    pub(crate) async fn prepare(
        &self,
        (manager, command): (PackageManager, DefaultCommand),
        run: &impl AsyncFn(Vec<String>) -> Result<(), RunFailure>,
    ) -> Result<Option<String>, UpdateError> {
        let before_ms = RefreshRecord::load(&self.refresh_record).refreshed_ms(manager.lists_ms());
        let error = Self::run_when_unlocked(&manager.refresh_line(), run).await.err();
        let complete_ms = if error.is_some() { before_ms } else { Some(to_ms(SystemTime::now())) };
        let record = RefreshRecord { complete_ms, error: error.map(|error| error.to_string()) };
        // A failed refresh is recorded too, and its error takes precedence over that of the save.
        let saved = record.save(&self.refresh_record);
        if let Some(why) = record.error {
            return Err(UpdateError::Refresh { why });
        }
        saved.map_err(|error| error_at(&self.refresh_record, error))?;
        if command == DefaultCommand::Refresh {
            return Ok(None);
        }
        if !self.allows_removals {
            let removals = manager.simulate(command).await?.removals;
            if !removals.is_empty() {
                return Err(UpdateError::Removals(removals));
            }
        }
        Ok(Some(manager.install_line(command, self.allows_removals)))
    }

    /// Runs a command line, and repeats it while another program holds a lock.
    pub(crate) async fn run_when_unlocked(
        line: &str,
        run: &impl AsyncFn(Vec<String>) -> Result<(), RunFailure>,
    ) -> Result<(), UpdateError> {
        info!("running `{line}`");
        let started = Instant::now();
        loop {
            let Err(failure) = run(line.split_whitespace().map(str::to_owned).collect()).await
            else {
                return Ok(());
            };
            if !is_lock_conflict(&failure.output) || started.elapsed() > LOCK_TIMEOUT {
                return Err(UpdateError::Command(match error_line(&failure.output) {
                    "" => failure.why,
                    line => format!("{}: {line}", failure.why),
                }));
            }
            sleep(LOCK_RETRY_DELAY).await;
        }
    }

    /// Returns a file for `APT_CONFIG` that keeps apt from removing packages in an edited command,
    /// unless that is allowed.
    pub(crate) fn apt_config(&self, state_dir: &Path) -> Result<Option<String>, UpdateError> {
        if self.allows_removals {
            return Ok(None);
        }
        let file = state_dir.join("apt.conf");

        fs::write(&file, "APT::Get::Remove \"false\";\n")
            .map_err(|error| error_at(&file, error))?;
        Ok(Some(file.display().to_string()))
    }
}
