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

use peerage_vm::Result;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) use self::details::find_avoidable_overflow;
use self::engine::Engine;
pub(crate) use self::engine::Power;
pub(crate) use self::pool_directory::check_files;
pub(crate) use self::root::Root;
pub(crate) use self::settle::{recover, wake_engine};
use crate::error::OrLog as _;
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
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
            .or_log("cannot raise the limit of open files");
        Ok(Self { worker, engine: Engine::new(worker.system.as_ref())? })
    }
}
