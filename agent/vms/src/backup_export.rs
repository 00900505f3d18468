//! Exports the disks of a VM over NBD, as they were at one instant, and starts a bitmap there.
//!
//! QEMU exports the disks that it has open, in a pull-mode backup job of libvirt, and qemu-nbd the
//! others. libvirt's records of checkpoints exist only during the job, since a crash or a migration
//! would make them disagree with the disks.

use std::fs::{self, DirBuilder, File};
use std::net::Shutdown;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{ByteSize, Consistency, DataChannel, VmErrorKind, VmId};
use peerage_vm::backup::{PullBackup, checkpoint_xml};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use crate::disk_metadata::{BITMAP_PREFIX, DiskEditor};
use crate::error::{AtPath as _, optional};
use crate::freeze::while_frozen;
use crate::sockets::Sockets;
use crate::state::{EXPORT, FORMAT, LOCK_TIMEOUT, LockMode};
use crate::storage::chain::open_verified;
use crate::storage::qemu_img::QemuImg;
use crate::worker::Worker;

/// How long libvirt may take to begin or to end its job, and how often the end is looked for.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A twentieth of the scratch file system stays free, but at most this.
const SCRATCH_RESERVE_MAX: ByteSize = ByteSize::gib(2);

/// The directories of an export. They are recorded before they are created.
#[derive(Serialize, Deserialize)]
struct Journal {
    format: u32,
    qemu_sockets: String,
    own_sockets: String,
    scratch: String,
}

pub(crate) struct Export<'a> {
    worker: &'a Worker,
    editor: &'a DiskEditor<'a>,
    spec: &'a VmSpec,
    /// The bitmap of the changes to export.
    since: Option<&'a str>,
    journal: Journal,
    _lock: File,
}

impl<'a> Export<'a> {
    /// Records an export, which the caller must [`end`](Self::end).
    pub(crate) fn new(
        worker: &'a Worker,
        editor: &'a DiskEditor<'a>,
        spec: &'a VmSpec,
        since: Option<&'a str>,
    ) -> Result<Self> {
        let _lock = worker.state.lock(
            format_args!("{}.{EXPORT}", spec.id),
            LockMode::Exclusive,
            LOCK_TIMEOUT,
        )?;
        let [qemu_sockets, own_sockets] =
            rand::random::<[u32; 2]>().map(|it| format!("/run/libvirt/bak{:06x}", it >> 8));
        let scratch = format!(
            "{}/{}.scratch",
            worker.policy.backups.scratch.as_ref().unwrap_or(&worker.state.0).display(),
            spec.id
        );
        let journal = Journal { format: FORMAT, qemu_sockets, own_sockets, scratch };
        worker.state.write_json(&spec.id, EXPORT, &journal)?;
        Ok(Self { worker, editor, spec, since, journal, _lock })
    }

    /// Fixes the point in time, from which `bitmap` records the writes.
    pub(crate) fn begin(&self, bitmap: Option<&str>, freezes: bool) -> Result<Consistency> {
        let Self { worker, journal, since, .. } = self;
        let id = &self.spec.id;
        let open = Vec::from_iter(
            self.spec.disks.iter().filter_map(|it| Some((it, self.editor.find_open(it)?))),
        );
        for dir in [&journal.qemu_sockets, &journal.own_sockets, &journal.scratch] {
            DirBuilder::new().mode(0o711).create(dir).at(dir)?;
        }
        if let Some(name) = bitmap {
            let mut closed = self.spec.disks.iter().filter(|it| !self.editor.is_open(it));
            closed.try_for_each(|disk| self.editor.add_bitmap(disk, name))?;
        }
        if open.is_empty() {
            return Ok(Consistency::Stopped);
        }
        self.check_scratch_space()?;
        let sockets = Sockets::in_dir(&journal.qemu_sockets, &self.spec.name);
        worker
            .state
            .read(id)?
            .iter()
            .try_for_each(|record| sockets.give_to_qemu(record.qemu_user))?;
        if let Some(name) = since {
            worker
                .libvirt
                .call(async |it| it.record_checkpoint(id, &checkpoint_xml(name, &open)).await)?;
        }
        let socket = &sockets.path(DataChannel::Mirror);
        let job = PullBackup { disks: &open, socket, scratch_dir: &journal.scratch, since: *since }
            .to_xml();
        let checkpoint = bitmap.map(|name| checkpoint_xml(name, &open));
        let begin = || {
            worker.libvirt.call_within(JOB_TIMEOUT, async |it| {
                it.begin_backup(id, &job, checkpoint.as_deref()).await
            })
        };
        match freezes {
            true => while_frozen(worker, id, &self.spec.name, begin),
            false => begin().map(|()| Consistency::Crash),
        }
    }

    /// Fails before the scratch space runs out, which would pause the VM.
    pub(crate) fn check_scratch_space(&self) -> Result<()> {
        let dir = &self.journal.scratch;
        let usage = rustix::fs::statvfs(dir).at(dir)?;
        let reserve = (usage.f_blocks / 20).min(SCRATCH_RESERVE_MAX.0 / usage.f_frsize.max(1));
        if usage.f_bavail < reserve && self.spec.disks.iter().any(|it| self.editor.is_open(it)) {
            fail!(
                Failed,
                "{dir} has too little space for what the VM overwrites during its backup: free some, or set `scratch` of [backups] in helper.toml"
            );
        }
        Ok(())
    }

    /// Calls `read` with a connection to a disk's export, and the name of its exported bitmap.
    pub(crate) fn read_disk<T>(
        &self,
        disk: &Disk,
        read: impl FnOnce(UnixStream, Option<String>) -> Result<T>,
    ) -> Result<T> {
        let read_from = |sockets: Sockets, kind, bitmap: Option<&str>| {
            let Some(stream) = sockets.connect(kind) else {
                fail!(
                    Failed,
                    "QEMU has ended the backup early, as it does when the VM is stopped: make the backup again"
                );
            };
            let result = read(stream.try_clone().at("NBD")?, bitmap.map(str::to_owned));
            // The reader may be stuck, and must not hold the export up.
            let _ = stream.shutdown(Shutdown::Both);
            result
        };
        if self.editor.is_open(disk) {
            let sockets = Sockets::in_dir(&self.journal.qemu_sockets, &self.spec.name);
            return read_from(sockets, DataChannel::Mirror, self.since.map(|_| PullBackup::BITMAP));
        }
        let sockets = Sockets::in_dir(&self.journal.own_sockets, "vm");
        let channel = &self.worker.channel;
        let since = self.since;
        let server = QemuImg::new(channel, &disk.path())?;
        let layers = open_verified(&disk.chain)?;
        let socket = sockets.path(DataChannel::Copy);
        thread::scope(|scope| {
            let server = scope.spawn(move || {
                server.export(&layers, &socket, &disk.name(), since, disk.is_direct)
            });
            let result =
                read_from(sockets, DataChannel::Copy, since).inspect_err(|_| channel.cancel());
            match server.join() {
                Ok(Err(why)) if why.kind != VmErrorKind::Cancelled => Err(why),
                _ => result,
            }
        })
    }

    pub(crate) fn end(self) -> Result<()> {
        clean_up(self.worker, &self.spec.id, &self.journal)
    }
}

/// Ends the export of a worker that has died. It leaves the VM's lock alone, which a start needs.
pub(crate) fn recover(worker: &Worker, id: &VmId, wait: Duration) -> Result<()> {
    if !worker.state.has(id, EXPORT) {
        return Ok(());
    }
    let _lock = worker.state.lock(format_args!("{id}.{EXPORT}"), LockMode::Exclusive, wait)?;
    worker.state.read_json(id, EXPORT)?.map_or(Ok(()), |journal| clean_up(worker, id, &journal))
}

fn clean_up(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    let steps = || {
        if worker.libvirt.state(id)?.is_some() {
            end_job(worker, id, journal)?;
        }
        for dir in [&journal.qemu_sockets, &journal.own_sockets, &journal.scratch] {
            optional(fs::remove_dir_all(dir).at(dir))?;
        }
        worker.state.remove_file(id, EXPORT)
    };
    steps().or_else(|why| {
        fail!(Interrupted, "the cleanup after a backup has failed, and will be retried: {why}")
    })
}

fn end_job(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    let libvirt = &worker.libvirt;
    let deadline = Instant::now() + JOB_TIMEOUT;
    // Another program may have a job of its own.
    while libvirt
        .call(async |it| it.backup_xml(id).await)?
        .is_some_and(|it| it.contains(&journal.qemu_sockets))
    {
        let aborted = libvirt.call(async |it| it.abort_job(id).await);
        if Instant::now() > deadline {
            aborted?;
            fail!(Busy, "libvirt is still working on the VM");
        }
        thread::sleep(POLL_INTERVAL);
    }
    let checkpoints = libvirt.call(async |it| it.checkpoints(id).await)?;
    let mut own = checkpoints.iter().filter(|it| it.starts_with(BITMAP_PREFIX));
    own.try_for_each(|name| libvirt.call(async |it| it.forget_checkpoint(id, name).await))
}
