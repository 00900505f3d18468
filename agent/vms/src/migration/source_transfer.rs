//! Sends a VM's data from the source of a migration. `target_transfer` is the other end.
//!
//! Idle disks, which no QEMU has open, go first, from qemu-img to qemu-nbd. libvirt then migrates a
//! running VM with its other disks, in the phases Begin (source), Prepare (target), Perform
//! (source) and Finish (target). Each phase returns a cookie, an XML document for the next phase.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{DataChannel, MigrationPhase, VmEvent};
use peerage_vm::migration::{Offer, downtime_ms, sanitize_cookie};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use super::handover::REPORT_TIMEOUT;
use super::link::{Link, Message};
use super::monitor::{self, GuestState};
use super::side::Side;
use crate::error::AtPath as _;
use crate::host::Host;
use crate::sockets::Sockets;
use crate::state_files::SentFiles;
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::worker::Worker;

/// Sends the VM, and waits for the target's vote. Returns since when a running VM has been paused.
pub(super) fn transfer(
    worker: &Worker,
    link: &Link,
    offer: &Offer,
    sockets: &Sockets,
    side: &mut Side<'_>,
) -> Result<Option<Instant>> {
    let spec = &offer.spec;
    let mut sent_files = SentFiles::default();
    let copied = side.journal.copied.clone();
    side.write_marks(spec)?;
    link.send(&Message::Start(sent_files.read_changes(worker, spec)?));
    expect_report(link.receive()?, MigrationPhase::Receiving)?;

    for disk in idle_disks(spec, offer.running.as_ref(), &copied) {
        match link.receive()? {
            Message::Listening => copy_disk(worker, disk)?,
            message => return Err(message.into_error()),
        }
    }

    let mut cookie = None;
    let mut paused_at = None;
    if let Some(running) = &offer.running {
        let parameters =
            sockets.parameters(&worker.state, running, |index| copied.contains(&index));
        sockets.create_dir()?;
        sockets.listen(&worker.channel, Host::new(worker)?.capabilities.qemu_user)?;
        let outcome = migrate_live(worker, link, offer, &parameters)?;
        cookie = Some(outcome.cookie);
        paused_at = outcome.paused_at;
        side.pending_confirm = Some(parameters);
    }

    let files = sent_files.read_changes(worker, spec)?;
    link.send(&Message::Complete { cookie, files });
    // A stopped VM can wait while the target writes its disks out.
    let vote =
        if offer.running.is_some() { link.receive_within(REPORT_TIMEOUT) } else { link.receive() };
    expect_report(vote?, MigrationPhase::Ready)?;

    worker.channel.check_cancelled()?;
    // A VM that has been resumed or started with virsh is ahead of the target's copy.
    let run_state = worker.hypervisor.run_state(&spec.id)?;
    if run_state == RunState::Running {
        fail!(Failed, "{} was resumed on its source during the migration", spec.name);
    }
    Ok(paused_at)
}

/// The result of libvirt's Perform phase.
struct PerformOutcome {
    /// The cookie for the target's Finish phase.
    cookie: String,
    /// When the VM was paused, if the cookie has the downtime.
    paused_at: Option<Instant>,
}

/// Runs libvirt's Begin and Perform phases. The target runs Prepare between them.
fn migrate_live(
    worker: &Worker,
    link: &Link,
    offer: &Offer,
    parameters: &MigrationParameters,
) -> Result<PerformOutcome> {
    let begin_cookie = worker.hypervisor.migration().begin_migration(parameters)?;
    link.send(&Message::Cookie(begin_cookie));
    let prepare_cookie = match link.receive()? {
        Message::Cookie(cookie) => sanitize_cookie(&cookie, &offer.spec, &offer.id)?,
        message => return Err(message.into_error()),
    };

    if parameters.disks.is_empty() {
        worker.channel.report("sending the memory of the running VM");
    } else {
        worker.channel.report("sending the disks and then the memory of the running VM");
    }
    let guest = if offer.is_paused { GuestState::Paused } else { GuestState::Running };
    let (cookie, ended_at) = monitor::watch(&worker.channel, &offer.spec.id, guest, || {
        let cookie =
            worker.hypervisor.migration().perform_migration(parameters, &prepare_cookie)?;
        Ok((cookie, Instant::now()))
    })?;
    if guest == GuestState::Running {
        worker.channel.send(&VmEvent::Paused);
    }

    let paused_at = match downtime_ms(&cookie) {
        Some(paused_ms) => ended_at.checked_sub(Duration::from_millis(paused_ms)),
        None => None,
    };
    Ok(PerformOutcome { cookie, paused_at })
}

/// Returns the copied disks that no QEMU has open, in the order in which they are sent.
pub(super) fn idle_disks<'s>(
    spec: &'s VmSpec,
    running: Option<&VmSpec>,
    copied: &BTreeSet<u8>,
) -> Vec<&'s Disk> {
    let mut idle = copied.clone();
    if let Some(running) = running {
        for disk in running.attached_disks() {
            idle.remove(&disk.index);
        }
    }
    spec.disks.iter().filter(|disk| idle.contains(&disk.index)).collect()
}

fn expect_report(message: Message, expected: MigrationPhase) -> Result<()> {
    match message {
        Message::Report(Some(phase)) if phase == expected => Ok(()),
        message => Err(message.into_error()),
    }
}

/// Sends an idle disk to the target's qemu-nbd, over a connection that the agents relay.
fn copy_disk(worker: &Worker, disk: &Disk) -> Result<()> {
    worker.channel.report(format_args!("sending {} ({})", disk.name(), disk.chain.size));
    // The agent's stall timeout depends on the size, so this report is not rate-limited.
    worker.channel.send(&VmEvent::Progress(0, disk.chain.size.0));

    let (qemu_end, agent_end) = UnixStream::pair().at("NBD")?;
    worker.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), agent_end.as_fd());
    drop(agent_end);

    let qemu_img = QemuImg::new(&worker.channel, &disk.name())?;
    let layers = volumes::open(worker, &disk.chain)?;
    qemu_img.send(&layers, qemu_end.into(), &disk.name())
}
