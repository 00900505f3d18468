//! Takes over the VM of a dead host from this host's replica, whose volumes become the VM's.
//!
//! The write of the VM's record is the commit. A crash before it leaves the replica, and a recovery finishes
//! the rest.

use std::time::Duration;

use peerage_guest::vm::{TakeoverOptions, VmDetails, VmError, VmErrorKind, VmId};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::migration::{Offer, plan_takeover};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::info;

use super::check_no_conflict;
use crate::error::{cleanup_failed, interrupted};
use crate::firewall;
use crate::lease::checks::check_lease_dir;
use crate::lease::mark_host_as_user;
use crate::migration::TargetHost;
use crate::new_guest::{diverged_copy_error, lock_names};
use crate::ownership::local::LocalOwnership;
use crate::records::state_files::StateFiles;
use crate::replica::{Replica, ReplicaRecord};
use crate::state::{LOCK_TIMEOUT, LockMode, Record, TOMBSTONE};
use crate::storage::{direct_io, volumes};
use crate::transaction::settle;
use crate::vm::{Vm, spec_details};
use crate::worker::Worker;

/// A round of the dead host keeps the replica locked until its connection times out.
pub(super) const REPLICA_LOCK_TIMEOUT: Duration = Duration::from_secs(90);

/// `admit` can refuse the plan, also in a dry run. `claim` gets its result just before the commit.
pub(crate) fn promote<T>(
    worker: &Worker,
    id: &VmId,
    options: &TakeoverOptions,
    admit: impl FnOnce(&mut ReplicaPlan) -> Result<T>,
    claim: impl FnOnce(&T) -> Result<()>,
) -> Result<VmDetails> {
    if worker.context.is_dry_run {
        let mut plan = plan(worker, id, options)?;
        admit(&mut plan)?;
        return spec_details(&plan.spec, plan.warnings, None);
    }

    let mut replica = Replica::open(worker, id, REPLICA_LOCK_TIMEOUT)?;
    let mut plan = make_plan(worker, id, &replica.record, options)?;
    let admission = admit(&mut plan)?;
    let ReplicaPlan { spec, firmware, qemu_user, warnings, .. } = plan;
    worker.channel.warn_all(&warnings);

    let state = &worker.state;
    worker.system.install_hook(state)?;
    let names_lock = lock_names(worker)?;
    let vm_lock = state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    check_no_conflict(worker, &spec)?;
    worker.channel.check_cancelled()?;
    if spec.failover.is_some() {
        mark_host_as_user(state)?;
    }
    claim(&admission)?;
    LocalOwnership { generation: 1, stores_secrets: true }.write(state, id)?;
    state.remove_file(id, TOMBSTONE)?;
    firmware.replace_firmware(worker, &spec)?;
    // With the same spec as the old and the new one, `settle` deletes nothing.
    state
        .write(id, &Record::committed(qemu_user, Some(spec.clone()), spec.clone()))
        .map_err(interrupted)?;
    drop(names_lock);
    info!(vm = %id, "the replica was promoted");

    settle(worker, id).and_then(|()| replica.discard()).map_err(cleanup_failed)?;
    drop((vm_lock, admission));
    if options.start
        && !spec.template
        && let Err(why) = worker.hypervisor.start(id)
    {
        fail!(Failed, "{name} was recovered, but it did not start: {why}", name = spec.name);
    }
    Vm::load(worker, id)?.details(worker)
}

pub(super) fn no_replica_error() -> VmError {
    VmErrorKind::NotFound.error(
        "this node has no complete replica of the guest: see `peerage guest replicate --status`",
    )
}

pub(crate) struct ReplicaPlan {
    pub(crate) spec: VmSpec,
    /// The replica's point in time, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(crate) warnings: Vec<String>,
    firmware: StateFiles,
    qemu_user: QemuUser,
}

/// Plans a promotion without locking the replica.
pub(crate) fn plan(worker: &Worker, id: &VmId, options: &TakeoverOptions) -> Result<ReplicaPlan> {
    make_plan(worker, id, &ReplicaRecord::read(&worker.state, id)?.unwrap_or_default(), options)
}

fn make_plan(
    worker: &Worker,
    id: &VmId,
    record: &ReplicaRecord,
    options: &TakeoverOptions,
) -> Result<ReplicaPlan> {
    Vm::check_not_migrating(worker, id)?;
    let Some(point) = &record.point else { return Err(no_replica_error()) };
    let mut recorded = VmSpec { failover: None, lease_dir: None, ..point.spec.clone() };
    for disk in &mut recorded.disks {
        if let Some(stored) = point.disks.get(&disk.index) {
            disk.chain = stored.chain.clone();
            disk.is_direct = direct_io::is_safe(worker, &disk.chain);
            volumes::open(worker, &disk.chain)?;
        }
    }

    // Fit the VM to this host, as for a migration.
    let volumes =
        point.disks.iter().map(|(index, disk)| (*index, disk.chain.volume.clone())).collect();
    let offer = Offer::of_stopped_vm(recorded.clone());
    let host = TargetHost::without_source(worker, &offer)?;
    let (mut spec, mut warnings) = plan_takeover(&host, &recorded, &volumes, options)?;
    spec.firewall = firewall::latest_switches(&worker.state, id, spec.firewall)?;
    if let Some(record) = worker.state.read(id)? {
        return Err(diverged_copy_error(worker, &record.spec.as_ref().unwrap_or(&spec).name));
    }
    check_no_conflict(worker, &spec)?;
    if point.spec.replica_failover().is_some() {
        match check_lease_dir(worker, &point.spec) {
            Ok(()) => {
                spec.failover.clone_from(&point.spec.failover);
                spec.lease_dir.clone_from(&point.spec.lease_dir);
            }
            Err(why) => warnings.push(format!("the VM is recovered without failover: {why}")),
        }
    } else if point.spec.failover.is_some() {
        warnings.push(
            "the VM is recovered without failover, because its disks are now local".to_owned(),
        );
    }

    let mut firmware = point.read_firmware(worker, id)?;
    if spec.platform.loader != recorded.platform.loader {
        firmware.fit_to(&spec)?;
    }
    firmware.check_for(&spec)?;
    Ok(ReplicaPlan {
        spec,
        time_ms: point.time_ms,
        firmware,
        qemu_user: host.qemu_user(),
        warnings,
    })
}
