//! Restores a backup, as a new VM or in place.
//!
//! Both kinds copy the backup to new volumes, in a transaction that is undone if it fails. A
//! restore in place deletes the VM's old volumes only after the commit.

mod disk;

use peerage_guest::vm::{BackupRef, RestoreOptions, VmDetails, VmErrorKind, VmId};
use peerage_vm::plan::{Fill, Plan, RestoreSource, plan_restore};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use self::disk::restore_disk;
use super::backend::BackupSource;
use super::contents::{Contents, DiskLocation, verify_and_read_contents};
use super::remote::{Offer, receive_offer};
use super::storage_thread::StorageThread;
use crate::firewall;
use crate::host::Host;
use crate::lease::checks::check_spec;
use crate::new_guest::FinalState;
use crate::operations::create::build;
use crate::operations::remove::check_deletable;
use crate::operations::reused_uuid::reclaim_uuid;
use crate::records::state_files::StateFiles;
use crate::state::{LockMode, Record};
use crate::storage::space;
use crate::transaction::{Transaction, garbage_disks};
use crate::vm::{ExternalEdits, Vm, plan_details};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// Verifies a backup and restores it on this node. Starts the VM if the options say so.
pub(super) fn restore(
    worker: &Worker,
    id: &BackupRef,
    options: &RestoreOptions,
    source: BackupSource,
) -> Result<VmDetails> {
    match source {
        BackupSource::ThisNode => {
            // The thread holds the lock that keeps the backup from being deleted during the copy.
            let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
            let name = id.backup.clone();
            let mode = worker.run_mode();
            restore_with(worker, id, options, || {
                let contents = storage
                    .run(move |repository| verify_and_read_contents(repository, &name, mode))?;
                Ok((contents, DiskLocation::ThisNode))
            })
        }
        BackupSource::OtherNode(frames) => restore_with(worker, id, options, || {
            let Offer { spec, needed_bytes, firmware, excluded_disks, .. } =
                receive_offer(worker, id, frames)?;
            // The plan takes only the sizes from these chains. Their files are never opened.
            let chains = spec.disks.iter().map(|disk| (disk.index, disk.chain.clone())).collect();
            let contents = Contents { spec, chains, firmware, excluded_disks };
            Ok((contents, DiskLocation::OtherNode(needed_bytes)))
        }),
    }
}

/// `read_backup` is called late, so that a restore in place is refused before a long verification.
fn restore_with(
    worker: &Worker,
    id: &BackupRef,
    options: &RestoreOptions,
    read_backup: impl FnOnce() -> Result<(Contents, DiskLocation)>,
) -> Result<VmDetails> {
    if let Some(request) = &options.disk {
        return restore_disk(worker, options, request, read_backup);
    }
    reclaim_uuid(worker, &id.uuid)?;
    let locked_vm = if options.in_place { Some(lock_original(worker, id)?) } else { None };

    let mode = worker.run_mode();
    // The verification can take long, and libvirt may restart meanwhile.
    worker.hypervisor.disconnect();
    let (Contents { mut spec, chains, mut firmware, excluded_disks }, location) = read_backup()?;
    drop_revoked_login(worker, &id.uuid, &mut spec);

    let current = locked_vm.as_ref().map(|(vm, _lock)| &vm.spec);
    // The old and the new volumes exist side by side, so the plan must avoid the old names.
    let host = Host::new(worker)?.replacing(current);
    let source = RestoreSource { spec: &spec, chains: &chains };
    let mut adjusted_current = current.cloned();
    let loss_warnings = match &mut adjusted_current {
        Some(current) => detach_lost_excluded_disks(worker, current),
        None => Vec::new(),
    };
    let mut plan = plan_restore(&host, &source, adjusted_current.as_ref(), options)?;
    plan.warnings.extend(loss_warnings);
    if adjusted_current.is_none() {
        plan.spec.firewall =
            firewall::latest_switches(&worker.state, &plan.spec.id, plan.spec.firewall)?;
    }
    if let DiskLocation::OtherNode(needed_bytes) = location {
        for (index, fill) in &mut plan.fills {
            let bytes = needed_bytes.get(index).copied().unwrap_or(chains[index].size.0);
            *fill = Fill::Remote { export: format!("disk{index}"), bytes };
        }
    }
    // UEFI variables fit only the firmware build that wrote them, so this may drop them.
    firmware.fit_to(&plan.spec)?;
    info!(vm = %plan.spec.id, backup = %id.backup, ?mode, "restore planned");

    // Without a VM to replace, this is the creation of a new VM.
    let Some(current) = current else {
        for index in excluded_disks {
            plan.warnings
                .push(format!("disk{index} was excluded from this backup, so the new VM lacks it"));
        }
        let final_state = FinalState::started_if(options.start);
        return build(
            worker,
            &host,
            plan,
            |new| firmware.replace_firmware(worker, new),
            final_state,
        );
    };
    let details = replace_vm(worker, &host, current, plan, firmware)?;

    // When the VM starts, libvirt runs peerage's hook, which takes the VM's lock. So release it.
    drop(locked_vm);
    let should_start = options.start && !worker.context.is_dry_run;
    if should_start && let Err(why) = worker.hypervisor.start(&id.uuid) {
        fail!(Failed, "{} was restored, but it did not start: {why}", details.name);
    }
    Ok(VmDetails { running: options.start, ..details })
}

/// Keeps a login that the original VM has revoked from coming back in a copy.
fn drop_revoked_login(worker: &Worker, original_id: &VmId, saved: &mut VmSpec) {
    match worker.state.read(original_id) {
        Ok(Some(Record { spec: Some(original), .. })) if original.revokes_login_of(saved) => {
            saved.cloud_init = original.cloud_init;
        }
        Ok(_) => {}
        // A damaged record is a reason to restore, so it must not stop the restore.
        Err(why) => worker.channel.warn(format_args!(
            "the record of the original cannot be read, so logins that it has revoked work again: {why}"
        )),
    }
}

/// Detaches the lost disks that a restore would keep attached, because the VM could not start with
/// them. They stay in the spec, since a volume may come back. Returns a warning for each.
fn detach_lost_excluded_disks(worker: &Worker, spec: &mut VmSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for disk in spec.disks.iter_mut().filter(|disk| !disk.settings.backup) {
        if is_lost(worker, &spec.id, disk) {
            disk.is_detached = true;
            warnings.push(format!(
                "the volume {path} is missing, and its latest data is in no backup",
                path = disk.path()
            ));
        }
    }
    warnings
}

/// Locks the VM that a backup was made of, and checks that it may be replaced.
fn lock_original(worker: &Worker, id: &BackupRef) -> Result<(Vm, std::fs::File)> {
    let (vm, lock) = match lock_vm(worker, &id.uuid, LockMode::Exclusive) {
        Err(why) if why.kind == VmErrorKind::NotFound => fail!(
            Refused,
            "only the node that has the VM can restore it in place: restore it as a new VM instead"
        ),
        result => result?,
    };

    let name = &vm.spec.name;
    if vm.live.is_some() {
        fail!(Refused, "{name} is running: stop it before you restore it in place");
    }
    vm.check_no_protection_or_snapshots()?;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    Ok((vm, lock))
}

/// Replaces the disks and the hardware of a VM. The caller holds the VM's lock.
fn replace_vm(
    worker: &Worker,
    host: &Host<'_>,
    current: &VmSpec,
    mut plan: Plan,
    firmware: StateFiles,
) -> Result<VmDetails> {
    let mut disks_to_delete = Vec::new();
    let mut kept_volumes = Vec::new();
    let mut replaced_disks = garbage_disks(current, Some(&plan.spec));
    // A lost disk is a reason to restore, and would fail the checks that precede a deletion.
    replaced_disks.retain(|disk| !is_lost(worker, &current.id, disk));
    for disk in replaced_disks {
        match worker.driver(&disk.chain.volume).activate() {
            Ok(()) => disks_to_delete.push(disk),
            // Its storage may only be unmounted.
            Err(why) => {
                warn!(vm = %current.id, volume = disk.path(), error = %why, "old volume kept");
                plan.warnings.push(format!("the old volume {} is not deleted: {why}", disk.path()));
                kept_volumes.push(disk.volume_id());
            }
        }
    }
    check_spec(&worker.state, Some(current), &plan.spec, None)?;
    check_deletable(worker, &current.id, &disks_to_delete)?;
    space::check_plan(worker, &mut plan, Some(current))?;
    if worker.context.is_dry_run {
        return plan_details(&plan, None);
    }

    worker.channel.warn_all(&plan.warnings);
    let mut transaction =
        Transaction::begin(worker, Some(current), plan, host.capabilities.qemu_user)?;
    transaction.kept_volumes = kept_volumes;
    // The firmware files are only staged here. They replace the VM's files after the commit.
    let restored_spec = transaction.run(|spec| firmware.stage(worker, spec))?;
    Ok(restored_spec.to_details())
}

/// Returns whether a disk's volume is known to be missing, on a storage that is available.
fn is_lost(worker: &Worker, id: &VmId, disk: &Disk) -> bool {
    match worker.driver(&disk.chain.volume).exists() {
        Ok(exists) => !exists,
        Err(error) => {
            warn!(vm = %id, %error, "cannot look for an old volume");
            false
        }
    }
}
