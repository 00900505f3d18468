//! Where a backup is written: a repository on this node, or on another.
//!
//! The guest's worker drives the same [`Step`]s in both cases. For another node, the agents relay
//! them and their data as they relay a migration, and that node's worker carries them out.

use std::cell::Cell;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{
    BackupName, BackupOrder, BackupReport, DataChannel, MigrationInput, VmEvent, VmId,
};
use peerage_vm::Result;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::remote::{read_input, unexpected_offer};
use super::steps::{Step, Writer};
use crate::channel::cancelled;
use crate::error::{AtPath as _, OrLog as _};
use crate::worker::Worker;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Destination<'w> {
    worker: &'w Worker,
    place: Place<'w>,
}

enum Place<'w> {
    ThisNode(Writer<'w>),
    OtherNode {
        replies: Receiver<String>,
        /// Set while a step has no reply. After an error, the next reply could be that step's.
        is_waiting: Cell<bool>,
    },
}

impl<'w> Destination<'w> {
    /// Opens the order's storage. `frames` come from the worker of the order's other node.
    pub(super) fn open(
        worker: &'w Worker,
        order: &BackupOrder,
        frames: Receiver<Vec<u8>>,
    ) -> Result<Self> {
        if order.stored_on.is_none() {
            let writer = Writer::start(worker, &order.storage, &order.vm)?;
            return Ok(Self { worker, place: Place::ThisNode(writer) });
        }

        let (sender, replies) = mpsc::channel();
        let channel = worker.channel.clone();
        thread::spawn(move || {
            while let Some(MigrationInput::Peer(reply)) = read_input(&frames)
                && sender.send(reply).is_ok()
            {}
            channel.cancel();
        });
        let place = Place::OtherNode { replies, is_waiting: Cell::new(false) };
        let destination = Self { worker, place };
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
        let reply = match &self.place {
            Place::ThisNode(writer) => writer.perform(check, step, data)?,
            Place::OtherNode { replies, is_waiting } => {
                if is_waiting.replace(true) {
                    return Err(cancelled());
                }
                let channel = &self.worker.channel;
                channel.send(&VmEvent::Peer(serde_json::to_string(&step).at("a step")?));
                if let Some(stream) = data {
                    channel.send_socket(&VmEvent::Stream(DataChannel::Copy), stream.as_fd());
                }
                let reply = self.wait_for_reply(check, replies)?;
                is_waiting.set(false);
                serde_json::from_str::<Result<Value>>(&reply).map_err(|_| unexpected_offer())??
            }
        };
        T::deserialize(reply).map_err(|_| unexpected_offer())
    }

    /// The agent ends a transfer that stalls, so this needs no timeout.
    fn wait_for_reply(
        &self,
        check: impl Fn() -> Result<()>,
        replies: &Receiver<String>,
    ) -> Result<String> {
        loop {
            match replies.recv_timeout(POLL_INTERVAL) {
                Ok(reply) => return Ok(reply),
                Err(RecvTimeoutError::Disconnected) => return Err(cancelled()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Err(why) = check() {
                self.worker.channel.cancel();
                return Err(why);
            }
        }
    }

    /// Deletes a backup that was not committed. Another node does that by itself, when this worker
    /// ends. The next backup repeats a failed cleanup.
    pub(super) fn discard(&self, name: &BackupName) {
        if let Place::ThisNode(writer) = &self.place {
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
    let result = serve_steps(worker, &writer, frames, &mut begun);
    if let Some(name) = begun {
        // This leaves a committed backup alone.
        writer.discard(&name).or_log("cannot discard the failed backup");
    }
    result.map(|()| BackupReport::default())
}

fn serve_steps(
    worker: &Worker,
    writer: &Writer<'_>,
    frames: &Receiver<Vec<u8>>,
    begun: &mut Option<BackupName>,
) -> Result<()> {
    // A step and its data connection travel on different streams, so either can come first.
    let mut next_step: Option<Step> = None;
    let mut data = None;
    while let Some(input) = read_input(frames) {
        match input {
            MigrationInput::Peer(text) => {
                next_step = Some(serde_json::from_str(&text).map_err(|_| unexpected_offer())?);
            }
            MigrationInput::Connect(_) => data = Some(worker.channel.open_stream()?),
            MigrationInput::Cancel => break,
        }
        let Some(step) = next_step.take_if(|step| data.is_some() || !step.reads_data()) else {
            continue;
        };
        if worker.context.is_dry_run && !matches!(step, Step::Check) {
            return Err(unexpected_offer());
        }
        if let Step::Begin { name, .. } = &step {
            *begun = Some(name.clone());
        }
        let reply = writer.perform(|| Ok(()), step, data.take());
        worker.channel.send(&VmEvent::Peer(serde_json::to_string(&reply).at("a reply")?));
    }
    Ok(())
}
