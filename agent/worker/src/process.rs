//! The entry point of a worker: reads the request, checks it against the allowlist, and dispatches
//! it.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use peerage_guest::vm::failover::FailoverRequest;
use peerage_guest::vm::replica::ReplicaRequest;
use peerage_guest::vm::{
    OwnershipRequest, VmDetails, VmErrorKind, VmEvent, VmId, VmOutcome, VmRequest,
};
use peerage_helper::storage::ceph::Urgency;
use peerage_helper::vms::{
    RECORD_EXTENSION, WorkerInput, create_state_dir, read_policy, state_dir,
};
use peerage_inventory::Kind;
use peerage_vm::{Result, fail};

use crate::backend::backend_for;
use crate::channel::Channel;
use crate::container::record::readable_specs;
use crate::error::{AtPath as _, OrLog as _};
use crate::hypervisor::SNAPSHOT_TIMEOUT;
use crate::libvirt::Libvirt;
use crate::new_guest::Disks;
use crate::operations::release::undo_adoption;
use crate::operations::{adopt, ballooning, image_privacy, images, observe, upload, usage};
use crate::reboot::verdict;
use crate::state::StateDir;
use crate::storage::drivers::HostDrivers;
use crate::storage::qemu_img::QemuImgTool;
use crate::system::LocalSystem;
use crate::worker::Worker;
use crate::{
    backup, failover, firewall, import, log, migration, ownership, passthrough, recovery, replica,
    takeover,
};

/// How long a cancelled operation may take to undo its work. A recovery does the rest.
const UNDO_TIMEOUT: Duration = Duration::from_secs(60);

/// Carries out the request on standard input, for the agent whose socket is standard output.
///
/// # Errors
/// The helper has not started this process.
pub fn worker_main() -> io::Result<()> {
    log::begin(io::stderr);
    let input: WorkerInput = serde_json::from_reader(io::stdin().lock())?;
    log::set_request(&input.request, &input.context);
    // QEMU's user must be able to enter new directories.
    rustix::process::umask(0o022.into());
    let socket = io::stdout().as_fd().try_clone_to_owned()?.into();
    let (channel, frames) = Channel::start(socket, grace_period(&input))?;

    let outcome = serve(input, channel.clone(), frames);
    channel.send(&VmEvent::Done(outcome));
    Ok(())
}

/// Returns how long the process may go on after a cancellation.
fn grace_period(input: &WorkerInput) -> Duration {
    // A request that writes nothing has nothing to undo. The dry run of a migration does write: it
    // puts probe files on the storages, which it has to remove.
    let is_dry_run_without_probes = input.context.is_dry_run && !input.request.begins_migration();
    if input.request.is_read_only() || is_dry_run_without_probes {
        return Duration::ZERO;
    }
    match input.request {
        // Ending the process could kill qemu-img while it rewrites the tables of a qcow2 disk.
        VmRequest::ChangeSnapshots(..) => SNAPSHOT_TIMEOUT,
        // The next supervisor continues from any step.
        VmRequest::Failover(FailoverRequest::Supervise(_)) => Duration::ZERO,
        _ => UNDO_TIMEOUT,
    }
}

fn serve(
    input: WorkerInput,
    channel: Arc<Channel>,
    frames: Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    let WorkerInput { allowlist_path, request, context } = input;
    let policy =
        read_policy(&allowlist_path, &request).map_err(|why| VmErrorKind::NotAllowed.error(why))?;
    if request.is_read_only() {
        Urgency::Query.apply();
    } else if context.is_dry_run {
        Urgency::Check.apply();
    }

    let state = StateDir(state_dir(&allowlist_path));
    let is_housekeeping = matches!(
        request,
        VmRequest::Recover
            | VmRequest::ProtectImages(_)
            | VmRequest::Ownership(OwnershipRequest::Check { .. })
    );
    if !request.is_read_only() && !is_housekeeping {
        create_state_dir(&allowlist_path).at(state.0.display())?;
    }
    let images = QemuImgTool { channel: channel.clone(), stall_timeout: policy.stall_timeout() };
    let worker = Worker {
        policy,
        context,
        channel,
        state,
        hypervisor: Box::new(Libvirt::new()?),
        system: Box::new(LocalSystem),
        drivers: Box::new(HostDrivers),
        images: Arc::new(images),
    };
    dispatch(&worker, request, frames)
}

/// Carries out a request that the allowlist permits.
pub(crate) fn dispatch(
    worker: &Worker,
    request: VmRequest,
    frames: Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    let kind = request.guest_kind().unwrap_or(Kind::Vm);
    let backend = backend_for(kind);
    match request {
        VmRequest::DescribeHost | VmRequest::DescribeContainerHost => {
            backend.describe_host(worker).map(VmOutcome::Host)
        }
        VmRequest::ObserveHost => observe::observe_host(worker).map(VmOutcome::Observed),
        VmRequest::AdjustBalloons => {
            Ok(VmOutcome::Balloons { is_at_rest: ballooning::adjust_balloons(worker)? })
        }
        VmRequest::JudgeBoot(verdict) => {
            verdict::store(&worker.state, &verdict).map(VmOutcome::AwaitingVerdict)
        }
        VmRequest::Firewall(request) => {
            // A hook of release 0.4 does not report that a VM has ended.
            if !worker.state.list(RECORD_EXTENSION)?.is_empty() {
                worker.system.install_hook(&worker.state).or_log("cannot update libvirt's hook");
            }
            firewall::apply(&worker.state, &worker.channel, *request).map(VmOutcome::Firewall)
        }
        VmRequest::CheckDisks(location) => {
            observe::check_disks(worker, &location).map(VmOutcome::DiskFaults)
        }
        VmRequest::ListAllImages(storage) => {
            images::list(worker, &storage, images::ALL_KINDS).map(VmOutcome::Images)
        }
        VmRequest::ProtectImages(storage) => {
            image_privacy::protect(worker, &storage).map(VmOutcome::Images)
        }
        VmRequest::ListUsage => {
            Ok(VmOutcome::Usage([usage::list(worker)?, replica::list_usage(worker)?].concat()))
        }
        VmRequest::ListDevices => {
            let containers = readable_specs(&worker.state)?;
            passthrough::listing::list(worker, containers).map(VmOutcome::Devices)
        }
        VmRequest::ImportImage(order) => {
            upload::receive(worker, &order, frames).map(VmOutcome::Image)
        }
        VmRequest::SendImage(image) => images::send(worker, &image).map(VmOutcome::Image),
        VmRequest::RemoveImage(image) => images::remove(worker, &image).map(VmOutcome::Image),
        VmRequest::Recover => recovery::recover(worker),
        VmRequest::Ownership(OwnershipRequest::Check { group, confirmed }) => {
            ownership::check::check(worker, &group, &confirmed).map(VmOutcome::Owners)
        }
        VmRequest::Ownership(OwnershipRequest::List(storage)) => {
            takeover::scan::list(worker, &storage).map(VmOutcome::StoredVms)
        }
        VmRequest::Ownership(OwnershipRequest::TakeOver(order)) => {
            failover::recover(worker, &order).map(vm_outcome)
        }
        VmRequest::Failover(request) => failover::serve(worker, request, &frames),
        VmRequest::Send(departure) => {
            backend.send(worker, &departure, frames).map(VmOutcome::Checked)
        }
        VmRequest::Receive(peer) => {
            migration::receive(worker, &peer, frames).map(VmOutcome::Checked)
        }
        VmRequest::ListMigrations => migration::list(&worker.state).map(VmOutcome::Migrations),
        VmRequest::Settle { id, peer, input } => {
            let remaining = migration::settle(
                worker,
                |guest| backend_for(guest.kind()).handover(),
                &id,
                &peer,
                input,
            )?;
            Ok(VmOutcome::Migrations(remaining.into_iter().collect()))
        }
        VmRequest::Import(request) => import::serve(worker, request, frames),
        VmRequest::Backup(request) => {
            // A host also stores and sends the backups of a kind of guest that it does not run.
            let contents = backend_for(request.guest().map_or(kind, VmId::kind)).backups();
            backup::serve(worker, contents, request, frames)
        }
        VmRequest::Replica(ReplicaRequest::Promote(id, options)) if kind == Kind::Vm => {
            failover::recover_from_replica(worker, &id, &options).map(vm_outcome)
        }
        VmRequest::Replica(ReplicaRequest::Promote(id, options)) => {
            takeover::container::promote(worker, &id, &options).map(vm_outcome)
        }
        VmRequest::Replica(request) => {
            replica::serve(worker, request, frames).map(VmOutcome::Replicas)
        }
        VmRequest::ListSnapshots(id) => {
            backend.list_snapshots(worker, &id).map(VmOutcome::Snapshots)
        }
        VmRequest::ChangeSnapshots(id, change) => {
            backend.change_snapshots(worker, &id, &change).map(vm_outcome)
        }
        VmRequest::CheckBoot(id) => {
            backend.backups().has_booted(worker, &id).map(VmOutcome::Booted)
        }
        VmRequest::Show(id) => backend.details(worker, &id).map(vm_outcome),
        VmRequest::Create(name, options) => backend.create(worker, &name, &options).map(vm_outcome),
        VmRequest::Change(id, changes) => backend.change(worker, &id, &changes).map(vm_outcome),
        VmRequest::Relocate(id, storage, step) => {
            backend.relocate(worker, &id, &storage, step).map(vm_outcome)
        }
        VmRequest::Clone(id, name, options) => {
            backend.clone_guest(worker, &id, &name, &options).map(vm_outcome)
        }
        VmRequest::Remove(id, name) => {
            backend.remove(worker, &id, &name, Disks::Delete).map(vm_outcome)
        }
        VmRequest::RemoveKeepingDisks(id, name) => {
            backend.remove(worker, &id, &name, Disks::Keep).map(vm_outcome)
        }
        VmRequest::Adopt(_) | VmRequest::UndoAdoption(_) if kind != Kind::Vm => {
            fail!(Invalid, "this is only for VMs, and that guest is a container")
        }
        VmRequest::UndoAdoption(id) => undo_adoption(worker, &id).map(vm_outcome),
        VmRequest::Adopt(id) => adopt::adopt(worker, &id).map(vm_outcome),
    }
}

fn vm_outcome(details: VmDetails) -> VmOutcome {
    VmOutcome::Vm(details.into())
}
