//! The protocol by which one node's worker sends a backup to the worker that restores it.
//!
//! The sender verifies the backup, and sends an [`Offer`]. The receiver then opens one data
//! connection for each disk, in the order of their indexes, on which qemu-nbd exports that disk
//! read-only. So no image header crosses the network, and the receiver needs no space for the
//! backup itself. The agents relay all this as they relay a migration.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd as _;
use std::sync::mpsc::Receiver;
use std::thread;

use peerage_guest::vm::{BackupRef, DataChannel, MigrationInput, VmEvent};
use peerage_vm::Result;
use peerage_vm::format::{NEWEST_FORMAT, Stored as _};
use peerage_vm::spec::{Chain, Disk, VmSpec};
use serde::{Deserialize, Serialize};

use super::contents::{Contents, verify_and_read_contents};
use super::storage_thread::StorageThread;
use crate::channel::cancelled;
use crate::channel::peer::{read_input, unexpected_message};
use crate::error::AtPath as _;
use crate::export::random_socket_dir;
use crate::export::sockets::Sockets;
use crate::image_tool::CacheMode;
use crate::nbd::{NbdClient, read_error};
use crate::records::state_files::StateFiles;
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::worker::{RunMode, Worker};

/// All of a backup but its disks. It is no more trusted than a manifest.
#[derive(Serialize, Deserialize)]
pub(super) struct Offer {
    /// The lowest format that can express the spec.
    format: u32,
    pub(super) spec: VmSpec,
    /// The space for a copy of each disk, by its index.
    pub(super) needed_bytes: BTreeMap<u8, u64>,
    pub(super) firmware: StateFiles,
    #[serde(default)]
    pub(super) excluded_disks: BTreeSet<u8>,
}

/// Offers a backup, and exports its disks. It cannot be deleted until the receiver has ended.
pub(super) fn send(worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()> {
    let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
    let name = id.backup.clone();
    let mode = worker.run_mode();
    let Contents { spec, chains, firmware, excluded_disks } =
        storage.run(move |repository| verify_and_read_contents(repository, &name, mode))?;

    let mut needed_bytes = BTreeMap::new();
    for (index, chain) in &chains {
        needed_bytes.insert(*index, worker.images.measure(&volumes::open(worker, chain)?)?);
    }
    let offer =
        Offer { format: spec.lowest_format(), spec, needed_bytes, firmware, excluded_disks };
    worker.channel.send(&VmEvent::Peer(serde_json::to_string(&offer).at(id)?));

    // This goes on after the last disk, because the end of this worker would cancel the receiver.
    let mut disks = offer.spec.disks.iter();
    while let Some(MigrationInput::Connect(DataChannel::Copy)) = read_input(frames) {
        match disks.next() {
            // A dry run has not verified the images.
            Some(disk) if mode == RunMode::Real => export(worker, disk, &chains[&disk.index])?,
            _ => break,
        }
    }
    Ok(())
}

/// Passes the agent a connection to the export of a disk, and waits until that is closed.
fn export(worker: &Worker, disk: &Disk, chain: &Chain) -> Result<()> {
    let qemu_img = QemuImg::new(&worker.channel, &chain.volume.path())?;
    let layers = volumes::open(worker, chain)?;
    let sockets = Sockets::in_dir(&random_socket_dir(), "vm");
    let socket = sockets.path(DataChannel::Copy);
    sockets.create_dir()?;

    let channel = &worker.channel;
    thread::scope(|scope| {
        scope.spawn(|| {
            let connection = sockets.connect(DataChannel::Copy);
            // From here on, a crash leaves nothing to clean up.
            sockets.remove_dir();
            match connection {
                Some(stream) => {
                    channel.send_socket(&VmEvent::Stream(DataChannel::Copy), stream.as_fd());
                }
                None => channel.cancel(),
            }
        });
        qemu_img.export(&layers, &socket, &disk.name(), None, CacheMode::Writeback)
    })
}

/// Opens and closes the export of a disk, so that the sender goes on to its next one.
pub(super) fn skip_disk(worker: &Worker, disk: &Disk) -> Result<()> {
    let connection = worker.channel.open_stream()?;
    // qemu-nbd ends only after a client that has completed the handshake.
    NbdClient::open(connection, &disk.name(), None).map(drop).map_err(read_error)
}

/// Waits for the sender's offer of a VM.
pub(super) fn receive_offer(
    worker: &Worker,
    id: &BackupRef,
    frames: Receiver<Vec<u8>>,
) -> Result<Offer> {
    match serde_json::from_str::<Offer>(&receive_offer_text(worker, frames)?) {
        Ok(offer) if offer.format <= NEWEST_FORMAT && offer.spec.id == id.uuid => Ok(offer),
        _ => Err(unexpected_message()),
    }
}

/// Waits for the sender's offer. Any other input, now or later, cancels the restore.
pub(super) fn receive_offer_text(worker: &Worker, frames: Receiver<Vec<u8>>) -> Result<String> {
    let Some(MigrationInput::Peer(text)) = read_input(&frames) else { return Err(cancelled()) };
    let channel = worker.channel.clone();
    thread::spawn(move || {
        for _frame in frames {
            channel.cancel();
        }
    });
    Ok(text)
}
