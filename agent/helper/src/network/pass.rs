//! One pass over the host's network. The same code compares the host with a plan and changes it, so
//! everything that peerage sets is also watched.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::Write;
use std::path::Path;

use peerage_network::{LinkName, NetworkReport, Plan};
use tracing::info;

use super::error::NetworkError;
use super::observe::{self, Host};
use super::state::{self, State};
use crate::program::{self, ProgramError};

/// The document under which removals are listed, since theirs may be gone.
pub(super) const NO_DOCUMENT: &str = "";

/// Maximum number of commands that a report lists for one document.
const DRIFT_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Lists the changes that the host needs.
    Compare,
    /// Makes them.
    Change,
}

/// The context of a pass, which collects its report.
pub(super) struct Pass<'d> {
    pub(super) mode: Mode,
    pub(super) state_dir: &'d Path,
    /// The host, kept up to date as devices change.
    pub(super) host: Host,
    /// The plan that was confirmed last.
    pub(super) saved: Plan,
    pub(super) state: State,
    pub(super) report: NetworkReport,
    /// The devices whose gateways are new or have a new MAC address.
    pub(super) unannounced: BTreeSet<LinkName>,
    /// The devices that this pass creates.
    pub(super) created: BTreeSet<LinkName>,
    /// The devices that the plan lacks, but that the host's own traffic needs.
    pub(super) kept: BTreeSet<String>,
    /// The state as it is on disk.
    stored_state: Option<State>,
}

impl<'d> Pass<'d> {
    pub(super) fn begin(state_dir: &'d Path, mode: Mode) -> Result<Self, NetworkError> {
        let saved = state::saved_plan(state_dir);
        let stored_state = State::load(state_dir);
        Ok(Self {
            mode,
            state_dir,
            host: Host::observe()?,
            state: stored_state.clone().unwrap_or_else(|| State::of_released_plan(&saved)),
            saved,
            report: NetworkReport::default(),
            unannounced: BTreeSet::new(),
            created: BTreeSet::new(),
            kept: BTreeSet::new(),
            stored_state,
        })
    }

    /// Notes that a document needs a change. Returns whether to make it.
    pub(super) fn needs(&mut self, document: &str, change: &str) -> bool {
        let changes = self.report.drift.entry(document.to_owned()).or_default();
        if changes.len() < DRIFT_MAX {
            changes.insert(change.to_owned());
        }
        self.mode == Mode::Change
    }

    /// Runs a command line that changes the host.
    pub(super) fn change(&mut self, document: &str, line: &str) -> Result<(), ProgramError> {
        if !self.needs(document, line) {
            return Ok(());
        }
        program::change(line)
    }

    /// Like [`change`](Self::change), but a failure becomes the document's problem.
    pub(super) fn change_or_report(&mut self, document: &str, line: &str) {
        let changed = self.change(document, line);
        self.report(document, changed);
    }

    /// Changes a property of a device.
    pub(super) fn set(
        &mut self,
        document: &str,
        name: &LinkName,
        arguments: &str,
    ) -> Result<(), NetworkError> {
        let done = self.change(document, &format!("ip link set dev {name} {arguments}"));
        done.map_err(|why| NetworkError::Set {
            name: name.clone(),
            arguments: arguments.to_owned(),
            why,
        })
    }

    /// Sets a kernel parameter below `/proc/sys/net`, unless the kernel lacks it.
    pub(super) fn set_sysctl(
        &mut self,
        document: &str,
        key: &str,
        value: &str,
    ) -> Result<(), NetworkError> {
        if observe::sysctl(key).is_none_or(|current| current == value) {
            return Ok(());
        }
        // In a container it may be read-only, which no retry changes.
        let file = fs::File::options().write(true).open(Path::new(observe::SYSCTLS).join(key));
        let written = file.and_then(|mut file| {
            if self.needs(document, &format!("sysctl net/{key}={value}")) {
                file.write_all(value.as_bytes())?;
                info!("set the kernel parameter net/{key} to {value}");
            }
            Ok(())
        });
        written.map_err(|error| NetworkError::Sysctl { key: key.to_owned(), error })
    }

    /// Records what users should know about a document that does take effect.
    pub(super) fn warn(&mut self, document: &str, warning: String) {
        self.report.warnings.entry(document.to_owned()).or_insert(warning);
    }

    /// Returns whether a device is missing only because this pass does not change the host.
    pub(super) fn would_create(&self, name: &LinkName) -> bool {
        self.mode == Mode::Compare && self.created.contains(name)
    }

    /// Records a document's problem, unless it has one.
    pub(super) fn add_problem(&mut self, document: &str, why: impl Display) {
        self.report.problems.entry(document.to_owned()).or_insert_with(|| why.to_string());
    }

    /// Records a failure as a document's problem.
    pub(super) fn report(&mut self, document: &str, outcome: Result<(), impl Display>) {
        self.report_all([document], &outcome);
    }

    pub(super) fn report_all(
        &mut self,
        documents: impl IntoIterator<Item = impl AsRef<str>>,
        outcome: &Result<(), impl Display>,
    ) {
        let Err(why) = outcome else { return };
        for document in documents {
            self.add_problem(document.as_ref(), why);
        }
    }

    /// Observes one device again, after this pass has changed it.
    pub(super) fn refresh(&mut self, name: &LinkName) -> Result<(), NetworkError> {
        if self.mode == Mode::Change {
            self.host.devices.insert(name.to_string(), observe::device(name)?);
        }
        Ok(())
    }

    pub(super) fn observe_again(&mut self) -> Result<(), NetworkError> {
        if self.mode == Mode::Change {
            self.host = Host::observe()?;
        }
        Ok(())
    }

    /// Writes the state if it has changed. Call it before a change that only the state can undo.
    pub(super) fn save_state(&mut self) -> Result<(), NetworkError> {
        if self.mode == Mode::Change && self.stored_state.as_ref() != Some(&self.state) {
            self.state.save(self.state_dir)?;
            self.stored_state = Some(self.state.clone());
        }
        Ok(())
    }
}
