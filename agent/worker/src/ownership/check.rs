//! The periodic check: keeps this host's records current, and gives up the VMs that it has lost.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_guest::vm::{OwnerFinding, OwnerFindingKind, OwnerReport, VmErrorKind, VmId};
use peerage_helper::vms::{FROZEN_EXTENSION, RECORD_EXTENSION};
use peerage_vm::ownership::{LatestRecord, Ownership};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::local::{self, LocalIdentity, LocalOwnership, OVERRIDE};
use super::reading::{Records, has_only_rbd_records};
use super::stamps::Stamps;
use super::writing::{Authority, acquire, has_all_volumes, refresh};
use super::{loss_marks, rbd_clients};
use crate::error::AtPath as _;
use crate::records::state_files;
use crate::records::state_files::StateFiles;
use crate::state::migration_journal::find_lock;
use crate::state::{LockMode, Record, SNAPSHOT_INTENT};
use crate::worker::Worker;

/// The start of the extensions of the files that a lost VM leaves.
const FORMER: &str = "former";

const OVERRIDE_REFUSED: &str = "root's override has no effect, because a recovery has renamed the \
    VM's volumes, or they are missing: reset this host if the VM is frozen, and then, if no other \
    host has the VM, run `peerage guest recover`";

/// Checks the VMs of one group. The spec copies of those in `confirmed` are known to be stale.
pub(crate) fn check(worker: &Worker, group: &str, confirmed: &[VmId]) -> Result<OwnerReport> {
    let mut report = OwnerReport::default();
    let ids = worker.state.list(RECORD_EXTENSION)?;
    if ids.is_empty() {
        return Ok(report);
    }
    report.former_nodes = LocalIdentity::refresh(worker)?.former_nodes;

    let mut stamps = Stamps::default();
    for id in ids {
        // The recovery of interrupted work reports a record that cannot be read.
        let Ok(Some(record)) = worker.state.read(&id) else { continue };
        let Some(spec) = record.specs().next() else { continue };
        let Some(own_group) = group_of(worker, spec) else { continue };
        if own_group == group {
            match check_unless_unchanged(worker, &mut stamps, &record, spec, confirmed) {
                Ok(found) => report.findings.extend(found),
                Err(error) if error.kind == VmErrorKind::Busy => {}
                Err(error) => {
                    report.findings.push(finding(spec, OwnerFindingKind::Failed, error.message))
                }
            }
        }
        report.groups.insert(own_group);
    }
    Ok(report)
}

/// Returns a VM's *group*: the comma-separated names of its storages that have owner records, if
/// there are any.
fn group_of(worker: &Worker, spec: &VmSpec) -> Option<String> {
    let mut storages = BTreeSet::new();
    for volume in spec.disks.iter().map(|disk| &disk.chain.volume) {
        if worker.driver(volume).owner_records(&spec.id).is_some() {
            storages.insert(volume.storage_label());
        }
    }
    let storages: Vec<&str> = storages.into_iter().collect();
    if storages.is_empty() { None } else { Some(storages.join(",")) }
}

/// Checks a VM, unless its stamp shows that nothing has changed since its last successful check.
fn check_unless_unchanged(
    worker: &Worker,
    stamps: &mut Stamps,
    record: &Record,
    spec: &VmSpec,
    confirmed: &[VmId],
) -> Result<Option<OwnerFinding>> {
    let stamp = match stamps.read(worker, record, spec) {
        Ok(Some(stamp)) if stamp.is_checked() => return Ok(None),
        // A storage that is not active has notices of its own.
        Err(error) if error.kind == VmErrorKind::Refused => return Ok(None),
        result => result?,
    };
    if let Some(found) = check_vm(worker, record, spec, confirmed)? {
        return Ok(Some(found));
    }
    // During a handover, the check has not shown that this host is the owner.
    let state = &worker.state;
    if find_lock(state, &spec.id)?.is_some() || state.read(&spec.id)?.as_ref() != Some(record) {
        return Ok(None);
    }

    match rbd_clients::maintain(&spec.id, &spec.disks) {
        Ok(is_blocklist_stable) => {
            if is_blocklist_stable && let Some(stamp) = stamp {
                stamp.store();
            }
        }
        Err(error) if error.kind == VmErrorKind::Refused => {}
        Err(error) => return Err(error),
    }
    Ok(None)
}

fn check_vm(
    worker: &Worker,
    record: &Record,
    spec: &VmSpec,
    confirmed: &[VmId],
) -> Result<Option<OwnerFinding>> {
    let state = &worker.state;
    let id = &spec.id;
    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks);
    let ownership = records.ownership(worker, id)?;
    // A migration that has begun or ended meanwhile explains another owner, so this comes second.
    let is_being_handed_over = find_lock(state, id)?.is_some_and(|phase| !phase.is_owner());
    if is_being_handed_over || state.read(id)?.as_ref() != Some(record) {
        return Ok(None);
    }

    let is_overridden = state.has(id, OVERRIDE)?;
    let is_stale_copy =
        confirmed.contains(id) && matches!(records.latest(), Some(LatestRecord::Copy(_)));
    let may_reclaim = is_overridden || is_stale_copy;
    let problem = match ownership {
        Ownership::Owned => match records.error {
            // An unavailable storage has notices of its own.
            Some(error) if error.kind == VmErrorKind::Refused => return Ok(None),
            Some(error) => return Err(error),
            None if loss_marks::is_lost(worker, spec)? => {
                Some(freeze_or_give_up(worker, spec, "another node")?)
            }
            None => None,
        },
        _ if may_reclaim && has_all_volumes(worker, spec)? => {
            acquire(worker, spec, Authority::Operator)?;
            None
        }
        Ownership::Lost => Some(freeze_or_give_up(worker, spec, &records.owner_name())?),
        Ownership::Unconfirmed | Ownership::Disputed => {
            let kind = OwnerFindingKind::InDoubt(records.owner_name());
            Some(finding(spec, kind, records.not_owner_error(state, id).message))
        }
    };
    if let Some(mut found) = problem {
        // An override that reaches a finding was not accepted.
        if is_overridden {
            let message = &found.message;
            found.message = format!("{message}\n{OVERRIDE_REFUSED}");
        }
        return Ok(Some(found));
    }

    // An override counts once, so that it cannot undo a later handover.
    if is_overridden {
        if has_all_volumes(worker, spec)? {
            worker.system.thaw_qemu(id)?;
        } else if state.has(id, FROZEN_EXTENSION)? {
            // A storage that is not mounted shows no other owner either.
            return Ok(Some(finding(spec, OwnerFindingKind::Frozen, OVERRIDE_REFUSED.to_owned())));
        }
        state.remove_file(id, FROZEN_EXTENSION)?;
        state.remove_file(id, OVERRIDE)?;
        info!(vm = %id, "root's override was accepted");
    }
    // A transaction updates the records itself. If it deletes the VM, taking the lock here would
    // leave the lock's file behind.
    if !record.has_transaction() {
        update_records(worker, id)?;
    }
    Ok(None)
}

/// Brings the records up to date, unless an operation is about to do that.
fn update_records(worker: &Worker, id: &VmId) -> Result<()> {
    let state = &worker.state;
    let _lock = local::lock(state, id)?;
    let Some(Record { spec: Some(spec), other: None, .. }) = state.read(id)? else { return Ok(()) };
    if find_lock(state, id)?.is_some() || state.has(id, SNAPSHOT_INTENT)? {
        return Ok(());
    }

    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks).complete()?;
    // If a volume is missing, the storage may not be mounted, or this host's spec is outdated.
    if records.ownership(worker, id)? == Ownership::Owned && has_all_volumes(worker, &spec)? {
        refresh(worker, &spec, &records)?;
    }
    Ok(())
}

/// Freezes the QEMU of a lost VM, or else deletes its definition.
///
/// QEMU is not killed, because that drops its lock state on NFS, after which the server accepts its
/// pending writes. Pausing it through libvirt would flush them. On RBD it is killed, because the new
/// owner blocklists it before its own start.
fn freeze_or_give_up(worker: &Worker, spec: &VmSpec, node: &str) -> Result<OwnerFinding> {
    let id = &spec.id;
    let name = &spec.name;
    if has_only_rbd_records(worker, spec) && worker.system.qemu_pid_of(id).is_some() {
        warn!(vm = %id, node, "killing the QEMU of a VM that was taken over");
        worker.hypervisor.destroy(id)?;
    }
    if worker.system.freeze_qemu(id)? {
        // The mark only makes the helper refuse power actions. The alert must go out without it.
        if let Err(error) = mark_as_frozen(worker, id) {
            warn!(vm = %id, %error, "cannot mark the VM as frozen");
        }
        let message = format!(
            "{node} has taken {name} over while it was running here, so its QEMU was frozen: move \
             the other guests away, and then reset this host or cut its power; killing QEMU or \
             shutting down could let its pending writes reach the disks"
        );
        return Ok(finding(spec, OwnerFindingKind::Frozen, message));
    }

    delete_definition(worker, spec)?;
    rbd_clients::release(&worker.state, id, &spec.disks);
    info!(vm = %id, node, "the VM was given up");
    let path = worker.state.path(id, FORMER);
    let message = format!(
        "{node} owns {name} now, so this node has given it up; no volume was deleted, and its \
         former spec and firmware state are kept in {path}.*"
    );
    Ok(finding(spec, OwnerFindingKind::GivenUp, message))
}

fn mark_as_frozen(worker: &Worker, id: &VmId) -> Result<()> {
    let path = worker.state.path(id, FROZEN_EXTENSION);
    std::fs::File::options().create(true).append(true).open(&path).at(&path)?;
    Ok(())
}

/// Forgets a VM with its unfinished work, and touches no volume.
pub(crate) fn delete_definition(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let state = &worker.state;
    let id = &spec.id;
    let _lock = state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    let domain = worker.hypervisor.state(id)?;
    if domain.as_ref().is_some_and(|domain| domain.live_xml.is_some()) {
        fail!(Failed, "libvirt is still working on the VM");
    }

    info!(vm = %id, "deleting the definition of a VM that was taken over");
    // These may be the only copies of the VM's secrets.
    state.write_json(id, &format!("{FORMER}.spec"), spec)?;
    for (file_name, bytes) in StateFiles::read_firmware(worker, spec)?.into_named() {
        state.write_file(id, &format!("{FORMER}.{file_name}"), &bytes)?;
    }

    if domain.is_some() {
        worker.hypervisor.undefine(id)?;
    }
    state_files::remove(worker, spec)?;
    let generation = LocalOwnership::read(state, id)?.generation;
    state.remove(id)?;
    loss_marks::remove(worker, spec, generation);
    Ok(())
}

fn finding(spec: &VmSpec, kind: OwnerFindingKind, message: String) -> OwnerFinding {
    OwnerFinding { id: spec.id.clone(), name: spec.name.clone(), kind, message }
}
