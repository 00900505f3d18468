//! Changes a VM. Disks, network cards and CDs change at once where that is possible, and the rest at
//! its next start.
//!
//! The *spec* is peerage's description of the VM, and a *plan* has the new spec with warnings for
//! the user. `live` is the hardware of the running VM, and is `None` while the VM is stopped.

use std::fs::File;

use peerage_guest::vm::{VmChanges, VmDetails, VmId};
use peerage_helper::units::shutdown;
use peerage_vm::domain::{Domain, Drive, cd_item};
use peerage_vm::hotplug::HotplugIntent;
use peerage_vm::plan::{Plan, plan_change};
use peerage_vm::spec::{CDROM, CdDrive, Disk, FileRef, VmSpec};
use peerage_vm::storage::LiveGrowth;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::names::check_name_is_free;
use super::remove::check_deletable;
use super::{failover_change, move_disk};
use crate::host::Host;
use crate::new_guest::lock_names;
use crate::ownership;
use crate::ownership::local::{LocalOwnership, set_stores_secrets};
use crate::records::seed;
use crate::records::snapshot_records::is_in_a_snapshot;
use crate::running::hotplug;
use crate::storage::disk_metadata::DiskEditor;
use crate::storage::{dependents, direct_io, rbd_settings, snapshots, space, volumes};
use crate::system::open_files::check_open_files;
use crate::system::{secure_boot, selinux};
use crate::transaction::{Transaction, garbage_disks};
use crate::vm::{ExternalEdits, Vm, plan_details};
use crate::worker::Worker;

/// Plans, checks and applies a change. Returns the VM as it is afterwards, or as it would be after
/// a dry run.
pub(crate) fn change(worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<VmDetails> {
    // Until the record has the new name, no other VM may take it.
    let reserves_name = changes.name.is_some() && !worker.context.is_dry_run;
    let names_lock = if reserves_name { Some(lock_names(worker)?) } else { None };
    let (mut vm, lock) = failover_change::lock_for_change(worker, id, changes)?;
    let on_edits = if changes.force { ExternalEdits::Discard } else { ExternalEdits::Refuse };
    vm.check_unchanged(on_edits)?;
    refresh_sizes(worker, &mut vm.spec, changes)?;
    let old = &vm.spec;
    let (changes, after_moves) = failover_change::split(changes);
    let changes = &changes;

    let host = Host::new(worker)?.replacing(Some(old));
    let mut plan = plan_change(&host, old, vm.live.as_ref(), changes)?;
    rbd_settings::refresh(worker, old, &mut plan.spec);
    if plan.spec.name != old.name {
        check_name_is_free(worker, &plan.spec.name, Some(id), &worker.hypervisor.list()?)?;
    }
    check_and_add_warnings(worker, &vm, &mut plan, changes)?;
    // An invalid move must not leave the other changes half done.
    let mut moved = check_moves(worker, &vm, &plan, changes)?;
    let mut policy = plan.spec.failover.clone();
    if let Some(changes) = &after_moves {
        let mut protected = plan_change(&host, &moved.spec, None, changes)?;
        failover_change::check(worker, old, None, &mut protected, changes)?;
        moved.warnings.extend(protected.warnings);
        policy = protected.spec.failover;
    }

    if worker.context.is_dry_run {
        plan.spec.failover = policy;
        let current = LocalOwnership::read(&worker.state, id)?.stores_secrets;
        let store_secrets = changes.store_secrets.unwrap_or(current);
        return Ok(VmDetails { store_secrets, ..preview(worker, &vm, &plan, moved, changes)? });
    }

    if !only_moves_disks(changes) {
        if plan.spec.failover.is_none() {
            failover_change::withdraw(worker, old, changes)?;
        }
        apply(worker, &host, &vm, plan, changes, names_lock)?;
        failover_change::finish(worker, id, changes)?;
    }
    for request in &changes.move_disks {
        let vm = Vm::load(worker, id)?;
        move_disk::check(worker, &vm, &vm.spec, request)?.run(worker, &vm)?;
    }
    if let Some(changes) = after_moves {
        drop(lock);
        return change(worker, id, &changes)
            .map_err(|why| why.kind.error(format_args!("the disks were moved, but {why}")));
    }
    Vm::load(worker, id)?.details(worker)
}

/// Checks the plan against the host and the VM's data, and adds the warnings that need the host.
fn check_and_add_warnings(
    worker: &Worker,
    vm: &Vm,
    plan: &mut Plan,
    changes: &VmChanges,
) -> Result<()> {
    let old = &vm.spec;
    let live = vm.live.as_ref();
    if changes.startup.is_some_and(|startup| !startup.is_empty())
        && let Some(problem) = shutdown::find_order_problem(&worker.state.0)
    {
        plan.warnings.push(format!(
            "the order has no effect, because {problem}: as root, run `peerage helper allow vms`"
        ));
    }
    if changes.revert && seed::pending_change(&worker.state, old, live)?.is_some() {
        let warning = "the change of cloud-init cannot be reverted: set its former values again";
        plan.warnings.push(warning.to_owned());
    }
    if plan.spec.platform.firmware != old.platform.firmware {
        plan.warnings.extend(secure_boot::certificate_warning(worker.system.root(), &plan.spec));
    }

    failover_change::check(worker, old, live, plan, changes)?;
    space::check_plan(worker, plan, Some(old))?;
    check_data_loss(worker, vm, &plan.spec, changes)?;

    plan.warnings.extend(removal_warnings(vm, &plan.spec, changes));
    plan.warnings.extend(direct_io::turn_off_on_zfs(worker.system.as_ref(), old, &mut plan.spec));
    plan.warnings.extend(selinux::boolean_warnings(worker.system.as_ref(), &plan.spec));
    let mut volumes = plan.spec.disks.iter().map(|disk| &disk.chain.volume);
    if changes.store_secrets == Some(true)
        && volumes.all(|volume| worker.driver(volume).owner_records(&old.id).is_none())
    {
        let warning =
            "the secrets are stored only once the VM has a disk on a directory, a share or RBD";
        plan.warnings.push(warning.to_owned());
    }
    Ok(())
}

fn only_moves_disks(changes: &VmChanges) -> bool {
    let others = VmChanges { move_disks: Vec::new(), ..changes.clone() };
    !changes.move_disks.is_empty() && others == VmChanges::default()
}

/// Returns `plan` as it is after the moves of disks.
fn check_moves(worker: &Worker, vm: &Vm, plan: &Plan, changes: &VmChanges) -> Result<Plan> {
    let mut moved = plan.clone();
    for (position, request) in changes.move_disks.iter().enumerate() {
        if changes.move_disks[..position].iter().any(|other| other.disk == request.disk) {
            fail!(Invalid, "{disk:.40} can move to only one storage", disk = request.disk);
        }
        let checked = move_disk::check(worker, vm, &moved.spec, request)?;
        moved.spec = checked.plan.spec;
        moved.warnings.extend(checked.plan.warnings);
    }
    Ok(moved)
}

/// Describes the VM after `plan`, with the disks that it has after the `moved` plan.
fn preview(
    worker: &Worker,
    vm: &Vm,
    plan: &Plan,
    moved: Plan,
    changes: &VmChanges,
) -> Result<VmDetails> {
    let live = vm.live.as_ref();
    let mut details = plan_details(plan, live)?;
    details.disks = moved.spec.to_details().disks;
    details.warnings = moved.warnings;
    if let Some(live) = live {
        let intent = HotplugIntent::of_change(&vm.spec, &plan.spec, changes);
        let warnings = hotplug::preview(&plan.spec, live, &intent, &mut details.pending);
        details.warnings.extend(warnings);
    }
    details.pending.extend(seed::pending_change(&worker.state, &plan.spec, live)?);
    // A CD changes at once, so it does not wait for the next start.
    for (cd, drive) in changed_media(&plan.spec, live, changes) {
        if drive.port().as_ref() == Some(&cd.port) && plan.spec.cd_drives().contains(&cd) {
            details.pending.retain(|pending| pending.item != cd_item(cd.index));
        }
    }
    Ok(details)
}

/// Commits the plan, and then passes the new devices, CDs and disk sizes on to the running VM.
fn apply(
    worker: &Worker,
    host: &Host<'_>,
    vm: &Vm,
    plan: Plan,
    changes: &VmChanges,
    names_lock: Option<File>,
) -> Result<()> {
    let old = &vm.spec;
    worker.channel.warn_all(&plan.warnings);
    if old.template && !plan.spec.template {
        for disk in &old.disks {
            snapshots::delete_links(worker, disk)?;
        }
    }
    let removed = garbage_disks(old, Some(&plan.spec));
    if vm.live.is_some() {
        hotplug::begin(worker, &old.id, &HotplugIntent::of_change(old, &plan.spec, changes))?;
    }
    let begun = Transaction::begin(worker, Some(old), plan, host.capabilities.qemu_user);
    let mut transaction = hotplug::discard_on_failure(worker, &old.id, begun)?;
    drop(names_lock);
    if changes.keep_disks {
        transaction.kept_volumes = removed.iter().map(|disk| disk.volume_id()).collect();
    }
    // Growing a disk cannot be undone, so it is the last step before the commit.
    let result = transaction.run(|new| grow_disks(worker, vm, new));
    let new = hotplug::discard_on_failure(worker, &old.id, result)?;

    if let Some(live) = &vm.live {
        let result = change_media(worker, &new, live, changes);
        warn_if_not_applied(worker, &old.id, result);

        // Without a minimum, nothing would ever give the VM its memory back.
        let had_minimum = old.platform.settings.min_memory.is_some();
        if had_minimum
            && new.platform.settings.min_memory.is_none()
            && live.platform.settings.balloon
        {
            let result = worker.hypervisor.set_balloon(&old.id, live.platform.memory);
            warn_if_not_applied(worker, &old.id, result);
        }
    }
    announce_growth(worker, vm, &new, changes);

    if let Some(stores_secrets) = changes.store_secrets {
        set_stores_secrets(&worker.state, &new.id, stores_secrets)?;
        ownership::publish(worker, &new)?;
    }
    hotplug::finish(worker, &new.id)?;
    if vm.live.is_some() { worker.system.filter_vm(&worker.state, &new) } else { Ok(()) }
}

/// Returns the CD drives whose medium the user has changed, each with its drive in the running VM.
fn changed_media<'d>(
    spec: &VmSpec,
    live: Option<&'d Domain>,
    changes: &VmChanges,
) -> Vec<(CdDrive, &'d Drive)> {
    let mut names = Vec::new();
    if changes.iso.is_some() || changes.eject {
        names.push(CDROM);
    }
    for change in &changes.set_cds {
        if change.to.iso.is_some() || change.to.eject {
            names.push(&change.cd);
        }
    }

    // A removed drive stays until the next start. Its image is ejected, because nothing would
    // record that the VM still uses the file.
    names.extend(changes.remove_cds.iter().map(String::as_str));

    let configured = spec.cd_drives();
    let mut media = Vec::new();
    for (&index, drive) in live.iter().flat_map(|live| &live.cds) {
        let Some(port) = drive.port() else { continue };
        let in_spec = configured.iter().find(|cd| cd.index == index).cloned();
        let cd = in_spec.unwrap_or(CdDrive { index, image: None, port });
        if names.contains(&cd.name().as_str()) {
            media.push((cd, drive));
        }
    }
    media
}

/// Updates `old` with the actual size of each disk that is to grow.
fn refresh_sizes(worker: &Worker, old: &mut VmSpec, changes: &VmChanges) -> Result<()> {
    for disk in &mut old.disks {
        if changes.grow_disks.iter().any(|growth| growth.disk == disk.name()) {
            // Someone may have grown the disk with virsh. Starting from the recorded size could
            // then shrink it.
            disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
        }
    }
    Ok(())
}

/// Refuses a change that would damage a snapshot or another VM.
fn check_data_loss(worker: &Worker, vm: &Vm, new: &VmSpec, changes: &VmChanges) -> Result<()> {
    let old = &vm.spec;
    let id = &old.id;
    let removed = garbage_disks(old, Some(new));

    let deleted = if changes.keep_disks { &[] } else { &removed[..] };
    let becomes_template = new.template && !old.template;
    // Rolling back to a snapshot needs all of its disks. It also rewrites the disks, which would
    // corrupt the linked clones that use a template's disks as their base.
    if vm.has_snapshots && (becomes_template || is_in_a_snapshot(worker, id, deleted)?) {
        fail!(
            Refused,
            "{} has snapshots: delete them first, with `peerage guest snapshot remove`",
            old.name
        );
    }
    check_deletable(worker, id, deleted)?;

    // A template that becomes a VM writes to its disks, so no linked clone may depend on them.
    if old.template && !new.template {
        let volumes: Vec<_> = old.disks.iter().map(|disk| &disk.chain.volume).collect();
        dependents::check_unused(worker, &volumes, Some(id))?;
    }

    Ok(())
}

/// Returns the warnings about the disks that the change removes.
fn removal_warnings(vm: &Vm, new: &VmSpec, changes: &VmChanges) -> Vec<String> {
    let removed = garbage_disks(&vm.spec, Some(new));
    let mut warnings = Vec::new();
    for disk in &removed {
        let warning = if changes.keep_disks {
            format!("the volume {} is kept", disk.path())
        } else {
            format!("{} is deleted with its data", disk.name())
        };
        warnings.push(warning);
    }
    if vm.has_snapshots && changes.keep_disks && !removed.is_empty() {
        warnings.push(
            "the VM can no longer be rolled back to the snapshots that include a removed disk"
                .to_owned(),
        );
    }
    warnings
}

/// Grows each disk that is larger in `new` than the VM has it.
fn grow_disks(worker: &Worker, vm: &Vm, new: &mut VmSpec) -> Result<()> {
    for disk in &mut new.disks {
        if grows(&vm.spec, disk) {
            grow_disk(worker, vm, disk)?;
        }
    }
    Ok(())
}

/// Sends a running QEMU the new size of each volume that its storage has grown. This must follow
/// the commit, because a rollback would zero what the guest has written to the new space.
fn announce_growth(worker: &Worker, vm: &Vm, new: &VmSpec, changes: &VmChanges) {
    let id = &vm.spec.id;
    for disk in &new.disks {
        let is_grown_by_storage = disk.capabilities().live_growth == LiveGrowth::ByStorage;
        // An interrupted attempt may have grown the volume already, without notifying QEMU.
        let is_requested = changes.grow_disks.iter().any(|growth| growth.disk == disk.name());
        if is_grown_by_storage && is_requested && vm.has_open(disk) {
            let result = resize_live(worker, id, disk);
            warn_if_not_applied(worker, id, result);
        }
    }
}

/// Warns if the running VM did not take a change. That is no error, as the change is committed.
fn warn_if_not_applied(worker: &Worker, id: &VmId, result: Result<()>) {
    if let Err(why) = result {
        warn!(vm = %id, error = %why, "cannot change the running VM");
        worker.channel.warn(format_args!(
            "the running VM did not take a change, which waits for its next start: {why}"
        ));
    }
}

/// Returns whether a disk is larger than it was in the old spec.
fn grows(old: &VmSpec, disk: &Disk) -> bool {
    old.disk_on(&disk.volume_id()).is_some_and(|old_disk| old_disk.chain.size < disk.chain.size)
}

/// Grows a disk to its planned size, and records the size that it has actually got.
fn grow_disk(worker: &Worker, vm: &Vm, disk: &mut Disk) -> Result<()> {
    let id = &vm.spec.id;
    worker.channel.report(format_args!("growing {} to {}", disk.name(), disk.chain.size));
    // The dirty bitmaps of incremental backups are dropped, because QEMU refuses to resize an image
    // with a bitmap that a crash has invalidated.
    DiskEditor::new(worker, id)?.remove_own_bitmaps(disk)?;
    if disk.capabilities().live_growth == LiveGrowth::ByQemu && vm.has_open(disk) {
        resize_live(worker, id, disk)?;
    } else {
        worker.driver(&disk.chain.volume).grow(worker.driver_context(), &disk.chain)?;
    }
    disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
    Ok(())
}

fn resize_live(worker: &Worker, id: &VmId, disk: &Disk) -> Result<()> {
    worker.hypervisor.resize_disk(id, &disk.source(), disk.chain.size.0)
}

/// Gives the running VM the changed CDs. Ejects them again if QEMU has opened an unexpected file.
fn change_media(worker: &Worker, spec: &VmSpec, live: &Domain, changes: &VmChanges) -> Result<()> {
    let media = changed_media(spec, Some(live), changes);
    if media.is_empty() {
        return Ok(());
    }
    let mut expected = live.clone();
    for (_, drive) in &media {
        expected.sources.remove(&drive.path);
    }
    expected.sources.extend(media.iter().filter_map(|(cd, _)| Some(cd.image.as_ref()?.path())));

    let mut changed_count = 0;
    let inserted = media.iter().try_for_each(|(cd, drive)| {
        set_medium(worker, &spec.id, drive, cd.image.as_ref())?;
        changed_count += 1;
        Ok(())
    });
    // Only after the last change are all the old images closed.
    let result = inserted.and_then(|()| check_open_files(worker.system.as_ref(), spec, &expected));
    if let Err(error) = &result {
        warn!(vm = %spec.id, %error, "ejecting the new CDs again");
        for (_, drive) in &media[..changed_count] {
            set_medium(worker, &spec.id, drive, None)?;
        }
    }
    result
}

fn set_medium(worker: &Worker, id: &VmId, drive: &Drive, file: Option<&FileRef>) -> Result<()> {
    worker.hypervisor.update_device(id, &drive.medium_xml(file))
}
