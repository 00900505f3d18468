//! Receives a VM's data on the target of a migration. `source_transfer` is the other end.
//!
//! Idle disks, which no QEMU has open, go first, from qemu-img to qemu-nbd. libvirt then migrates a
//! running VM with its other disks, in the phases Begin (source), Prepare (target), Perform
//! (source) and Finish (target). Each phase returns a cookie, an XML document for the next phase.

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{DataChannel, MigrationPhase, VmError, VmErrorKind};
use peerage_vm::Result;
use peerage_vm::capabilities::QemuUser;
use peerage_vm::migration::{Arrival, Offer, sanitize_cookie};
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Disk, VmSpec};
use tracing::warn;

use super::link::{Link, Message};
use super::side::Side;
use super::source_transfer::idle_disks;
use crate::image_tool::{CacheMode, Layer};
use crate::sockets::Sockets;
use crate::state::Record;
use crate::state_files::StateFiles;
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::transaction::define;
use crate::worker::Worker;

/// The target's work in the phase `Receiving`.
pub(super) struct Transfer<'a> {
    pub(super) worker: &'a Worker,
    pub(super) link: &'a Link,
    pub(super) offer: &'a Offer,
    pub(super) arrival: Arrival,
    pub(super) sockets: &'a Sockets,
    pub(super) qemu_user: QemuUser,
    /// The arguments for libvirt's Finish, while its QEMU waits for that.
    pub(super) pending_finish: Option<MigrationParameters>,
}

impl Transfer<'_> {
    /// Receives the VM. Even after a failure, removes the sockets and ends a QEMU that still waits.
    pub(super) fn run(mut self, side: &Side<'_>, initial_files: &StateFiles) -> Result<()> {
        let result = self.receive_vm(side, initial_files);
        self.end_qemu();
        self.sockets.remove_dir();
        result
    }

    /// Receives the VM, and returns once all of it is on this host's disks.
    fn receive_vm(&mut self, side: &Side<'_>, initial_files: &StateFiles) -> Result<()> {
        // The cleanup marks come first, because a disk file without one would not be deleted.
        side.write_marks(&self.arrival.spec)?;
        self.create_vm(initial_files)?;
        self.link.send(&Message::Report(Some(MigrationPhase::Receiving)));

        let Arrival { spec, running, copied, .. } = &self.arrival;
        self.sockets.create_dir()?;
        for disk in idle_disks(spec, running.as_ref(), copied) {
            self.receive_disk(disk)?;
        }

        let mut mirrored_layers: Vec<Layer> = Vec::new();
        if let Some(running) = running {
            self.pending_finish = Some(self.prepare_qemu(running)?);
            for disk in running.attached_disks().filter(|disk| copied.contains(&disk.index)) {
                mirrored_layers.extend(volumes::open(self.worker, &disk.chain)?);
            }
        }

        // A live migration must end with a cookie, and any other without one.
        let (cookie, changed_files) = match self.link.receive()? {
            Message::Complete { cookie, files } if cookie.is_some() == running.is_some() => {
                (cookie, files)
            }
            message => return Err(stopped_by(message)),
        };
        if let Some(parameters) = self.pending_finish.take()
            && let Some(cookie) = cookie
        {
            let cookie = sanitize_cookie(&cookie, spec, &self.offer.id)?;
            self.worker.hypervisor.migration().finish_migration(&parameters, Some(&cookie))?;
        }

        // The source's QEMU has flushed each mirror before it closed it.
        for layer in &mirrored_layers {
            layer.sync()?;
        }
        changed_files.write(self.worker, spec)
    }

    /// Receives an idle disk through qemu-nbd, and syncs it.
    fn receive_disk(&self, disk: &Disk) -> Result<()> {
        self.link.send(&Message::Listening);
        let layers = volumes::open(self.worker, &disk.chain)?;
        let socket = self.sockets.path(DataChannel::Copy);
        let server = QemuImg::new(&self.worker.channel, &disk.path())?;
        server.receive(&layers, &socket, &disk.name(), CacheMode::of(disk))?;
        layers[0].sync()
    }

    /// Runs libvirt's Prepare phase, which starts the QEMU that receives the VM. Returns the
    /// arguments for the Finish phase.
    fn prepare_qemu(&self, running: &VmSpec) -> Result<MigrationParameters> {
        let worker = self.worker;
        let Arrival { spec, copied, .. } = &self.arrival;
        let begin_cookie = sanitize_cookie(&self.expect_cookie()?, spec, &self.offer.id)?;
        let parameters =
            self.sockets.parameters(&worker.state, running, |index| copied.contains(&index));
        self.sockets.give_to_qemu(self.qemu_user)?;

        let prepare_cookie =
            worker.hypervisor.migration().prepare_migration(&parameters, &begin_cookie)?;
        self.link.send(&Message::Cookie(prepare_cookie));
        Ok(parameters)
    }

    fn expect_cookie(&self) -> Result<String> {
        match self.link.receive()? {
            Message::Cookie(cookie) => Ok(cookie),
            message => Err(stopped_by(message)),
        }
    }

    /// Creates the volumes and the files, and defines the domain. libvirt would delete the TPM's
    /// state if the QEMU of a transient domain ended.
    fn create_vm(&mut self, files: &StateFiles) -> Result<()> {
        let worker = self.worker;
        let Arrival { spec, running, copied, .. } = &mut self.arrival;
        worker.hypervisor.disconnect();
        for disk in spec.disks.iter_mut().filter(|disk| copied.contains(&disk.index)) {
            volumes::create(worker, disk, &Fill::Empty, self.qemu_user)?;
        }

        // Creating a volume has shown whether its storage allows direct I/O.
        if let Some(running) = running {
            for (running_disk, disk) in running.disks.iter_mut().zip(&spec.disks) {
                running_disk.is_direct = disk.is_direct;
            }
        }

        write_record(worker, spec, self.qemu_user)?;
        files.write(worker, spec)?;
        define(worker, &VmSpec { onboot: false, ..spec.clone() })
    }

    /// Ends a QEMU that waits for the migration. If QEMU has exited by itself, its error goes into
    /// the output, since the source sees only a broken connection.
    fn end_qemu(&mut self) {
        let Some(parameters) = self.pending_finish.take() else { return };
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

/// Returns the error for a message that ends the transfer. A report means that the source has
/// aborted and knows why, so it becomes a cancellation, which is not sent back.
fn stopped_by(message: Message) -> VmError {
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
