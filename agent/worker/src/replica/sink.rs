//! Writes frames to the volumes of a replica, or to its log.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, BufWriter, ErrorKind, Write as _};
use std::net::Shutdown;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};

use peerage_guest::vm::{DataChannel, VmErrorKind};
use peerage_vm::backup::CLUSTER_BYTES;
use peerage_vm::spec::{Chain, FileRef};
use peerage_vm::storage::Allocation;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::frames::{DATA_BYTES_MAX, Frame, ZEROS_HASH, clusters, hash_cluster};
use crate::channel::peer::unexpected_message;
use crate::error::AtPath as _;
use crate::export::random_socket_dir;
use crate::export::sockets::Sockets;
use crate::image_tool::CacheMode;
use crate::nbd::{NbdClient, NbdWriter, Run, for_each_run};
use crate::state::durable;
use crate::storage::qemu_img::QemuImg;
use crate::storage::{direct_io, files, space, volumes};
#[cfg(test)]
use crate::tests::serve_fake_volume;
use crate::worker::Worker;

const EXPORT: &str = "replica";
/// How much is written between two checks of the free space.
const SPACE_CHECK_BYTES: u64 = 256 << 20;

/// Where the writes to a disk go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Volume,
    /// To the log, and not to the volume.
    Log,
    /// To the volume, after what they overwrite has gone to the log.
    VolumeWithUndo,
}

pub(super) struct SinkDisk {
    pub(super) chain: Chain,
    /// The size of the disk on the source.
    pub(super) size: u64,
    pub(super) route: Route,
}

/// A volume that qemu-nbd serves. The fields are dropped in their order, which ends the server.
struct OpenVolume {
    writer: NbdWriter,
    /// The second connection, until something takes it.
    reader: Option<NbdClient>,
    server: Server,
    /// How much may be written before the free space is checked again.
    allowance: u64,
}

/// The thread that supervises qemu-nbd. Dropping this waits for it, so that no lock is released earlier.
struct Server(Option<JoinHandle<Result<()>>>);

impl Server {
    fn join(&mut self) -> Result<()> {
        self.0.take().and_then(|thread| thread.join().ok()).unwrap_or(Ok(()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The caller already has an error.
        let _ = self.join();
    }
}

impl OpenVolume {
    fn open(worker: &Worker, chain: &Chain) -> Result<Self> {
        let path = chain.volume.path();
        let layers = volumes::open(worker, chain)?;
        #[cfg(test)]
        if let Some((writer, reader, thread)) = serve_fake_volume(&layers) {
            let writer = NbdWriter::new(writer);
            let server = Server(Some(thread));
            return Ok(Self { writer, reader: Some(reader), server, allowance: 0 });
        }

        let cache = if direct_io::is_safe(worker, chain) {
            CacheMode::Direct
        } else {
            CacheMode::Writeback
        };
        let qemu_nbd = QemuImg::new(&worker.channel, &path)?;
        let sockets = Sockets::in_dir(&random_socket_dir(), "vm");
        sockets.create_dir()?;
        let socket = sockets.path(DataChannel::Copy);
        let mut server =
            Server(Some(thread::spawn(move || qemu_nbd.receive(&layers, &socket, EXPORT, cache))));

        let writer = connect(&sockets);
        let reader = writer.as_ref().and_then(|_| connect(&sockets));
        sockets.remove_dir();
        let (Some(writer), Some(reader)) = (writer, reader) else {
            worker.channel.cancel();
            server.join()?;
            fail!(Failed, "qemu-nbd has not opened {path}");
        };
        Ok(Self { writer: NbdWriter::new(writer), reader: Some(reader), server, allowance: 0 })
    }

    fn close(self, path: &str) -> Result<()> {
        let Self { mut writer, reader, mut server, .. } = self;
        let flushed = writer.flush().at(path);
        writer.close();
        if let Some(reader) = reader {
            reader.close();
        }
        server.join().and(flushed)
    }
}

fn connect(sockets: &Sockets) -> Option<NbdClient> {
    NbdClient::open(sockets.connect(DataChannel::Copy)?, EXPORT, None).ok()
}

/// A log that is being written.
struct Log {
    output: BufWriter<File>,
    path: String,
    allowance: u64,
}

impl Log {
    fn append(&mut self, frame: &Frame<'_>) -> Result<()> {
        if let Frame::Data { data, .. } = frame {
            let (file, path) = (self.output.get_ref(), &self.path);
            if !spend(&mut self.allowance, data.len(), || space::free_bytes_around(file, path))? {
                fail!(
                    Refused,
                    "{path} has too little space for the changes: free some, set `scratch` of [backups] in \
                     helper.toml, or discard the replica so that it is copied anew"
                );
            }
        }
        frame.write_to(&mut self.output).at(&self.path)
    }
}

/// Takes `bytes` from an allowance, which `free` renews. Returns whether there was enough.
fn spend(allowance: &mut u64, bytes: usize, free: impl FnOnce() -> Result<u64>) -> Result<bool> {
    if *allowance < bytes as u64 {
        *allowance = free()?.min(SPACE_CHECK_BYTES);
    }
    let is_enough = *allowance >= bytes as u64;
    *allowance = allowance.saturating_sub(bytes as u64);
    Ok(is_enough)
}

pub(super) struct Sink<'w> {
    worker: &'w Worker,
    disks: BTreeMap<u8, SinkDisk>,
    open: BTreeMap<u8, OpenVolume>,
    log_file: FileRef,
    /// It is created at its first frame.
    log: Option<Log>,
    /// The clusters that an undo log has, by disk and offset.
    saved: BTreeSet<(u8, u64)>,
    /// The bytes of data in the log, by disk.
    pub(super) logged_bytes: BTreeMap<u8, u64>,
}

impl<'w> Sink<'w> {
    pub(super) fn new(
        worker: &'w Worker,
        disks: BTreeMap<u8, SinkDisk>,
        log_file: FileRef,
    ) -> Self {
        Self {
            worker,
            disks,
            open: BTreeMap::new(),
            log_file,
            log: None,
            saved: BTreeSet::new(),
            logged_bytes: BTreeMap::new(),
        }
    }

    /// Serves a data connection until its last frame, and makes all writes durable. Returns whether there is
    /// a log.
    pub(super) fn receive(&mut self, stream: &UnixStream) -> Result<bool> {
        let mut hasher = None;
        let result = self.receive_frames(stream, &mut hasher);
        if result.is_err() {
            // This ends the hasher. It fails only if the connection has ended anyway.
            let _ = stream.shutdown(Shutdown::Both);
        }
        // The hasher's own failure ends the connection, so its error is the cause.
        match Server(hasher).join() {
            Err(why) if why.kind != VmErrorKind::Cancelled => return Err(why),
            hashed => result.and(hashed)?,
        }

        self.close_volumes()?;
        let Some(mut log) = self.log.take() else { return Ok(false) };
        log.append(&Frame::End)?;
        log.output.flush().at(&log.path)?;
        // An undo log is not needed after a crash of this host, and the guest is waiting.
        if self.saved.is_empty() {
            durable::sync_file(log.output.get_ref(), &log.path)?;
            files::sync_parent(&self.log_file)?;
        }
        Ok(true)
    }

    fn receive_frames(
        &mut self,
        mut stream: &UnixStream,
        hasher: &mut Option<JoinHandle<Result<()>>>,
    ) -> Result<()> {
        let mut input = BufReader::new(stream);
        let mut buffer = vec![0; DATA_BYTES_MAX];
        loop {
            self.worker.channel.check_cancelled()?;
            let frame = match Frame::read_from(&mut input, &mut buffer) {
                Ok(frame) => frame,
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    return Err(unexpected_message());
                }
                Err(_) => fail!(Cancelled, "the data connection has ended early"),
            };
            match frame {
                Frame::Data { .. } | Frame::Zeros { .. } => self.write(&frame)?,
                Frame::Compare { disk, size } => {
                    Server(hasher.take()).join()?;
                    let reader = self.volume(disk)?.reader.take().ok_or_else(unexpected_message)?;
                    let output = stream.try_clone().at("a socket")?;
                    *hasher = Some(thread::spawn(move || send_hashes(reader, size, &output)));
                }
                Frame::Sync => {
                    for (disk, volume) in &mut self.open {
                        volume.writer.flush().at(self.disks[disk].chain.volume.path())?;
                    }
                    stream.write_all(&[0]).at("the source")?;
                }
                Frame::End => return Ok(()),
            }
        }
    }

    /// Passes a frame that writes on its disk's route.
    pub(super) fn write(&mut self, frame: &Frame<'_>) -> Result<()> {
        let (index, range) = frame.written().ok_or_else(unexpected_message)?;
        let disk = self
            .disks
            .get(&index)
            .filter(|disk| range.end <= disk.size)
            .ok_or_else(unexpected_message)?;
        match disk.route {
            Route::Volume => {}
            Route::Log => {
                if let Frame::Data { data, .. } = frame {
                    *self.logged_bytes.entry(index).or_default() += data.len() as u64;
                }
                return self.log()?.append(frame);
            }
            Route::VolumeWithUndo => self.save_old_data(index, range.clone())?,
        }

        let worker = self.worker;
        let volume = self.disks[&index].chain.volume.clone();
        let open = self.volume(index)?;
        let Frame::Data { data, .. } = frame else {
            return open.writer.write_zeros(range).at(volume.path());
        };
        let takes_space = volume.capabilities().allocation != Allocation::Thick;
        // A full storage would pause the VMs that run on it.
        if takes_space
            && !spend(&mut open.allowance, data.len(), || worker.driver(&volume).free_bytes())?
        {
            fail!(Refused, "the storage {} is too full for the replica", volume.storage_label());
        }
        open.writer.write(range.start, data).at(volume.path())
    }

    fn save_old_data(&mut self, disk: u8, range: Range<u64>) -> Result<()> {
        let SinkDisk { chain, size, .. } = &self.disks[&disk];
        let (path, size) = (chain.volume.path(), *size);
        let first = range.start - range.start % CLUSTER_BYTES as u64;
        let mut unsaved = Vec::new();
        for offset in clusters(first..range.end).filter(|offset| self.saved.insert((disk, *offset)))
        {
            unsaved.push(offset..size.min(offset + CLUSTER_BYTES as u64));
        }

        for ranges in unsaved.chunks(DATA_BYTES_MAX / CLUSTER_BYTES) {
            let buffer = vec![0; ranges.len() * CLUSTER_BYTES];
            let reader = self.volume(disk)?.reader.as_mut().ok_or_else(unexpected_message)?;
            let buffer = reader.read(ranges, buffer).at(&path)?;
            let log = self.log()?;
            for (range, cluster) in ranges.iter().zip(buffer.chunks(CLUSTER_BYTES)) {
                let data = &cluster[..(range.end - range.start) as usize];
                log.append(&Frame::Data { disk, offset: range.start, data })?;
            }
            log.output.flush().at(&log.path)?;
        }
        Ok(())
    }

    fn volume(&mut self, index: u8) -> Result<&mut OpenVolume> {
        let disk = self.disks.get(&index).ok_or_else(unexpected_message)?;
        Ok(match self.open.entry(index) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(OpenVolume::open(self.worker, &disk.chain)?),
        })
    }

    fn log(&mut self) -> Result<&mut Log> {
        let log = match self.log.take() {
            Some(log) => log,
            None => {
                let file =
                    files::open(&self.log_file, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
                Log { output: BufWriter::new(file), path: self.log_file.path(), allowance: 0 }
            }
        };
        Ok(self.log.insert(log))
    }

    /// Makes the writes to the volumes durable, and closes those.
    pub(super) fn close_volumes(&mut self) -> Result<()> {
        while let Some((index, volume)) = self.open.pop_first() {
            volume.close(&self.disks[&index].chain.volume.path())?;
        }
        Ok(())
    }
}

/// Sends the hashes of the first `size` bytes of a volume. What lies beyond its end counts as zeros.
fn send_hashes(mut reader: NbdClient, size: u64, stream: &UnixStream) -> Result<()> {
    reader.size = reader.size.min(size);
    let end = reader.size.next_multiple_of(CLUSTER_BYTES as u64);
    let mut output = BufWriter::new(stream);
    let mut send_run = |range: Range<u64>, run: Run<'_>| {
        let written = match run {
            Run::Data(data) => data
                .chunks(CLUSTER_BYTES)
                .try_for_each(|cluster| output.write_all(&hash_cluster(cluster))),
            Run::Zeros | Run::Unchanged => {
                clusters(range).try_for_each(|_| output.write_all(&ZEROS_HASH))
            }
        };
        written.and_then(|()| output.flush()).map_err(|why| VmErrorKind::Cancelled.error(why))
    };

    let result = for_each_run(reader, &mut send_run).and_then(|()| send_run(end..size, Run::Zeros));
    if result.is_err() {
        // The source would wait for the other hashes. This fails only if it has gone.
        let _ = stream.shutdown(Shutdown::Both);
    }
    result
}
