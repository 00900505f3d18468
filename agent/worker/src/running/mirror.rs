//! Moves a disk of a running VM to another volume, with a block copy of QEMU.
//!
//! QEMU *mirrors* the disk: it copies the data, and then follows the guest's writes. The *pivot*
//! switches the guest to the copy. From then on only the copy is current, so the pivot and the commit
//! of the VM's [transaction](crate::transaction) must agree, and they cannot be one step. The guest
//! is therefore paused from before the pivot until after the commit. Both volumes have the same data
//! meanwhile, so a crash of the host loses nothing, whichever the record names. It stays paused until the
//! owner records name the copy too.
//!
//! # What a crash leaves
//!
//! The caller has begun the transaction, and settles it afterwards. That calls [`resolve`] first, in
//! the same way after a success, a failure and a crash.
//!
//! | journal | QEMU | what [`resolve`] does |
//! | --- | --- | --- |
//! | copying | runs | ends the mirror, so the transaction is rolled back |
//! | copying | is gone | nothing, so it is rolled back |
//! | switching | runs | ends the mirror, commits if QEMU uses the copy, and resumes the guest |
//! | switching | is gone | follows libvirt's definition, and deletes neither volume |

use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::VmId;
use peerage_vm::domain::{Domain, Mirror};
use peerage_vm::format::{FIRST_FORMAT, Stored};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::rbd::parse_qemu_file;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::{info, warn};

use crate::hypervisor::read_live_domain;
use crate::ownership::{self, rbd_clients};
use crate::state::migration_journal::boot_id;
use crate::state::{MIRROR, Record};
use crate::system::device_labels::reset_use_count;
use crate::system::open_files::check_open_files;
use crate::worker::Worker;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long libvirt may take to end a mirror.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// How long libvirt may be away during a copy, as while it restarts. QEMU goes on without it.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The journal of a move. Its JSON is a stored format.
#[derive(Serialize, Deserialize)]
struct Journal {
    /// The index of the disk.
    disk: u8,
    /// Its name in the running domain.
    target: String,
    /// The path of the copy.
    destination: String,
    qemu: QemuProcess,
    /// Whether the pivot may have been requested.
    is_switching: bool,
    /// Whether the move may have paused the guest.
    must_resume: bool,
}

impl Stored for Journal {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct QemuProcess {
    /// The host's boot ID, since a PID can recur after a reboot.
    boot: String,
    pid: Option<i32>,
}

impl QemuProcess {
    fn of(worker: &Worker, live: &Domain) -> Self {
        let pid = worker.system.qemu_pid(&live.name);
        Self { boot: boot_id(), pid: pid.map(|pid| pid.as_raw_nonzero().get()) }
    }
}

/// Mirrors the drive `target` to the empty volume of `destination`, and pivots. The guest may be
/// paused afterwards, also after an error, so the caller must settle the transaction at once.
pub(crate) fn copy_and_pivot(
    worker: &Worker,
    id: &VmId,
    live: &Domain,
    target: &str,
    destination: &Disk,
) -> Result<()> {
    let mut journal = Journal {
        disk: destination.index,
        target: target.to_owned(),
        destination: destination.source().name(),
        qemu: QemuProcess::of(worker, live),
        is_switching: false,
        must_resume: false,
    };
    worker.state.write_json(id, MIRROR, &journal)?;

    let calls = worker.hypervisor.live_changes();
    worker.channel.report(format_args!("copying {} while the VM runs", destination.name()));
    reset_use_count(worker.system.as_ref(), live, destination);
    calls.begin_mirror(id, target, destination)?;
    check_opened_destination(worker, id)?;
    rbd_clients::record_open(&worker.state, id, &[destination])?;
    wait_until_ready(worker, id, target, destination)?;

    // A failure after the pivot would keep the guest paused.
    if let Some(Record { spec: Some(spec), other: Some(planned), .. }) = worker.state.read(id)? {
        ownership::check_recordable(worker, &spec, &planned)?;
    }

    journal.is_switching = true;
    journal.must_resume = worker.hypervisor.run_state(id)? == RunState::Running;
    worker.state.write_json(id, MIRROR, &journal)?;
    if journal.must_resume {
        calls.pause(id)?;
    }
    info!(vm = %id, target, "switching to the copy");
    calls.pivot_mirror(id, target)
}

/// Checks that nobody has replaced the new file on its storage while QEMU opened it.
fn check_opened_destination(worker: &Worker, id: &VmId) -> Result<()> {
    let record = worker.state.read(id)?;
    if let Some(Record { spec: Some(mut spec), other: Some(planned), .. }) = record
        && let Some(live) = read_live_domain(worker.hypervisor.as_ref(), id)?
    {
        spec.disks.extend(planned.disks);
        check_open_files(worker.system.as_ref(), &spec, &live)?;
    }
    Ok(())
}

fn wait_until_ready(worker: &Worker, id: &VmId, target: &str, destination: &Disk) -> Result<()> {
    let mut last_answer = Instant::now();
    loop {
        worker.channel.check_cancelled()?;
        match poll(worker, id, target) {
            Ok(Progress::Ready) => return Ok(()),
            Ok(Progress::Ended) => fail!(
                Failed,
                "the copy of {disk} has ended early, because the VM was stopped or the storage \
                 {storage} has failed or is full: the disk stays where it is",
                disk = destination.name(),
                storage = destination.chain.volume.storage_label()
            ),
            Ok(Progress::Copying { done_bytes, total_bytes }) => {
                worker.channel.progress(done_bytes, total_bytes);
                last_answer = Instant::now();
            }
            Err(error) if last_answer.elapsed() > RECONNECT_TIMEOUT => return Err(error),
            Err(error) => warn!(vm = %id, %error, "cannot follow the copy"),
        }
        thread::sleep(POLL_INTERVAL);
    }
}

enum Progress {
    Copying { done_bytes: u64, total_bytes: u64 },
    Ready,
    Ended,
}

fn poll(worker: &Worker, id: &VmId, target: &str) -> Result<Progress> {
    let progress = match worker.hypervisor.live_changes().mirror_progress(id, target) {
        Ok(progress) => progress,
        Err(_) if worker.hypervisor.run_state(id)? == RunState::Off => None,
        Err(error) => return Err(error),
    };
    let Some((done, total)) = progress else { return Ok(Progress::Ended) };

    // A guest that keeps writing keeps the numbers apart, even once the mirror is ready.
    let is_nearly_done = total.saturating_sub(done) <= total / 10;
    if is_nearly_done && mirror_of(worker, id, target)? == Some(Mirror::Ready) {
        return Ok(Progress::Ready);
    }
    Ok(Progress::Copying { done_bytes: done, total_bytes: total })
}

fn mirror_of(worker: &Worker, id: &VmId, target: &str) -> Result<Option<Mirror>> {
    let Some(live) = read_live_domain(worker.hypervisor.as_ref(), id)? else { return Ok(None) };
    Ok(live.disks.iter().find(|drive| drive.target == target).and_then(|drive| drive.mirror))
}

/// Ends the VM's mirror, if it has one, and makes its record name the current volume. The caller holds
/// the VM's lock.
pub(crate) fn resolve(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(journal) = worker.state.read_json::<Journal>(id, MIRROR)? else { return Ok(()) };
    let live = read_live_domain(worker.hypervisor.as_ref(), id)?;
    let is_same_qemu = live.is_some_and(|live| QemuProcess::of(worker, &live) == journal.qemu);

    let record = worker.state.read(id)?;
    // Before the commit, `spec` is the old spec and `other` the new one. The commit swaps them.
    if let Some(Record { spec: Some(spec), other: Some(other), qemu_user }) = record {
        // The disks of a paused guest look idle, so another host may have recovered the VM.
        ownership::check_may_use(worker, id, spec.disks.iter().chain(&other.disks))?;
        if other.disk_with_source(&journal.destination).is_none() {
            // The move is committed already, and only the owner records may lag.
            ownership::record_disks(worker, &spec, &other)?;
        } else if is_same_qemu {
            end_mirror(worker, id, &journal.target)?;
            if qemu_uses(worker, id, &journal.destination)? {
                let record = Record::committed(qemu_user, Some(spec.clone()), other.clone());
                worker.state.write(id, &record)?;
                info!(vm = %id, "move committed");
                ownership::record_disks(worker, &other, &spec)?;
            }
        } else if journal.is_switching {
            keep_both_volumes(worker, &journal, qemu_user, spec, other)?;
        }
    }

    if is_same_qemu && journal.must_resume && is_paused(worker, id)? {
        // The writer of the commit may have failed to sync it.
        worker.state.sync()?;
        worker.hypervisor.migration().resume(id)?;
    }
    worker.state.remove_file(id, MIRROR)
}

/// Ends a move whose QEMU is gone. Someone may have resumed the guest, and libvirt may have missed the
/// pivot, so either volume may have the newest data.
fn keep_both_volumes(
    worker: &Worker,
    journal: &Journal,
    qemu_user: QemuUser,
    mut old: VmSpec,
    mut new: VmSpec,
) -> Result<()> {
    let id = old.id.clone();
    let is_moved = is_defined_with(worker, &id, &journal.destination)?;
    if is_moved {
        ownership::record_disks(worker, &new, &old)?;
    } else {
        ownership::record_disks(worker, &old, &new)?;
    }

    // Settling deletes the disks that only the discarded spec has, so take this one out of it.
    let discarded = if is_moved { &mut old } else { &mut new };
    for disk in discarded.disks.extract_if(.., |disk| disk.index == journal.disk) {
        warn!(vm = %id, volume = disk.path(), "QEMU ended during a move; keeping the volume");
        worker.channel.report(format_args!("the volume {} is kept", disk.path()));
    }
    let record = if is_moved {
        Record::committed(qemu_user, Some(old), new)
    } else {
        Record::begun(qemu_user, Some(old), new)
    };
    worker.state.write(&id, &record)
}

/// After its restart, libvirt may no longer know why a guest is paused.
fn is_paused(worker: &Worker, id: &VmId) -> Result<bool> {
    let state = worker.hypervisor.run_state(id)?;
    Ok(matches!(state, RunState::PausedByUser | RunState::PausedByMigration))
}

/// Waits until the drive has no mirror. A pivot that libvirt has begun still takes effect.
fn end_mirror(worker: &Worker, id: &VmId, target: &str) -> Result<()> {
    let deadline = Instant::now() + END_TIMEOUT;
    while mirror_of(worker, id, target)?.is_some() {
        // This fails while the job is already ending.
        if let Err(error) = worker.hypervisor.live_changes().abort_mirror(id, target) {
            warn!(vm = %id, %error, "cannot end the mirror yet");
        }
        if Instant::now() > deadline {
            fail!(Failed, "libvirt has not ended the copy of the drive {target}");
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns whether a drive of the guest is on the source of this name. It asks QEMU, because a libvirt
/// that has died during the pivot takes it for an abort (its `qemu_blockjob.c`).
fn qemu_uses(worker: &Worker, id: &VmId, path: &str) -> Result<bool> {
    let reply = worker.hypervisor.run_qmp(id, "query-block", json!({}))?;
    let Some(drives) = reply.as_array() else {
        fail!(Failed, "QEMU does not report the state of {path}");
    };
    // QEMU names an image with options by their JSON.
    let quoted = json!(path).to_string();
    let mut files = drives.iter().filter_map(|drive| drive["inserted"]["file"].as_str());
    Ok(files.any(|file| {
        file == path
            || (file.starts_with("json:") && file.contains(&quoted))
            || parse_qemu_file(file).is_some_and(|image| image == path)
    }))
}

fn is_defined_with(worker: &Worker, id: &VmId, path: &str) -> Result<bool> {
    let Some(state) = worker.hypervisor.state(id)? else { return Ok(false) };
    Ok(Domain::parse(&state.xml)?.sources.contains(path))
}
