//! The checks that the source makes before a migration, and in a dry run. They change nothing.

use std::collections::BTreeSet;

use peerage_engines::RunState;
use peerage_guest::vm::{CheckKind, MigrationCheck, VmErrorKind, VmId};
use peerage_vm::render::{comparable_xml, incoming_xml};
use peerage_vm::spec::{VmSpec, Volume};
use peerage_vm::{Result, fail};
use serde_json::json;

use crate::libvirt::may_have_arrived_by_migration;
use crate::ownership;
use crate::records::snapshot_records::{is_in_a_snapshot, libvirt_snapshots};
use crate::state::SEED;
use crate::storage::{dependents, snapshots};
use crate::vm::{ExternalEdits, Vm};
use crate::worker::Worker;

/// The oldest QEMU with correct dirty page tracking for emulated guests ("physmem: Fix migration dirty
/// bitmap coherency with TCG memory access").
const TCG_DIRTY_TRACKING_MAJOR_MIN: u64 = 9;

/// Returns the checks that need nothing of the target.
pub(super) fn check_vm(worker: &Worker, vm: &Vm) -> Vec<MigrationCheck> {
    if let Some(refusal) = check_devices(worker, vm) {
        return vec![refusal];
    }
    let state_check = match check_state(worker, vm) {
        Ok(check) => check,
        Err(why) => CheckKind::State.failed_with(&why),
    };
    let mut checks = vec![state_check.for_any_target()];
    // The target reports on the snapshots that it can take.
    if !vm.has_snapshots {
        checks.push(CheckKind::Snapshots.ok("the VM has no snapshots").for_any_target());
    } else if let Err(why) = check_snapshots_are_internal(worker, vm) {
        checks.push(CheckKind::Snapshots.failed_with(&why).for_any_target());
    }
    checks
}

fn check_snapshots_are_internal(worker: &Worker, vm: &Vm) -> Result<()> {
    if libvirt_snapshots(worker, &vm.spec.id)?.iter().any(|entry| entry.is_external) {
        fail!(
            Refused,
            "{name} has an external snapshot, which cannot be migrated: delete it with virsh first",
            name = vm.spec.name
        );
    }
    Ok(())
}

/// Returns why the VM's host devices forbid the migration. The target checks that it has them.
fn check_devices(worker: &Worker, vm: &Vm) -> Option<MigrationCheck> {
    let name = &vm.spec.name;
    if vm.live.as_ref().is_some_and(|live| !live.devices.is_empty()) {
        let message =
            format!("{name} runs with a device of its host, so it moves only while it is stopped");
        return Some(CheckKind::State.failed(message).for_any_target());
    }
    if !vm.spec.devices.is_empty() && !worker.context.may_pass_devices {
        return Some(CheckKind::Permission.failed(format!(
            "{name} would get devices of the target, so it moves only with `peerage guest \
             migrate`, by a user who has guest.passthrough on that node"
        )));
    }
    None
}

/// Checks that the VM matches its spec, and that it is stopped, running or safely paused.
fn check_state(worker: &Worker, vm: &Vm) -> Result<MigrationCheck> {
    let spec = &vm.spec;
    let name = &spec.name;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    let Some(running_domain) = &vm.live else {
        return Ok(CheckKind::State.ok("the VM is stopped, so only its disks and settings move"));
    };

    // The target starts its QEMU from a spec, so a spec must be able to describe all hardware that
    // the VM has now. Derive that spec from the running domain, and see whether anything is lost.
    let running_spec = running_domain.running_spec(spec);
    let changes = running_domain.differences(&running_spec)?;
    let changed_items: Vec<_> = changes.into_iter().map(|change| change.item.to_string()).collect();
    let differences = changed_items.join(", ");
    if !differences.is_empty() {
        fail!(
            Refused,
            "{name} runs with hardware that its spec does not have ({differences}): stop and \
             start it"
        );
    }

    let check = check_run_state(worker, vm, &running_spec)?;
    // libvirt refuses a VM with snapshots, so for that it checks only once the migration has begun.
    if !vm.has_snapshots {
        check_with_libvirt(worker, vm, &running_spec)?;
    }
    Ok(check)
}

/// Has libvirt compare the running domain with the XML that the target will start. It knows more of
/// a guest's ABI than a spec does.
fn check_with_libvirt(worker: &Worker, vm: &Vm, running_spec: &VmSpec) -> Result<()> {
    let id = &running_spec.id;
    let as_domain = VmSpec { name: vm.domain_name().to_owned(), ..running_spec.clone() };
    let xml = incoming_xml(&as_domain, &worker.state.path(id, SEED));
    let xml = xml_for_source(worker, id, &xml)?;
    if let Err(why) = worker.hypervisor.migration().check_migration(id, &xml) {
        fail!(
            Refused,
            "libvirt cannot migrate {name} as it runs now ({why}): stop and start it, or migrate \
             it while it is stopped",
            name = running_spec.name
        );
    }
    Ok(())
}

/// Returns the target's `xml` as the source's libvirt must see it.
pub(super) fn xml_for_source(worker: &Worker, id: &VmId, xml: &str) -> Result<String> {
    match worker.hypervisor.state(id)?.and_then(|state| state.migratable_xml) {
        Some(migratable_xml) => comparable_xml(xml, &migratable_xml),
        None => Ok(xml.to_owned()),
    }
}

/// Returns whether a running VM's QEMU notices each write to memory that it has already sent. The
/// process is asked, because it can be older than the installed program.
pub(super) fn tracks_memory_writes(worker: &Worker, running_spec: &VmSpec) -> Result<bool> {
    if running_spec.platform.kvm {
        return Ok(true);
    }
    let version = worker.hypervisor.run_qmp(&running_spec.id, "query-version", json!({}))?;
    Ok(version["qemu"]["major"].as_u64() >= Some(TCG_DIRTY_TRACKING_MAJOR_MIN))
}

fn check_run_state(worker: &Worker, vm: &Vm, running_spec: &VmSpec) -> Result<MigrationCheck> {
    let name = &vm.spec.name;
    match worker.hypervisor.run_state(&vm.spec.id)? {
        RunState::Running if !tracks_memory_writes(worker, running_spec)? => Ok(CheckKind::State.ok(
            "the VM is running without KVM under QEMU before 9.0, so it is paused while its memory is \
             copied",
        )),
        RunState::Running => Ok(CheckKind::State.ok("the VM is running, and is migrated live")),
        RunState::PausedByUser | RunState::PausedByMigration => {
            check_disks_are_active(vm)?;
            Ok(CheckKind::State
                .warning("the VM stays paused, and cannot be migrated again until it is resumed"))
        }
        _ => fail!(
            Refused,
            "{name} is halted, asleep or changing its state: resume it or stop it first"
        ),
    }
}

/// Refuses a paused VM that may not have run since an earlier migration brought it here. QEMU
/// activates the disks of such a VM only when it resumes, and QEMU 7.2 crashes at the end of a
/// migration with inactive disks.
fn check_disks_are_active(vm: &Vm) -> Result<()> {
    let name = &vm.spec.name;
    if may_have_arrived_by_migration(vm.domain_name()) {
        fail!(
            Refused,
            "{name} is paused after an earlier migration, and its QEMU could crash in another \
             one: resume it first"
        );
    }
    Ok(())
}

/// Checks that the source may delete its volumes once they have been copied: no snapshot is lost,
/// no other VM uses them, and no other node has adopted this VM.
/// `disks_to_copy` has the indexes of the disks.
pub(super) fn check_disks_can_be_deleted(
    worker: &Worker,
    spec: &VmSpec,
    disks_to_copy: &BTreeSet<u8>,
) -> Result<()> {
    let disks = spec.disks.iter().filter(|disk| disks_to_copy.contains(&disk.index));
    for disk in disks.clone().filter(|disk| disk.capabilities().snapshots.is_by_storage()) {
        if is_in_a_snapshot(worker, &spec.id, &[disk])? {
            // This refuses the disk: snapshots that its storage keeps cannot leave that storage.
            disk.check_snapshots_fit(&disk.chain.volume)?;
        }
        snapshots::check_volume_deletable(worker, disk)?;
        if let Some(warning) = snapshots::foreign_loss_warning(worker, disk)? {
            worker.channel.warn(warning);
        }
    }

    let volumes: Vec<&Volume> = disks.map(|disk| &disk.chain.volume).collect();
    match dependents::check_unused(worker, &volumes, Some(&spec.id)) {
        Err(why) if why.kind == VmErrorKind::Refused && spec.template => fail!(
            Refused,
            "{} has linked clones, so it can move only if its disks stay on a shared storage",
            spec.name
        ),
        result => result?,
    }

    for disk in &spec.disks {
        ownership::check_may_delete(worker, &spec.id, disk)?;
    }
    Ok(())
}
