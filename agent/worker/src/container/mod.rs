//! System containers, in one restricted project of Incus or LXD.
//!
//! A container's *record* in the state directory has its spec, and the work that has begun on it.
//! The configuration of its *instance* in the engine is always rendered from that spec.
//!
//! The engine never reads an image, a backup or another node's data. Each new root file system is
//! unpacked by this worker into an empty *staging* instance, which cannot start, and which takes
//! the container's place after the commit. So there is no foreign configuration to distrust, and
//! the engine keeps no copy of an archive on the host's own file system.
//!
//! # What a crash leaves
//!
//! A record with [`Work`](record::Work), which says what `settle` does about it. The engine finishes
//! a request whose worker has died, so `settle` first waits for that.
//!
//! # Lock order
//!
//! A container's lock, then that of a clone, then `names` or the project's lock for a moment.

mod change;
mod copy;
mod create;
mod details;
mod engine;
mod host;
pub(crate) mod image;
mod pool_directory;
mod pool_image;
mod pools;
pub(crate) mod record;
mod remove;
mod root;
mod settle;
pub(crate) mod shutdown;
mod snapshots;
pub(crate) mod staging;
pub(crate) mod tree;
pub(crate) mod view;

use peerage_guest::vm::{VmOutcome, VmRequest};
use peerage_vm::{Result, fail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) use self::details::find_avoidable_overflow;
use self::engine::Engine;
pub(crate) use self::engine::Power;
pub(crate) use self::pool_directory::check_files;
use self::remove::Files;
pub(crate) use self::root::Root;
pub(crate) use self::settle::{recover, wake_engine};
use crate::worker::Worker;

/// The context of an operation on containers.
pub(crate) struct Containers<'w> {
    pub(crate) worker: &'w Worker,
    pub(crate) engine: Engine,
}

impl<'w> Containers<'w> {
    pub(crate) fn new(worker: &'w Worker) -> Result<Self> {
        // Each level of a directory tree keeps a descriptor open. If the limit cannot be raised,
        // only a very deep tree fails, with an error that says so.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        Ok(Self { worker, engine: Engine::new()? })
    }

    /// Carries out a request about a container, other than a backup, a migration or an import.
    pub(crate) fn serve(&self, request: VmRequest) -> Result<VmOutcome> {
        let details = match request {
            VmRequest::DescribeContainerHost => return self.describe_host().map(VmOutcome::Host),
            VmRequest::ListSnapshots(id) => {
                return self.list_snapshots(&self.load(&id)?).map(VmOutcome::Snapshots);
            }
            VmRequest::Show(id) => self.details(&self.load(&id)?)?,
            VmRequest::Create(name, options) => self.create(&name, &options)?,
            VmRequest::Change(id, changes) => self.change(&id, &changes)?,
            VmRequest::Clone(id, name, options) => self.clone_container(&id, &name, &options)?,
            VmRequest::Remove(id, name) => self.remove(&id, &name, Files::Delete)?,
            VmRequest::RemoveKeepingDisks(id, name) => self.remove(&id, &name, Files::Keep)?,
            VmRequest::ChangeSnapshots(id, change) => self.change_snapshots(&id, &change)?,
            VmRequest::Relocate(id, ..) => fail!(
                Refused,
                "the container {} cannot follow its storage to a new path: first move it to another \
                 storage, with `peerage guest set --move-disk disk0=STORAGE`",
                self.load(&id)?.spec.name
            ),
            _ => fail!(Invalid, "this is only for VMs, and that guest is a container"),
        };
        Ok(VmOutcome::Vm(details.into()))
    }
}
