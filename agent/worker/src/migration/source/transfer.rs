//! Sends a VM's data from the source of a migration. `target_transfer` is the other end.
//!
//! Idle disks, which no QEMU has open, go first, from qemu-img to qemu-nbd. libvirt then migrates a
//! running VM with its other disks, in the phases Begin (source), Prepare (target), Perform
//! (source) and Finish (target). Each phase returns a cookie, an XML document for the next phase.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{DataChannel, MigrationPhase, VmEvent};
use peerage_vm::migration::{Offer, downtime_ms, sanitize_cookie};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use super::checks::{tracks_memory_writes, xml_for_source};
use crate::error::AtPath as _;
use crate::export::sockets::Sockets;
use crate::host::Host;
use crate::migration::handover::REPORT_TIMEOUT;
use crate::migration::link::{Link, Message};
use crate::migration::monitor::GuestState;
use crate::migration::side::Side;
use crate::migration::{monitor, snapshots};
use crate::records::staged_snapshots;
use crate::records::state_files::SentFiles;
use crate::replica::live::LiveCopy;
use crate::storage::qemu_img::QemuImg;
use crate::storage::{volumes, whole_file};
use crate::worker::Worker;

/// What the source needs to send one VM.
pub(crate) struct Transfer<'a> {
    pub(crate) worker: &'a Worker,
    /// Carries the messages to and from the target.
    pub(crate) link: &'a Link,
    /// The description of the VM that the target has accepted.
    pub(crate) offer: &'a Offer,
    pub(crate) sockets: &'a Sockets,
    /// The VM's name in this host's libvirt. The target's domain gets the VM's own name.
    pub(crate) domain_name: &'a str,
    /// The disks for which the target uses its replica, each with the mark that this is at.
    pub(crate) reused: &'a BTreeMap<u8, String>,
}

/// The result of libvirt's Perform phase.
struct PerformOutcome {
    /// The cookie for the target's Finish phase.
    cookie: String,
    /// When the VM was paused, if the cookie has the downtime.
    paused_at: Option<Instant>,
}

impl Transfer<'_> {
    /// Sends the VM, and waits until the target has all of it. `side` is this host's state of the
    /// migration, with which the caller then commits or aborts.
    ///
    /// Returns the time at which a live migration paused the VM, if that is known.
    pub(crate) fn run(&self, side: &mut Side<'_>) -> Result<Option<Instant>> {
        let spec = &self.offer.spec;
        // This is the hardware that the VM runs with now, or `None` if the VM is stopped.
        let running_spec = self.offer.running.as_ref().map(|running| self.as_domain(running));
        let running_spec = running_spec.as_ref();
        let mut disks_to_copy = side.journal.copied.clone();
        disks_to_copy.retain(|index| !self.reused.contains_key(index));

        // These markers on the storages allow this host to delete its volumes after the commit.
        side.write_cleanup_marks(spec)?;

        // The VM's small files go first: its UEFI variables, TPM state and cloud-init disk.
        let mut sent_files = SentFiles::default();
        let initial_files = sent_files.read_changes(self.worker, spec)?;
        self.link.send(&Message::Start(initial_files));
        expect_report(self.link.receive()?, MigrationPhase::Receiving)?;
        snapshots::send(self.worker, self.link, self.offer)?;

        for disk in idle_disks(spec, running_spec, &disks_to_copy) {
            match self.link.receive()? {
                Message::Listening => send_idle_disk(self.worker, self.offer, disk)?,
                message => return Err(message.into_error()),
            }
        }

        let mut cookie = None;
        let mut paused_at = None;
        if let Some(running_spec) = running_spec {
            let mut parameters =
                self.sockets.migration_parameters(&self.worker.state, running_spec, &disks_to_copy);
            parameters.xml = xml_for_source(self.worker, &spec.id, &parameters.xml)?;
            parameters.is_live = tracks_memory_writes(self.worker, running_spec)?;
            self.listen_for_qemu()?;
            // libvirt refuses to migrate a VM with snapshots. An abort gives their records back.
            staged_snapshots::withdraw(self.worker, &spec.id)?;
            let outcome = self.migrate_live(&parameters, running_spec)?;
            cookie = Some(outcome.cookie);
            paused_at = outcome.paused_at;
            // The commit needs these for Confirm, the libvirt call that ends this host's QEMU.
            side.confirm_parameters = Some(parameters);
        }

        // A running guest may have changed its small files during the transfer.
        let changed_files = sent_files.read_changes(self.worker, spec)?;
        self.link.send(&Message::Complete { cookie, files: changed_files });
        self.wait_until_target_is_ready()?;

        self.worker.channel.check_cancelled()?;
        self.check_not_resumed()?;
        Ok(paused_at)
    }

    fn as_domain(&self, spec: &VmSpec) -> VmSpec {
        VmSpec { name: self.domain_name.to_owned(), ..spec.clone() }
    }

    /// Opens the local sockets to which QEMU sends the memory and the disks.
    fn listen_for_qemu(&self) -> Result<()> {
        self.sockets.create_dir()?;
        let qemu_user = Host::new(self.worker)?.capabilities.qemu_user;
        self.sockets.spawn_listeners(&self.worker.channel, qemu_user)
    }

    /// Runs libvirt's Begin and Perform phases. The target runs Prepare between them.
    fn migrate_live(
        &self,
        parameters: &MigrationParameters,
        running_spec: &VmSpec,
    ) -> Result<PerformOutcome> {
        let offer = self.offer;
        let channel = &self.worker.channel;
        let libvirt = self.worker.hypervisor.migration();

        if offer.spec.failover.is_some() {
            channel.report(
                "waiting for the target to join the lockspace, which takes two minutes after a crash",
            );
        }
        let begin_cookie = libvirt.begin_migration(parameters)?;
        self.link.send(&Message::Cookie(begin_cookie));
        let prepare_cookie = match self.link.receive()? {
            Message::Cookie(cookie) => {
                sanitize_cookie(&cookie, &self.as_domain(&offer.spec), &offer.id)?
            }
            message => return Err(message.into_error()),
        };

        if !parameters.is_live {
            channel
                .report("the VM is paused while its memory is copied, because it runs without KVM");
        }
        if parameters.disks.is_empty() {
            channel.report("sending the memory of the running VM");
        } else {
            channel.report("sending the disks and then the memory of the running VM");
        }
        let initial_state = if offer.is_paused { GuestState::Paused } else { GuestState::Running };
        let perform = || {
            let performed = monitor::run_monitored(channel, &offer.spec.id, initial_state, || {
                let cookie = libvirt.perform_migration(parameters, &prepare_cookie)?;
                Ok((cookie, Instant::now()))
            })?;
            // Perform leaves the VM paused.
            if initial_state == GuestState::Running {
                channel.send(&VmEvent::Paused);
            }
            Ok(performed)
        };
        let (cookie, ended_at) = match self.begin_live_copy(running_spec)? {
            Some(copy) => copy.run_during(self.worker.hypervisor.as_ref(), perform)?,
            None => perform()?,
        };

        let paused_at = match downtime_ms(&cookie) {
            Some(paused_ms) => ended_at.checked_sub(Duration::from_millis(paused_ms)),
            None => None,
        };
        Ok(PerformOutcome { cookie, paused_at })
    }

    /// Begins to copy the changes to the open disks of which the target has a replica, if there are any.
    fn begin_live_copy(&self, running_spec: &VmSpec) -> Result<Option<LiveCopy>> {
        let mut bases = self.reused.clone();
        bases.retain(|index, _| running_spec.has_attached_disk(*index));
        if bases.is_empty() {
            return Ok(None);
        }
        match self.link.receive()? {
            Message::Listening => {}
            message => return Err(message.into_error()),
        }
        let qemu_user = Host::new(self.worker)?.capabilities.qemu_user;
        LiveCopy::begin(
            self.worker,
            &self.offer.spec,
            &bases,
            self.sockets.for_changes(),
            qemu_user,
        )
        .map(Some)
    }

    /// Waits while the target syncs its disks. Only a live migration has a timeout here, because
    /// its guest is paused in the meantime.
    fn wait_until_target_is_ready(&self) -> Result<()> {
        let has_qemu = self.offer.running.is_some();
        let message = if has_qemu {
            self.link.receive_within(REPORT_TIMEOUT)?
        } else {
            self.link.receive()?
        };
        expect_report(message, MigrationPhase::Ready)
    }

    /// Fails if someone has resumed or started the VM with virsh. The target's copy is then stale.
    fn check_not_resumed(&self) -> Result<()> {
        let spec = &self.offer.spec;
        if self.worker.hypervisor.run_state(&spec.id)? == RunState::Running {
            fail!(Failed, "{} was resumed on its source during the migration", spec.name);
        }
        Ok(())
    }
}

/// Returns the disks that must be copied and that no QEMU has open, in the order of their transfer.
pub(crate) fn idle_disks<'s>(
    spec: &'s VmSpec,
    running_spec: Option<&VmSpec>,
    disks_to_copy: &BTreeSet<u8>,
) -> Vec<&'s Disk> {
    let mut idle_indexes = disks_to_copy.clone();
    if let Some(running_spec) = running_spec {
        for disk in running_spec.attached_disks() {
            idle_indexes.remove(&disk.index);
        }
    }
    spec.disks.iter().filter(|disk| idle_indexes.contains(&disk.index)).collect()
}

/// Fails unless `message` says that the target has reached the phase `expected`.
pub(crate) fn expect_report(message: Message, expected: MigrationPhase) -> Result<()> {
    match message {
        Message::Report(Some(phase)) if phase == expected => Ok(()),
        message => Err(message.into_error()),
    }
}

/// Sends an idle disk to the target's qemu-nbd, over a connection that the agents relay.
fn send_idle_disk(worker: &Worker, offer: &Offer, disk: &Disk) -> Result<()> {
    worker.channel.report(format_args!("sending {} ({})", disk.name(), disk.chain.size));
    // The agent needs the disk's size to decide when the copy has stalled. So this event is sent
    // directly, and bypasses the rate limit for progress reports.
    worker.channel.send(&VmEvent::Progress(0, disk.chain.size.0));

    let (qemu_end, agent_end) = UnixStream::pair().at("NBD")?;
    worker.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), agent_end.as_fd());
    drop(agent_end);

    let qemu_img = QemuImg::new(&worker.channel, &disk.name())?;
    // The offer has a file length for each image with snapshots, which is copied as a whole file.
    let layers = if offer.file_lengths.contains_key(&disk.index) {
        vec![whole_file::open(worker, &disk.chain)?]
    } else {
        volumes::open(worker, &disk.chain)?
    };
    qemu_img.send(&layers, qemu_end.into(), &disk.name())
}
