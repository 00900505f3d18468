//! Records how far the starts of each VM have got since the host booted.
//!
//! The hook writes these marks, so the agent can distinguish a failed start at boot from a VM that
//! was stopped while the agent did not run. They are below `/run`, and end with the boot.

use std::fs;
use std::path::{Path, PathBuf};

use peerage_guest::vm::VmId;
use peerage_guest::vm::health::StartProgress;
use tracing::warn;

use super::HostSystem;

const ATTEMPTED: &str = "attempted";
const STARTED: &str = "started";

/// Notes that a start begins. A failure does not prevent it.
pub(crate) fn record_attempt(system: &dyn HostSystem, id: &VmId) {
    write(system, id, ATTEMPTED);
}

/// Notes that a start has succeeded.
pub(crate) fn record_success(system: &dyn HostSystem, id: &VmId) {
    write(system, id, STARTED);
}

pub(crate) fn read(system: &dyn HostSystem, id: &VmId) -> StartProgress {
    let directory = directory(system, id);
    if directory.join(STARTED).exists() {
        StartProgress::Started
    } else if directory.join(ATTEMPTED).exists() {
        StartProgress::Attempted
    } else {
        StartProgress::Unknown
    }
}

fn write(system: &dyn HostSystem, id: &VmId, mark: &str) {
    if let Err(error) = fs::create_dir_all(directory(system, id).join(mark)) {
        warn!(vm = %id, %error, "cannot record the start");
    }
}

fn directory(system: &dyn HostSystem, id: &VmId) -> PathBuf {
    Path::new(system.runtime_dir()).join("peerage-starts").join(id.as_str())
}
