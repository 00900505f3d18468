//! The context that every operation gets: the host's policy, the channel to the agent, the state
//! directory, and the interfaces through which an operation changes the host.

use std::sync::Arc;
use std::thread;
use std::time::UNIX_EPOCH;

use peerage_guest::vm::{ByteSize, VmContext};
use peerage_helper::vms::VmPolicy;
use peerage_vm::spec::Volume;
use wildmatch::WildMatch;

use crate::channel::Channel;
use crate::hypervisor::Hypervisor;
use crate::image_tool::ImageTool;
use crate::state::StateDir;
use crate::storage_driver::{DriverContext, StorageDriver, StorageDrivers};
use crate::system::HostSystem;

/// The default of `max_disk`.
const DISK_MAX: ByteSize = ByteSize::gib(16 * 1024);

/// Whether a request is carried out, or only checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunMode {
    Real,
    DryRun,
}

pub(crate) struct Worker {
    pub(crate) policy: VmPolicy,
    pub(crate) context: VmContext,
    pub(crate) channel: Arc<Channel>,
    pub(crate) state: StateDir,
    pub(crate) hypervisor: Box<dyn Hypervisor>,
    pub(crate) system: Box<dyn HostSystem>,
    pub(crate) drivers: Box<dyn StorageDrivers>,
    pub(crate) images: Arc<dyn ImageTool>,
}

impl Worker {
    pub(crate) fn driver<'a>(&'a self, volume: &'a Volume) -> Box<dyn StorageDriver + 'a> {
        self.drivers.driver(volume)
    }

    pub(crate) fn driver_context(&self) -> DriverContext<'_> {
        DriverContext { channel: &self.channel, images: self.images.as_ref() }
    }

    pub(crate) fn run_mode(&self) -> RunMode {
        if self.context.is_dry_run { RunMode::DryRun } else { RunMode::Real }
    }

    pub(crate) fn max_disk(&self) -> ByteSize {
        self.policy.vms.max_disk.unwrap_or(DISK_MAX)
    }
}

/// Runs `work` on a thread of its own, which it can confine without affecting the caller.
pub(crate) fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let joined = thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the time, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Returns whether a name matches one of the wildcard patterns of a list in `[vms]`.
pub(crate) fn is_listed(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| WildMatch::new(pattern.trim_end_matches('/')).matches(name))
}

/// Returns whether a name can be one component of a path, and cannot be an option.
pub(crate) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-+".contains(c))
}
