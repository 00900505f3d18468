//! Exports the disks of a VM over NBD, as they were at one instant, and starts a bitmap there.
//!
//! QEMU exports the disks that it has open, in a pull-mode backup job of libvirt, and qemu-nbd the
//! others. libvirt's records of checkpoints exist only during the job, since a crash or a migration
//! would make them disagree with the disks.
//!
//! A backup and the clone of a running VM use this on the VM's host. A *bitmap* tracks the blocks
//! that were written since a backup, and a *checkpoint* is libvirt's name for one bitmap in each disk.
//!
//! libvirt's checkpoints need qcow2. Any other open disk gets a *transient* bitmap in QEMU's memory.
//! That begins just before the job, and is read just after the next one has begun. So it may mark a
//! few blocks too many, but never too few.

pub(crate) mod sockets;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::net::Shutdown;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::{ByteSize, Consistency, DataChannel, VmErrorKind, VmId};
use peerage_vm::backup::{OpenDisk, PullBackup, checkpoint_xml, exported_node};
use peerage_vm::format::{FIRST_FORMAT, Stored};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::{debug, warn};

use self::sockets::Sockets;
use crate::error::{AtPath as _, interrupted, optional};
use crate::host::Host;
use crate::hypervisor::BACKUP_JOB_TIMEOUT;
use crate::image_tool::CacheMode;
use crate::running::freeze::while_frozen;
use crate::state::{EXPORT, LOCK_TIMEOUT, LockMode};
use crate::storage::disk_metadata::{BITMAP_PREFIX, BitmapSupport, DiskEditor};
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::vm::Vm;
use crate::worker::Worker;

// A backup reuses the socket names of a migration for its two NBD servers.
const QEMU_SOCKET: DataChannel = DataChannel::Mirror;
const QEMU_NBD_SOCKET: DataChannel = DataChannel::Copy;

/// The pause between two checks of whether libvirt's job has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause between two checks of a job that is starting. libvirt logs each as an error.
const START_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The scratch file system's size is divided by this to get the space that must stay free.
const SCRATCH_RESERVE_DIVISOR: u64 = 20;
/// The upper limit of that reserve.
const SCRATCH_RESERVE_MAX: ByteSize = ByteSize::gib(2);

/// Whether the guest's file systems are frozen while an export begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freeze {
    IfPossible,
    Never,
}

/// The directories of an export. They are recorded before they are created, so that [`recover`] can
/// remove them after a crash.
#[derive(Serialize, Deserialize)]
struct Journal {
    /// For the socket of the VM's QEMU.
    qemu_sockets: String,
    /// For the socket of qemu-nbd.
    own_sockets: String,
    /// For the old data of the blocks that the VM overwrites during the backup.
    scratch: String,
}

impl Stored for Journal {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

/// How an NBD client asks for a disk.
pub(crate) struct ExportNames {
    pub(crate) export: String,
    /// The bitmap of the changes, for an incremental backup.
    pub(crate) bitmap: Option<String>,
}

/// An export in progress. It holds a lock, so that [`recover`] does not take it for abandoned.
pub(crate) struct Export<'a> {
    worker: &'a Worker,
    editor: &'a DiskEditor<'a>,
    spec: &'a VmSpec,
    /// For an incremental backup, the dirty bitmap that the previous backup has started.
    base_bitmap: Option<&'a str>,
    /// The indexes of the disks whose bitmaps are transient.
    transient: BTreeSet<u8>,
    journal: Journal,
    _lock: File,
}

impl<'a> Export<'a> {
    /// Takes the export lock and writes the journal. The caller must later call [`end`](Self::end).
    pub(crate) fn new(
        worker: &'a Worker,
        editor: &'a DiskEditor<'a>,
        spec: &'a VmSpec,
        base_bitmap: Option<&'a str>,
    ) -> Result<Self> {
        let _lock = lock_export(worker, &spec.id, LOCK_TIMEOUT)?;

        let mut transient = BTreeSet::new();
        for disk in spec.disks.iter().filter(|disk| editor.is_open(disk)) {
            if editor.inspect(disk)?.bitmap_support == BitmapSupport::Transient {
                transient.insert(disk.index);
            }
        }

        let scratch_root = worker.policy.backups.scratch.as_ref().unwrap_or(&worker.state.0);
        let journal = Journal {
            qemu_sockets: random_socket_dir(),
            own_sockets: random_socket_dir(),
            scratch: format!("{}/{}.scratch", scratch_root.display(), spec.id),
        };
        worker.state.write_json(&spec.id, EXPORT, &journal).map_err(interrupted)?;
        Ok(Self { worker, editor, spec, base_bitmap, transient, journal, _lock })
    }

    /// Captures the disks as they are now, and returns how consistent that state is. A bitmap with
    /// the name `new_bitmap` tracks all later writes, for the next incremental backup.
    pub(crate) fn begin(&self, new_bitmap: Option<&str>, freeze: Freeze) -> Result<Consistency> {
        debug!(vm = %self.spec.id, "export begun");
        let journal = &self.journal;
        for dir in [&journal.qemu_sockets, &journal.own_sockets, &journal.scratch] {
            DirBuilder::new().mode(0o711).create(dir).at(dir)?;
        }

        // Open disks with persistent bitmaps get theirs from libvirt's job below.
        let mut open_disks = Vec::new();
        for disk in &self.spec.disks {
            open_disks.extend(self.editor.find_open(disk).map(|open_disk| (disk, open_disk)));
            let gets_bitmap_from_job =
                self.editor.is_open(disk) && !self.transient.contains(&disk.index);
            if let Some(name) = new_bitmap
                && !gets_bitmap_from_job
            {
                self.editor.add_bitmap(disk, name)?;
            }
        }
        if open_disks.is_empty() {
            return Ok(Consistency::Stopped);
        }

        self.prepare_job(&open_disks)?;
        self.begin_job(&open_disks, new_bitmap, freeze)
    }

    /// Returns the XML of a checkpoint, if it has a name and an open disk has persistent bitmaps.
    fn checkpoint(&self, name: Option<&str>, open_disks: &[(&Disk, &OpenDisk)]) -> Option<String> {
        let name = name?;
        let mut disks = open_disks.to_vec();
        disks.retain(|(disk, _)| !self.transient.contains(&disk.index));
        if disks.is_empty() { None } else { Some(checkpoint_xml(name, &disks)) }
    }

    /// Checks the scratch space, lets QEMU create its socket, and registers the base bitmap.
    fn prepare_job(&self, open_disks: &[(&Disk, &OpenDisk)]) -> Result<()> {
        let worker = self.worker;
        let id = &self.spec.id;
        self.check_scratch_space()?;
        if let Some(record) = worker.state.read(id)? {
            self.qemu_sockets().give_to_qemu(record.qemu_user)?;
        }
        // libvirt exports a bitmap only if it knows a checkpoint of that name.
        if let Some(xml) = self.checkpoint(self.base_bitmap, open_disks) {
            worker.hypervisor.backup_jobs().record_checkpoint(id, &xml)?;
        }
        Ok(())
    }

    /// Starts libvirt's backup job, in which QEMU exports the disks that it has open.
    fn begin_job(
        &self,
        open_disks: &[(&Disk, &OpenDisk)],
        new_bitmap: Option<&str>,
        freeze: Freeze,
    ) -> Result<Consistency> {
        let Self { worker, journal, .. } = self;
        let id = &self.spec.id;
        let socket = &self.qemu_sockets().path(QEMU_SOCKET);
        let has_persistent_bitmaps = open_disks.len() > self.transient.len();
        let job = PullBackup {
            disks: open_disks,
            transient: &self.transient,
            socket,
            scratch_dir: &journal.scratch,
            since: self.base_bitmap.filter(|_| has_persistent_bitmaps),
        };
        let job_xml = job.to_xml();
        let checkpoint = self.checkpoint(new_bitmap, open_disks);
        let jobs = worker.hypervisor.backup_jobs();
        if freeze == Freeze::IfPossible {
            let name = self.editor.domain_name();
            while_frozen(worker, id, name, || {
                jobs.begin_backup(id, &job_xml, checkpoint.as_deref())
            })
        } else {
            jobs.begin_backup(id, &job_xml, checkpoint.as_deref())?;
            Ok(Consistency::Crash)
        }
    }

    fn qemu_sockets(&self) -> Sockets {
        Sockets::in_dir(&self.journal.qemu_sockets, self.editor.domain_name())
    }

    /// Fails before the scratch space runs out, which would pause the VM.
    pub(crate) fn check_scratch_space(&self) -> Result<()> {
        let dir = &self.journal.scratch;
        let usage = rustix::fs::statvfs(dir).at(dir)?;
        let max_reserved_blocks = SCRATCH_RESERVE_MAX.0 / usage.f_frsize.max(1);
        let reserved_blocks = (usage.f_blocks / SCRATCH_RESERVE_DIVISOR).min(max_reserved_blocks);
        let uses_scratch = self.spec.disks.iter().any(|disk| self.editor.is_open(disk));
        if uses_scratch && usage.f_bavail < reserved_blocks {
            fail!(
                Failed,
                "{dir} has too little space for what the VM overwrites while it is read: free \
                 some, or set `scratch` of [backups] in helper.toml"
            );
        }
        Ok(())
    }

    /// Calls `read` with a connection to a disk's export.
    pub(crate) fn read_disk<T>(
        &self,
        disk: &Disk,
        read: impl FnOnce(UnixStream, ExportNames) -> Result<T>,
    ) -> Result<T> {
        let Some(open_disk) = self.editor.find_open(disk) else {
            return self.read_closed_disk(disk, read);
        };
        let names = match self.base_bitmap {
            None => ExportNames { export: disk.name(), bitmap: None },
            Some(base) if self.transient.contains(&disk.index) => {
                self.export_transient_bitmap(disk, open_disk, base)?
            }
            Some(_) => {
                ExportNames { export: disk.name(), bitmap: Some(PullBackup::BITMAP.to_owned()) }
            }
        };
        read_export(&self.qemu_sockets(), QEMU_SOCKET, names, read)
    }

    /// Exports a disk of the job a second time, with its bitmap. The export ends with the job.
    fn export_transient_bitmap(
        &self,
        disk: &Disk,
        open_disk: &OpenDisk,
        base: &str,
    ) -> Result<ExportNames> {
        let hypervisor = &self.worker.hypervisor;
        let id = &self.spec.id;
        let Some(job_xml) = hypervisor.backup_jobs().backup_xml(id)? else { return ended_early() };
        let Some(node) = exported_node(&job_xml, open_disk)? else {
            fail!(Failed, "QEMU does not report the state of {}", disk.name());
        };

        let bitmap = format!("{base}-copy");
        let export = format!("{}-changes", disk.name());
        self.editor.copy_bitmap(disk, base, &bitmap)?;
        let arguments = json!({
            "type": "nbd", "id": export, "name": export, "node-name": node, "bitmaps": [bitmap],
        });
        hypervisor.run_qmp(id, "block-export-add", arguments)?;
        Ok(ExportNames { export, bitmap: Some(bitmap) })
    }

    /// Serves a disk with qemu-nbd while `read` runs. If `read` fails, the whole operation is
    /// cancelled, which is what stops qemu-nbd.
    fn read_closed_disk<T>(
        &self,
        disk: &Disk,
        read: impl FnOnce(UnixStream, ExportNames) -> Result<T>,
    ) -> Result<T> {
        let sockets = Sockets::in_dir(&self.journal.own_sockets, "vm");
        let channel = &self.worker.channel;
        let base_bitmap = self.base_bitmap;
        let qemu_img = QemuImg::new(channel, &disk.path())?;
        let layers = volumes::open(self.worker, &disk.chain)?;
        let socket = sockets.path(QEMU_NBD_SOCKET);
        let names = ExportNames { export: disk.name(), bitmap: base_bitmap.map(str::to_owned) };
        thread::scope(|scope| {
            let server = scope.spawn(move || {
                qemu_img.export(&layers, &socket, &disk.name(), base_bitmap, CacheMode::of(disk))
            });
            let result = read_export(&sockets, QEMU_NBD_SOCKET, names, read);
            if result.is_err() {
                channel.cancel();
            }
            // The server's error takes precedence, unless the server was only cancelled.
            match server.join() {
                Ok(Err(why)) if why.kind != VmErrorKind::Cancelled => Err(why),
                _ => result,
            }
        })
    }

    /// Ends libvirt's job, and removes the directories and the journal.
    pub(crate) fn end(self) -> Result<()> {
        clean_up(self.worker, &self.spec.id, &self.journal)
    }
}

/// Refuses a VM whose I/O threads would crash QEMU at the end of the backup. On such a QEMU, a VM
/// has them only if it was already running when it was adopted.
pub(crate) fn check_io_threads(worker: &Worker, vm: &Vm) -> Result<()> {
    let uses_io_threads = vm.live.as_ref().is_some_and(|live| live.platform.settings.io_threads);
    if uses_io_threads && !Host::new(worker)?.capabilities.has_safe_io_threads() {
        fail!(
            Refused,
            "{name} runs with I/O threads, with which a backup or a clone crashes QEMU before 9.0: \
             stop the VM and start it again, which turns them off",
            name = vm.spec.name
        );
    }
    Ok(())
}

/// Returns a path that ends in six random hexadecimal digits.
pub(crate) fn random_socket_dir() -> String {
    format!("/run/libvirt/bak{:06x}", rand::random::<u32>() >> 8)
}

/// Connects to an NBD server, calls `read`, and shuts the connection down.
fn read_export<T>(
    sockets: &Sockets,
    kind: DataChannel,
    names: ExportNames,
    read: impl FnOnce(UnixStream, ExportNames) -> Result<T>,
) -> Result<T> {
    let Some(stream) = sockets.connect(kind) else { return ended_early() };
    let result = read(stream.try_clone().at("NBD")?, names);
    // The reader may be stuck, and must not hold the export up. A failure means that the connection
    // has already ended.
    let _ = stream.shutdown(Shutdown::Both);
    result
}

fn lock_export(worker: &Worker, id: &VmId, wait: Duration) -> Result<File> {
    worker.state.lock(format_args!("{id}.{EXPORT}"), LockMode::Exclusive, wait)
}

fn ended_early<T>() -> Result<T> {
    fail!(Failed, "QEMU has ended the copy early, as it does when the VM is stopped: try again")
}

/// Ends the export of a worker process that has died. This takes only the export lock, because
/// holding the VM's own lock would prevent the VM from starting.
pub(crate) fn recover(worker: &Worker, id: &VmId, wait: Duration) -> Result<()> {
    if !worker.state.has(id, EXPORT)? {
        return Ok(());
    }
    let _lock = lock_export(worker, id, wait)?;
    match worker.state.read_json(id, EXPORT)? {
        Some(journal) => clean_up(worker, id, &journal),
        None => Ok(()),
    }
}

fn clean_up(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    if let Err(why) = remove_export(worker, id, journal) {
        warn!(vm = %id, error = %why, "cannot end the export");
        fail!(Interrupted, "the cleanup after a backup has failed, and will be retried: {why}");
    }
    debug!(vm = %id, "export ended");
    Ok(())
}

fn remove_export(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    let is_defined = worker.hypervisor.state(id)?.is_some();
    if is_defined {
        end_job(worker, id, journal)?;
    }
    for dir in [&journal.qemu_sockets, &journal.own_sockets, &journal.scratch] {
        optional(fs::remove_dir_all(dir).at(dir))?;
    }

    if is_defined {
        // A dead worker's request can wait unseen in libvirt's queue, and may have begun just now.
        // From here on it fails, for lack of the directories. If it has added a checkpoint to this
        // list, `end_job` waits until it no longer uses that.
        let checkpoints = worker.hypervisor.backup_jobs().checkpoints(id)?;
        end_job(worker, id, journal)?;
        for name in checkpoints.iter().filter(|name| name.starts_with(BITMAP_PREFIX)) {
            worker.hypervisor.backup_jobs().forget_checkpoint(id, name)?;
        }
    }
    // The journal goes last, so that a recovery repeats the steps above after a failure.
    worker.state.remove_file(id, EXPORT)
}

/// Waits until no backup job is starting, and aborts that of the export.
fn end_job(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    wait_for_job_start(worker, id, journal)?;

    let deadline = Instant::now() + BACKUP_JOB_TIMEOUT;
    while is_job_running(worker, id, journal)? {
        // An abort can fail because the job has just ended, so its error counts only at the end.
        let aborted = worker.hypervisor.abort_job(id);
        if Instant::now() > deadline {
            aborted?;
            fail!(Busy, "libvirt is still working on the VM");
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Waits while libvirt starts a backup job, which it goes on with after its client has died.
///
/// `qemuBackupBegin` of libvirt 9.0 lists the new checkpoint first, and the job's XML only once
/// QEMU has created the scratch files. In between, it lets other calls in while it keeps a pointer
/// to the checkpoint, so deleting that crashes libvirtd. `qemuBackupGetJobInfoStats` fails for
/// just that long. Once the XML exists, an abort is queued behind the rest of the start.
fn wait_for_job_start(worker: &Worker, id: &VmId, journal: &Journal) -> Result<()> {
    let deadline = Instant::now() + BACKUP_JOB_TIMEOUT;
    while !is_job_running(worker, id, journal)? && worker.hypervisor.run_state(id)? != RunState::Off
    {
        let Err(why) = worker.hypervisor.job_statistics(id) else { break };
        if Instant::now() > deadline {
            fail!(
                Failed,
                "libvirt has not finished starting the backup of the VM {id} ({why}): check the \
                 VM's storages; if libvirtd was restarted meanwhile, stop the VM, restart libvirtd, \
                 and start the VM"
            );
        }
        thread::sleep(START_POLL_INTERVAL);
    }
    Ok(())
}

/// Returns whether libvirt runs the job of this export. The socket's directory distinguishes that
/// job from the backup job of another program.
fn is_job_running(worker: &Worker, id: &VmId, journal: &Journal) -> Result<bool> {
    let job_xml = worker.hypervisor.backup_jobs().backup_xml(id)?;
    Ok(job_xml.is_some_and(|xml| xml.contains(&journal.qemu_sockets)))
}
