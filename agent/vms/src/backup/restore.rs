//! Restores a backup, as a new VM or in place.
//!
//! Either is an ordinary transaction that copies to new volumes. In place, the old ones are deleted
//! only after its commit.

use std::collections::BTreeMap;
use std::path::Path;

use peerage_guest::vm::{
    BackupName, BackupRef, ImageFormat, RestoreOptions, VmDetails, VmErrorKind,
};
use peerage_vm::backup::disk_file;
use peerage_vm::plan::{Plan, RestoreSource, plan_restore};
use peerage_vm::spec::{Base, Chain, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::host::Host;
use crate::operations::create::build;
use crate::operations::remove::check_deletable;
use crate::state::LockMode;
use crate::state_files::StateFiles;
use crate::storage::chain::{fingerprint, open_volume};
use crate::storage::{files, space};
use crate::transaction::Transaction;
use crate::vm::{Vm, plan_details};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// What a backup has.
struct Contents {
    spec: VmSpec,
    chains: BTreeMap<u8, Chain>,
    firmware: StateFiles,
}

pub(super) fn restore(
    worker: &Worker,
    id: &BackupRef,
    options: &RestoreOptions,
) -> Result<VmDetails> {
    let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
    let locked = options.in_place.then(|| lock_original(worker, id)).transpose()?;
    let name = id.backup.clone();
    let verifies = !worker.context.is_dry_run;
    worker.libvirt.disconnect();
    let Contents { spec, chains, mut firmware } =
        storage.run(move |it| read_contents(it, &name, verifies))?;

    let current = locked.as_ref().map(|it| &it.0.spec);
    let host = Host::new(worker)?.replacing(current);
    let source =
        RestoreSource { spec: &spec, chains: &chains, has_file: &|it| Path::new(it).is_file() };
    let plan = plan_restore(&host, &source, current, options)?;
    firmware.fit_to(&plan.spec)?;
    let Some(current) = current else {
        return build(
            worker,
            &host,
            plan,
            |spec| firmware.replace_firmware(&worker.state, spec),
            options.start,
        );
    };
    let details = replace(worker, &host, current, plan, firmware)?;
    drop(locked);
    if options.start && !worker.context.is_dry_run {
        let started = worker.libvirt.call(async |it| it.start(&id.uuid).await);
        started.or_else(|why| {
            fail!(Failed, "{} was restored, but it did not start: {why}", details.name)
        })?;
    }
    Ok(VmDetails { running: options.start, ..details })
}

fn lock_original(worker: &Worker, id: &BackupRef) -> Result<(Vm, std::fs::File)> {
    let (vm, lock) = lock_vm(worker, &id.uuid, LockMode::Exclusive).or_else(|why| match why.kind {
        VmErrorKind::NotFound => fail!(Refused, "only the node that has the VM can restore it in place: restore it as a new VM instead"),
        _ => Err(why),
    })?;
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
    vm.check_unchanged(false)?;
    Ok((vm, lock))
}

fn replace(
    worker: &Worker,
    host: &Host<'_>,
    current: &VmSpec,
    mut plan: Plan,
    firmware: StateFiles,
) -> Result<VmDetails> {
    let mut replaced =
        Vec::from_iter(current.disks.iter().filter(|it| plan.spec.disk_at(&it.path()).is_none()));
    // A lost disk is a reason to restore.
    replaced
        .retain(|it| it.chain.volume.as_file().is_none_or(|file| files::exists(file) != Ok(false)));
    // So is a lost storage. It may only be unmounted, so its volumes are left to the user.
    let mut kept = Vec::new();
    replaced.retain(|disk| {
        let Err(why) = open_volume(&disk.chain.volume, OFlags::RDONLY) else { return true };
        plan.warnings.push(format!("the old volume {} is not deleted: {why}", disk.path()));
        kept.push(disk.path());
        false
    });
    check_deletable(worker, &current.id, &replaced)?;
    space::check_plan(worker, &mut plan, Some(current))?;
    if worker.context.is_dry_run {
        return plan_details(&plan, None);
    }
    plan.warnings.iter().for_each(|warning| worker.channel.warn(warning));
    let mut transaction =
        Transaction::begin(worker, Some(current), plan, host.capabilities.qemu_user)?;
    transaction.kept_volumes = kept;
    Ok(transaction.run(|spec| firmware.stage(&worker.state, spec))?.to_details())
}

fn read_contents(
    repository: &mut Repository,
    name: &BackupName,
    verifies: bool,
) -> Result<Contents> {
    repository.lock_shared(false)?;
    let mut catalog = repository.catalog()?;
    if verifies {
        repository.verify_chain(&mut catalog, name)?;
    }
    let manifest = catalog.check(name)?;
    let format = ImageFormat::Qcow2;
    let mut chains = BTreeMap::new();
    for disk in &manifest.spec.disks {
        let bases = catalog.lineage(name).skip(1).map(|it| {
            let file = repository.layer(it, &disk_file(disk));
            let fingerprint =
                fingerprint(&files::open(&file, OFlags::RDONLY)?, &file.path(), format)?;
            Ok(Base { file, format, fingerprint })
        });
        let volume = Volume::File(repository.layer(name, &disk_file(disk)));
        chains.insert(
            disk.index,
            Chain { volume, format, size: disk.chain.size, bases: bases.collect::<Result<_>>()? },
        );
    }
    let firmware = StateFiles::from_named(|file| {
        manifest.files.get(file).map(|_| repository.read(name, file))
    })?;
    Ok(Contents { spec: manifest.spec.clone(), chains, firmware })
}
