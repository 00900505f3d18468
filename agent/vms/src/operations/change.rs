//! Changes a VM. Disks grow and CDs change at once, and the rest at its next start.

use peerage_guest::vm::{VmChanges, VmDetails, VmId};
use peerage_vm::domain::Domain;
use peerage_vm::plan::plan_change;
use peerage_vm::render::medium_xml;
use peerage_vm::spec::{CDROM, Disk, VmSpec};
use peerage_vm::{Result, fail};

use super::remove::check_deletable;
use crate::disk_metadata::DiskEditor;
use crate::hook::check_open_files;
use crate::host::Host;
use crate::state::LockMode;
use crate::storage::chain::observed_size;
use crate::storage::{dependents, space, volumes};
use crate::transaction::Transaction;
use crate::vm::{Vm, plan_details};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

pub(crate) fn change(worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<VmDetails> {
    let (vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    vm.check_unchanged(changes.force)?;
    let mut old = vm.spec;
    let live = vm.live.as_ref();
    let is_named = |disk: &Disk| changes.grow_disks.iter().any(|it| it.disk == disk.name());
    // Someone may have grown it with virsh, and the recorded size would then shrink it.
    for disk in old.disks.iter_mut().filter(|it| is_named(it)) {
        disk.chain.size = observed_size(&disk.chain)?;
    }
    let host = Host::new(worker)?.replacing(Some(&old));
    let mut plan = plan_change(&host, &old, live, changes)?;
    space::check_plan(worker, &mut plan, Some(&old))?;
    let removed =
        Vec::from_iter(old.disks.iter().filter(|it| plan.spec.disk_at(&it.path()).is_none()));
    let deleted = if changes.keep_disks { &[] } else { &removed[..] };
    // A revert would miss a deleted disk, and would change the data of a template's linked clones.
    if vm.has_snapshots && (!deleted.is_empty() || (plan.spec.template && !old.template)) {
        fail!(
            Refused,
            "{} has snapshots: delete them first, with `peerage guest snapshot remove`",
            old.name
        );
    }
    check_deletable(worker, id, deleted)?;
    plan.warnings.extend(removed.iter().map(|disk| match changes.keep_disks {
        true => format!("the volume {} is kept", disk.path()),
        false => format!("{} is deleted with its data", disk.name()),
    }));
    if vm.has_snapshots && !removed.is_empty() {
        plan.warnings.push(
            "the VM can no longer be rolled back to the snapshots that include a removed disk"
                .to_owned(),
        );
    }
    if old.template && !plan.spec.template {
        let volumes = Vec::from_iter(old.disks.iter().map(|it| &it.chain.volume));
        dependents::check_unused(worker, &volumes, Some(id))?;
    }
    let changes_cd = changes.iso.is_some() || changes.eject;
    if worker.context.is_dry_run {
        let mut details = plan_details(&plan, live)?;
        details.pending.retain(|it| !(changes_cd && it.item == CDROM));
        return Ok(details);
    }

    plan.warnings.iter().for_each(|warning| worker.channel.warn(warning));
    let grows =
        |disk: &Disk| old.disk_at(&disk.path()).is_some_and(|it| it.chain.size < disk.chain.size);
    let is_open = |disk: &Disk| live.is_some_and(|live| live.sources.contains(&disk.path()));
    let mut transaction =
        Transaction::begin(worker, Some(&old), plan, host.capabilities.qemu_user)?;
    transaction.kept_volumes =
        removed.iter().filter(|_| changes.keep_disks).map(|it| it.path()).collect();
    let spec = transaction.run(|spec| {
        for disk in spec.disks.iter_mut().filter(|it| grows(it)) {
            worker.channel.report(format_args!("growing {} to {}", disk.name(), disk.chain.size));
            // QEMU refuses to resize an image with a bitmap that a crash has invalidated.
            DiskEditor::new(worker, id)?.remove_bitmaps(disk, |_| true)?;
            match disk.chain.volume.as_file() {
                Some(_) if is_open(disk) => resize_live(worker, id, disk)?,
                _ => volumes::grow(worker, &disk.chain)?,
            }
            disk.chain.size = observed_size(&disk.chain)?;
        }
        Ok(())
    })?;

    // A guest learns of a larger logical volume only now, since a rollback zeroes the new space.
    let devices = spec
        .disks
        .iter()
        .filter(|it| grows(it) && is_open(it) && it.chain.volume.as_file().is_none());
    let resized = devices.map(|disk| resize_live(worker, id, disk));
    let inserted = live.filter(|_| changes_cd).map(|live| change_medium(worker, &spec, live));
    for why in resized.chain(inserted).filter_map(Result::err) {
        worker.channel.warn(format_args!(
            "the running VM did not take a change, which waits for its next start: {why}"
        ));
    }
    Vm::load(worker, id)?.details(worker)
}

fn resize_live(worker: &Worker, id: &VmId, disk: &Disk) -> Result<()> {
    worker.libvirt.call(async |it| it.resize_disk(id, &disk.path(), disk.chain.size.0).await)
}

fn change_medium(worker: &Worker, spec: &VmSpec, live: &Domain) -> Result<()> {
    let Some(drive) = &live.cd else { return Ok(()) };
    let update = |file| {
        let xml = medium_xml(file, &drive.target, &drive.bus, drive.boot_order);
        worker.libvirt.call(async |it| it.update_device(&spec.id, &xml).await)
    };
    update(spec.cd.as_ref())?;
    let mut expected = live.clone();
    expected.sources.extend(spec.cd.iter().map(|it| it.path()));
    check_open_files(spec, &expected).or_else(|error| update(None).and(Err(error)))
}
