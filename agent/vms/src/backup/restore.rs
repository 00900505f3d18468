//! Restores a backup, as a new VM or in place.
//!
//! Either is an ordinary transaction that copies to new volumes. A restore in place deletes the old
//! volumes only after the commit.

use std::collections::BTreeMap;
use std::path::Path;

use peerage_guest::vm::{
    BackupName, BackupRef, ImageFormat, RestoreOptions, VmDetails, VmErrorKind,
};
use peerage_vm::backup::{Catalog, disk_file};
use peerage_vm::plan::{Plan, RestoreSource, plan_restore};
use peerage_vm::spec::{Base, Chain, Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use tracing::{info, warn};

use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::host::Host;
use crate::operations::create::{FinalState, build};
use crate::operations::remove::check_deletable;
use crate::state::LockMode;
use crate::state_files::StateFiles;
use crate::storage::chain::fingerprint;
use crate::storage::{files, space};
use crate::transaction::Transaction;
use crate::vm::{ExternalEdits, Vm, plan_details};
use crate::vm_lock::lock_vm;
use crate::worker::{RunMode, Worker};

/// What a restore needs from a backup.
struct Contents {
    spec: VmSpec,
    /// The images of each disk, by the disk's index.
    chains: BTreeMap<u8, Chain>,
    firmware: StateFiles,
}

/// The disks that a restore in place replaces.
struct OldDisks<'s> {
    disks_to_delete: Vec<&'s Disk>,
    /// Their storage may only be unmounted, so these are left to the user.
    unavailable_disks: Vec<&'s Disk>,
}

/// Verifies a backup and restores it on this node. Starts the VM if the options say so.
pub(super) fn restore(
    worker: &Worker,
    id: &BackupRef,
    options: &RestoreOptions,
) -> Result<VmDetails> {
    let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
    let locked_vm = if options.in_place { Some(lock_original(worker, id)?) } else { None };

    let name = id.backup.clone();
    let mode = worker.run_mode();
    worker.hypervisor.disconnect();
    let Contents { spec, chains, mut firmware } =
        storage.run(move |repository| read_contents(repository, &name, mode))?;

    let current = locked_vm.as_ref().map(|(vm, _lock)| &vm.spec);
    let host = Host::new(worker)?.replacing(current);
    let source =
        RestoreSource { spec: &spec, chains: &chains, has_file: &|path| Path::new(path).is_file() };
    let plan = plan_restore(&host, &source, current, options)?;
    firmware.fit_to(&plan.spec)?;
    info!(vm = %plan.spec.id, backup = %id.backup, ?mode, "restore planned");

    // Without a VM to replace, this is the creation of a new VM.
    let Some(current) = current else {
        let final_state = if options.start { FinalState::Running } else { FinalState::Stopped };
        return build(
            worker,
            &host,
            plan,
            |spec| firmware.replace_firmware(worker, spec),
            final_state,
        );
    };
    let details = replace(worker, &host, current, plan, firmware)?;

    // When the VM starts, libvirt runs peerage's hook, which takes the VM's lock. So release it.
    drop(locked_vm);
    if options.start && !worker.context.is_dry_run {
        let started = worker.hypervisor.start(&id.uuid);
        if let Err(why) = started {
            fail!(Failed, "{} was restored, but it did not start: {why}", details.name);
        }
    }
    Ok(VmDetails { running: options.start, ..details })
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
    if vm.spec.protection {
        fail!(Refused, "{name} is protected: turn its protection off first");
    }
    if vm.has_snapshots {
        fail!(
            Refused,
            "{name} has snapshots: delete them first, with `peerage guest snapshot remove`"
        );
    }
    vm.check_unchanged(ExternalEdits::Refuse)?;
    Ok((vm, lock))
}

/// Replaces the disks and the hardware of a VM. The caller holds the VM's lock.
fn replace(
    worker: &Worker,
    host: &Host<'_>,
    current: &VmSpec,
    mut plan: Plan,
    firmware: StateFiles,
) -> Result<VmDetails> {
    let OldDisks { disks_to_delete, unavailable_disks } =
        activate_old_disks(worker, current, &mut plan);
    check_deletable(worker, &current.id, &disks_to_delete)?;
    space::check_plan(worker, &mut plan, Some(current))?;
    if worker.context.is_dry_run {
        return plan_details(&plan, None);
    }

    for warning in &plan.warnings {
        worker.channel.warn(warning);
    }
    let mut transaction =
        Transaction::begin(worker, Some(current), plan, host.capabilities.qemu_user)?;
    transaction.kept_volumes = unavailable_disks.iter().map(|disk| disk.volume_id()).collect();
    let restored_spec = transaction.run(|spec| firmware.stage(worker, spec))?;
    Ok(restored_spec.to_details())
}

/// Activates the disks that `plan` replaces, and adds a warning to it for each unavailable one.
///
/// A lost disk or storage is a reason to restore, so neither may fail the checks for a deletion.
/// Disks that are known to be gone are therefore left out.
fn activate_old_disks<'s>(worker: &Worker, current: &'s VmSpec, plan: &mut Plan) -> OldDisks<'s> {
    let mut replaced_disks = Vec::new();
    for disk in &current.disks {
        let is_replaced = plan.spec.disk_on(&disk.volume_id()).is_none();
        if is_replaced && !is_lost(worker, current, disk) {
            replaced_disks.push(disk);
        }
    }

    let mut disks_to_delete = Vec::new();
    let mut unavailable_disks = Vec::new();
    for disk in replaced_disks {
        match worker.driver(&disk.chain.volume).activate() {
            Ok(()) => disks_to_delete.push(disk),
            Err(why) => {
                warn!(vm = %current.id, volume = disk.path(), error = %why, "old volume kept");
                plan.warnings.push(format!("the old volume {} is not deleted: {why}", disk.path()));
                unavailable_disks.push(disk);
            }
        }
    }
    OldDisks { disks_to_delete, unavailable_disks }
}

/// Returns whether a disk's volume is known to be missing, on a storage that is available.
fn is_lost(worker: &Worker, spec: &VmSpec, disk: &Disk) -> bool {
    match worker.driver(&disk.chain.volume).exists() {
        Ok(exists) => !exists,
        Err(error) => {
            warn!(vm = %spec.id, %error, "cannot look for an old volume");
            false
        }
    }
}

/// Reads what a restore needs from a backup. Fails if the backup or one of its bases is damaged.
fn read_contents(
    repository: &mut Repository,
    name: &BackupName,
    mode: RunMode,
) -> Result<Contents> {
    repository.lock_for_reading();
    let mut catalog = repository.catalog()?;
    if mode == RunMode::Real {
        repository.verify_chain(&mut catalog, name)?;
    }
    let manifest = catalog.check(name)?;

    let mut chains = BTreeMap::new();
    for disk in &manifest.spec.disks {
        chains.insert(disk.index, disk_chain(repository, &catalog, name, disk)?);
    }
    let firmware = StateFiles::from_named(|file| {
        if manifest.files.contains_key(file) { Some(repository.read(name, file)) } else { None }
    })?;
    Ok(Contents { spec: manifest.spec.clone(), chains, firmware })
}

/// Returns the chain of a disk's images in the backup `name` and in its bases.
fn disk_chain(
    repository: &Repository,
    catalog: &Catalog,
    name: &BackupName,
    disk: &Disk,
) -> Result<Chain> {
    let format = ImageFormat::Qcow2;
    let file_name = disk_file(disk);
    let mut bases = Vec::new();
    for base_name in catalog.lineage(name).skip(1) {
        let file = repository.layer(base_name, &file_name);
        let opened = files::open(&file, OFlags::RDONLY)?;
        let fingerprint = fingerprint(&opened, &file.path(), format)?;
        bases.push(Base { file, format, fingerprint });
    }
    let volume = Volume::File(repository.layer(name, &file_name));
    Ok(Chain { volume, format, size: disk.chain.size, bases })
}
