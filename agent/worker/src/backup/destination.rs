//! Where a backup is written: a repository on this node, or on another.
//!
//! The guest's worker drives the same [`Step`]s in both cases. For another node, the agents relay
//! them and their data as they relay a migration, and that node's worker carries them out.

use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupName, BackupOrder, BackupReport, VmId};
use peerage_vm::Result;
use serde::de::DeserializeOwned;

use super::steps::{Step, Writer};
use crate::channel::peer::{Peer, serve_steps, unexpected_message};
use crate::error::OrLog as _;
use crate::worker::Worker;

pub(crate) enum Destination<'w> {
    ThisNode(Writer<'w>),
    OtherNode(Peer),
}

impl<'w> Destination<'w> {
    /// Opens the order's storage. `frames` come from the worker of the order's other node.
    pub(super) fn open(
        worker: &'w Worker,
        order: &BackupOrder,
        frames: Receiver<Vec<u8>>,
    ) -> Result<Self> {
        if order.stored_on.is_none() {
            return Writer::start(worker, &order.storage, &order.vm).map(Self::ThisNode);
        }

        let destination = Self::OtherNode(Peer::start(&worker.channel, frames));
        destination.run::<()>(Step::Check)?;
        Ok(destination)
    }

    /// Carries a step out, and returns what its documentation names.
    pub(super) fn run<T: DeserializeOwned>(&self, step: Step) -> Result<T> {
        self.run_while(|| Ok(()), step, None)
    }

    /// Carries a step out for as long as `check` succeeds. A step that copies reads `data`.
    pub(super) fn run_while<T: DeserializeOwned>(
        &self,
        check: impl Fn() -> Result<()>,
        step: Step,
        data: Option<UnixStream>,
    ) -> Result<T> {
        match self {
            Self::ThisNode(writer) => {
                T::deserialize(writer.perform(check, step, data)?).map_err(|_| unexpected_message())
            }
            Self::OtherNode(peer) => {
                peer.begin(&step, data)?;
                peer.wait(check)
            }
        }
    }

    /// Deletes a backup that was not committed. Another node does that by itself, when this worker
    /// ends. The next backup repeats a failed cleanup.
    pub(super) fn discard(&self, name: &BackupName) {
        if let Self::ThisNode(writer) = self {
            writer.discard(name).or_log("cannot discard the failed backup");
        }
    }
}

/// Carries out the steps that another node's worker sends, until that worker ends.
pub(super) fn receive(
    worker: &Worker,
    storage: &str,
    vm: &VmId,
    frames: &Receiver<Vec<u8>>,
) -> Result<BackupReport> {
    let writer = Writer::start(worker, storage, vm)?;
    let mut begun = None;
    let result = serve_steps(&worker.channel, frames, Step::reads_data, |step, data| {
        if worker.context.is_dry_run && !matches!(step, Step::Check) {
            return Err(unexpected_message());
        }
        if let Step::Begin { name, .. } = &step {
            begun = Some(name.clone());
        }
        writer.perform(|| Ok(()), step, data)
    });
    if let Some(name) = begun {
        // This leaves a committed backup alone.
        writer.discard(&name).or_log("cannot discard the failed backup");
    }
    result.map(|()| BackupReport::default())
}
