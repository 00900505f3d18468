//! The files below `/run` by which the guard, the hook and the workers coordinate. They end with the
//! boot, as do the leases and the processes that they are about.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, optional};
use crate::state::StateDir;

const DIR: &str = "/run/peerage-failover";

/// The extension of a [`GuardMark`] is this and its lease's version, so that the guard, which takes
/// no lock, cannot remove a later mark.
const GUARD_PREFIX: &str = "guard-";

/// A start that has not ended after this time has lost its libvirtd.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// An empty file about one VM.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flag {
    /// A start has passed the hook, and has neither succeeded nor failed.
    Starting,
    /// The guard has killed its writers.
    Killed,
    /// The guard has failed the pending I/O since the last writer ended.
    Drained,
    /// The VM was stopped on purpose, and its lease record does not say so yet.
    Stopped,
}

impl Flag {
    fn extension(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Killed => "killed",
            Self::Drained => "drained",
            Self::Stopped => "stopped",
        }
    }
}

/// Has the guard watch over a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardMark {
    /// The name of the VM's lockspace.
    pub(crate) lockspace: String,
    /// The directory of its storage.
    pub(crate) storage_root: String,
    /// The version of its lease.
    pub(crate) lease_version: u64,
}

impl GuardMark {
    fn extension(&self) -> String {
        format!("{GUARD_PREFIX}{}", self.lease_version)
    }
}

pub(crate) struct Marks(pub(crate) StateDir);

impl Marks {
    /// Returns the directory, which need not exist.
    pub(crate) fn existing() -> Self {
        Self(StateDir(DIR.into()))
    }

    pub(crate) fn create() -> Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(DIR).at(DIR)?;
        Ok(Self::existing())
    }

    pub(crate) fn has(&self, id: &VmId, flag: Flag) -> Result<bool> {
        self.0.has(id, flag.extension())
    }

    pub(crate) fn set(&self, id: &VmId, flag: Flag) -> Result<()> {
        let path = self.0.path(id, flag.extension());
        fs::write(&path, "").at(&path)
    }

    pub(crate) fn clear(&self, id: &VmId, flag: Flag) -> Result<()> {
        self.0.remove_file(id, flag.extension())
    }

    /// Returns the VMs that the guard watches over.
    pub(crate) fn guarded(&self) -> Result<Vec<(VmId, GuardMark)>> {
        let mut marks = Vec::new();
        for name in self.0.names()? {
            let Some((stem, extension)) = name.split_once('.') else { continue };
            let Ok(id) = stem.parse::<VmId>() else { continue };
            let path = self.0.path(&id, extension);
            if extension.starts_with(GUARD_PREFIX)
                && let Some(bytes) = optional(fs::read(&path).at(&path))?
            {
                marks.push((id, serde_json::from_slice(&bytes).at(&path)?));
            }
        }
        Ok(marks)
    }

    pub(crate) fn guard(&self, id: &VmId, mark: &GuardMark) -> Result<()> {
        self.clear(id, Flag::Killed)?;
        self.clear(id, Flag::Drained)?;
        self.0.write_file(id, &mark.extension(), &serde_json::to_vec(mark).at(id)?)
    }

    pub(crate) fn unguard(&self, id: &VmId, mark: &GuardMark) -> Result<()> {
        self.0.remove_file(id, &mark.extension())?;
        self.clear(id, Flag::Killed)
    }

    /// Returns whether a start of the VM has passed the hook, and has not ended.
    pub(crate) fn is_starting(&self, id: &VmId) -> bool {
        self.0.age(id, Flag::Starting.extension()).is_some_and(|age| age < START_TIMEOUT)
    }

    /// Keeps this host from starting VMs and from taking leases until its next boot.
    pub(crate) fn begin_shutdown(&self) -> Result<()> {
        let path = self.shutdown_path();
        fs::write(&path, "").at(&path)
    }

    pub(crate) fn end_shutdown(&self) -> Result<()> {
        let path = self.shutdown_path();
        fs::remove_file(&path).at(&path)
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        fs::exists(self.shutdown_path()).unwrap_or(false)
    }

    fn shutdown_path(&self) -> String {
        self.0.path("host", "shutdown")
    }
}
