//! Receives a VM's data on the target of a migration. `source::transfer` is the other end.
//!
//! Idle disks, which no QEMU has open, go first, from qemu-img to qemu-nbd. libvirt then migrates a
//! running VM with its other disks, in the phases Begin (source), Prepare (target), Perform
//! (source) and Finish (target). Each phase returns a cookie, an XML document for the next phase.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{
    DataChannel, HandoverInput, ImageFormat, MigrationPhase, VmError, VmErrorKind,
};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::migration::{
    Arrival, Offer, advance, check_cpu_features, sanitize_cookie, without_cpu_check,
};
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::link::{Link, Message, request_stream};
use super::side::Side;
use super::snapshots;
use super::source::transfer::idle_disks;
use crate::error::OrLog as _;
use crate::export::sockets::Sockets;
use crate::image_tool::{CacheMode, Layer};
use crate::records::state_files::StateFiles;
use crate::replica::Replica;
use crate::replica::tracking::reverse_bitmap;
use crate::state::Record;
use crate::storage::disk_metadata::{BitmapSupport, DiskEditor};
use crate::storage::qemu_img::QemuImg;
use crate::storage::{direct_io, volumes, whole_file};
use crate::transaction::{define, define_keeping_seed};
use crate::worker::Worker;

/// This host's replica of the VM, under its lock.
pub(super) struct ReplicaReuse<'a> {
    pub(super) replica: Replica<'a>,
    /// The indexes of the disks that get its volumes.
    pub(super) disks: BTreeSet<u8>,
    /// Yields the data connection with the changes.
    pub(super) streams: &'a Receiver<UnixStream>,
}

/// What the target needs to receive one VM.
pub(super) struct Transfer<'a> {
    worker: &'a Worker,
    /// Carries the messages to and from the source.
    link: &'a Link,
    /// The source's description of the VM.
    offer: &'a Offer,
    /// The VM's spec on this host.
    spec: VmSpec,
    /// The hardware that the VM runs with now, or `None` if the VM is stopped.
    running_spec: Option<VmSpec>,
    /// The indexes of the disks that need a new volume on this host.
    disks_to_copy: BTreeSet<u8>,
    reuse: Option<ReplicaReuse<'a>>,
    sockets: &'a Sockets,
    qemu_user: QemuUser,
    /// The arguments for Finish. They are set only between Prepare and Finish.
    finish_parameters: Option<MigrationParameters>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        worker: &'a Worker,
        link: &'a Link,
        offer: &'a Offer,
        arrival: Arrival,
        sockets: &'a Sockets,
        qemu_user: QemuUser,
    ) -> Self {
        Self {
            worker,
            link,
            offer,
            spec: arrival.spec,
            running_spec: arrival.running,
            disks_to_copy: arrival.copied,
            reuse: None,
            sockets,
            qemu_user,
            finish_parameters: None,
        }
    }

    /// Receives the VM, and then cleans up, even after a failure. `side` is this host's state of
    /// the migration. `initial_files` has the VM's UEFI variables, TPM state and cloud-init disk.
    pub(super) fn run(
        mut self,
        side: &Side<'_>,
        initial_files: &StateFiles,
        reuse: Option<ReplicaReuse<'a>>,
    ) -> Result<()> {
        self.reuse = reuse.filter(|reuse| !reuse.disks.is_empty());
        self.disks_to_copy
            .retain(|index| self.reuse.as_ref().is_none_or(|reuse| !reuse.disks.contains(index)));
        let result = self.receive_vm(side, initial_files);
        self.cancel_unfinished_migration();
        self.sockets.remove_dir();
        result
    }

    /// Receives the VM, and returns once all of it is on this host's disks.
    fn receive_vm(&mut self, side: &Side<'_>, initial_files: &StateFiles) -> Result<()> {
        // An abort deletes a disk file only if a marker on its storage allows that. So the markers
        // must exist before the files do.
        side.write_cleanup_marks(&self.spec)?;
        self.create_volumes_and_update_specs()?;
        self.store_and_define_vm(initial_files)?;
        self.link.send(&Message::Report(Some(MigrationPhase::Receiving)));
        snapshots::receive(self.worker, self.link, self.offer, &self.spec)?;

        self.start_reverse_bitmaps(side, BitmapSupport::Persistent);
        self.sockets.create_dir()?;
        for disk in idle_disks(&self.spec, self.running_spec.as_ref(), &self.disks_to_copy) {
            self.receive_idle_disk(disk)?;
        }

        if let Some(running_spec) = self.running_spec.clone() {
            self.receive_running_vm(&running_spec)?;
            self.start_reverse_bitmaps(side, BitmapSupport::Transient);
            Ok(())
        } else {
            self.complete_stopped_vm()
        }
    }

    /// Starts the bitmaps by which the source's copy goes on as a replica. One in an image must precede the
    /// QEMU that receives the VM, and a transient one can only follow it. Without them, a round compares the disks.
    fn start_reverse_bitmaps(&self, side: &Side<'_>, support: BitmapSupport) {
        let Some(reuse) = self.reuse.as_ref().filter(|_| self.offer.becomes_replica) else {
            return;
        };
        let name = reverse_bitmap(&side.journal.state.peer, &self.offer.id);
        let mut disks: Vec<&Disk> =
            self.spec.disks.iter().filter(|disk| reuse.disks.contains(&disk.index)).collect();
        disks.retain(|disk| {
            (disk.chain.format == ImageFormat::Qcow2) == (support == BitmapSupport::Persistent)
        });
        for disk in disks {
            let editor = DiskEditor::new(self.worker, &self.spec.id);
            editor
                .and_then(|editor| editor.add_bitmap(disk, &name))
                .or_log("cannot start a dirty bitmap");
        }
    }

    /// Waits for the source's last message, and writes the files that have changed since its first.
    fn complete_stopped_vm(&self) -> Result<()> {
        match self.link.receive()? {
            Message::Complete { cookie: None, files } => files.write(self.worker, &self.spec),
            message => Err(unexpected_message_error(message)),
        }
    }

    /// Has a new QEMU receive the memory and the disks that are in use. Then syncs those disks, and
    /// writes the files that the guest has changed in the meantime.
    fn receive_running_vm(&mut self, running_spec: &VmSpec) -> Result<()> {
        info!(vm = %self.spec.id, "receiving the running VM");
        self.start_incoming_qemu(running_spec)?;

        let mut images_to_sync: Vec<Layer> = Vec::new();
        for disk in running_spec.attached_disks() {
            if self.disks_to_copy.contains(&disk.index) {
                images_to_sync.extend(volumes::open(self.worker, &disk.chain)?);
            }
        }

        if let Some(ReplicaReuse { replica, disks, streams }) = &mut self.reuse
            && disks.iter().any(|index| running_spec.has_attached_disk(*index))
        {
            replica.receive_live(&request_stream(&self.worker.channel, self.link, streams)?)?;
        }

        // The two QEMUs transfer the data while this waits.
        let (perform_cookie, changed_files) = match self.link.receive()? {
            Message::Complete { cookie: Some(cookie), files } => (cookie, files),
            message => return Err(unexpected_message_error(message)),
        };
        if let Some(parameters) = self.finish_parameters.take() {
            let cookie = sanitize_cookie(&perform_cookie, &self.spec, &self.offer.id)?;
            self.worker.hypervisor.migration().finish_migration(&parameters, Some(&cookie))?;
        }

        // The source's QEMU has flushed each disk that it copied, so the images have all the data.
        for image in &images_to_sync {
            image.sync()?;
        }
        changed_files.write(self.worker, &self.spec)
    }

    /// Receives an idle disk through qemu-nbd, and syncs it.
    fn receive_idle_disk(&self, disk: &Disk) -> Result<()> {
        // The offer has a file length for each image with snapshots, which arrives as a whole file.
        let file_length = self.offer.file_lengths.get(&disk.index);
        let layers = match file_length {
            Some(length) => vec![whole_file::open_destination(disk, *length)?],
            None => volumes::open(self.worker, &disk.chain)?,
        };
        info!(vm = %self.spec.id, disk = disk.name(), "receiving a disk");
        self.link.send(&Message::Listening);
        let socket = self.sockets.path(DataChannel::Copy);
        let server = QemuImg::new(&self.worker.channel, &disk.path())?;
        server.receive(&layers, &socket, &disk.name(), CacheMode::of(disk))?;
        layers[0].sync()?;
        if file_length.is_some() {
            whole_file::check_copy(self.worker, disk)?;
        }
        Ok(())
    }

    /// Runs libvirt's Prepare phase, which starts the QEMU that receives the VM, and keeps the
    /// arguments for the Finish phase.
    fn start_incoming_qemu(&mut self, running_spec: &VmSpec) -> Result<()> {
        let worker = self.worker;
        let begin_cookie = self.receive_cookie()?;
        let begin_cookie = sanitize_cookie(&begin_cookie, &self.spec, &self.offer.id)?;
        let parameters =
            self.sockets.migration_parameters(&worker.state, running_spec, &self.disks_to_copy);
        self.sockets.give_to_qemu(self.qemu_user)?;

        let unchecked = without_cpu_check(&begin_cookie)?;
        let prepare_cookie =
            worker.hypervisor.migration().prepare_migration(&parameters, &unchecked)?;
        // From here on, a failure must end the new QEMU.
        self.finish_parameters = Some(parameters);

        let state = worker.hypervisor.state(&self.spec.id)?;
        let Some(live_xml) = state.and_then(|state| state.live_xml) else {
            fail!(Failed, "the QEMU that was to receive the VM has exited");
        };
        check_cpu_features(&begin_cookie, &live_xml)?;
        self.link.send(&Message::Cookie(prepare_cookie));
        Ok(())
    }

    fn receive_cookie(&self) -> Result<String> {
        match self.link.receive()? {
            Message::Cookie(cookie) => Ok(cookie),
            message => Err(unexpected_message_error(message)),
        }
    }

    /// Creates an empty volume for each disk that must be copied. That shows whether its storage
    /// allows direct I/O, which is noted in both specs.
    fn create_volumes_and_update_specs(&mut self) -> Result<()> {
        // libvirt may restart during a long operation. The next call connects to it again.
        self.worker.hypervisor.disconnect();
        for disk in &mut self.spec.disks {
            if self.disks_to_copy.contains(&disk.index) {
                volumes::create(self.worker, disk, &Fill::Empty, self.qemu_user)?;
            } else if self.reuse.as_ref().is_some_and(|reuse| reuse.disks.contains(&disk.index)) {
                disk.is_direct = direct_io::is_safe(self.worker, &disk.chain);
            }
        }

        if let Some(running_spec) = &mut self.running_spec {
            for (running_disk, disk) in running_spec.disks.iter_mut().zip(&self.spec.disks) {
                running_disk.is_direct = disk.is_direct;
            }
        }
        Ok(())
    }

    /// Stores the VM's spec and files, and defines it in libvirt without autostart. If the VM had
    /// no definition, libvirt would delete its TPM's state as soon as its QEMU ended.
    fn store_and_define_vm(&self, files: &StateFiles) -> Result<()> {
        write_record(self.worker, &self.spec, self.qemu_user)?;
        files.write(self.worker, &self.spec)?;
        let spec = VmSpec { onboot: false, ..self.spec.clone() };
        // libvirt still sees a running VM as stopped, but its pending changes must stay pending.
        if self.running_spec.is_some() {
            return define_keeping_seed(self.worker, &spec);
        }
        define(self.worker, &spec)
    }

    /// Ends the QEMU that Prepare has started, unless the transfer got as far as Finish. If QEMU
    /// has exited by itself, shows its error to the user, since the source sees only a broken
    /// connection.
    fn cancel_unfinished_migration(&mut self) {
        let Some(parameters) = self.finish_parameters.take() else { return };
        let hypervisor = &self.worker.hypervisor;
        let run_state = hypervisor.run_state(&parameters.id);
        let has_exited = run_state == Ok(RunState::Off);

        // Without a cookie, Finish cancels the migration.
        let finished = hypervisor.migration().finish_migration(&parameters, None);
        if let Err(error) = &finished {
            warn!(vm = %parameters.id, %error, "the incoming migration ended with an error");
        }
        if has_exited && let Err(why) = finished {
            self.worker.channel.report(format_args!("the target's QEMU has exited: {why}"));
        }
    }
}

/// Returns the error for a message that came instead of the expected one. If the source reports a
/// new phase, it has aborted. That becomes a cancellation, the one kind of error that the target
/// does not send back to the source.
pub(super) fn unexpected_message_error(message: Message) -> VmError {
    match message {
        Message::Report(_) => VmErrorKind::Cancelled.error(message.into_error()),
        _ => message.into_error(),
    }
}

/// Stores the VM's spec in this host's state directory.
pub(super) fn write_record(worker: &Worker, spec: &VmSpec, qemu_user: QemuUser) -> Result<()> {
    let record = Record::settled(qemu_user, spec.clone());
    worker.state.write(&spec.id, &record)
}

/// Ends the target's part. After a complete transfer, notifies the source, and carries out its
/// decision to commit or to abort.
pub(super) fn vote_or_abort(link: &Link, side: &mut Side<'_>, transfer: Result<()>) -> Result<()> {
    if let Err(cause) = transfer {
        abort(link, side, &cause)?;
        return Err(cause);
    }
    advance(side, HandoverInput::Transferred)?;
    side.finish_handover(link, |_other_message| {})
}

/// Discards the partial copy. First sends `cause` to the source, unless it is a cancellation.
pub(super) fn abort(link: &Link, side: &mut Side<'_>, cause: &VmError) -> Result<()> {
    warn!(vm = %side.vm(), error = %cause, "transfer failed");
    if cause.kind != VmErrorKind::Cancelled {
        link.send(&Message::Failed(cause.clone()));
    }
    advance(side, HandoverInput::Interrupted)
}
