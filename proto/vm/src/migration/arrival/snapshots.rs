//! Derives the hardware that the snapshots of an arriving VM have on this host.
//!
//! A snapshot's data is in the VM's disks. Its hardware comes from another host, so it passes the
//! same checks as the VM itself, and libvirt's record of it is rendered here.

use std::collections::BTreeMap;

use peerage_guest::vm::snapshot::{SNAPSHOTS_MAX, Snapshot};
use peerage_guest::vm::{CheckKind, MigrationCheck, TakeoverOptions};

use super::checklist::Checklist;
use super::cpu::has_all_flags;
use super::inputs::{ArrivalHost, Offer, SnapshotOffer};
use super::takeover::plan_takeover;
use crate::host::capabilities::Processor;
use crate::models::CpuModel;
use crate::spec::VmSpec;
use crate::{Result, fail};

/// Returns the snapshot as this host stores it for `vm`, and a warning for each part that it loses.
/// `source` is the processor of the former host.
///
/// # Errors
/// This host cannot or may not provide the snapshot's disks or firmware.
pub fn localize_snapshot(
    host: &dyn ArrivalHost,
    vm: &VmSpec,
    offered: &SnapshotOffer,
    source: &Processor,
) -> Result<(SnapshotOffer, Vec<String>)> {
    let name = format!("{:.64}", offered.snapshot.name.escape_debug().to_string());
    let mut warnings = Vec::new();

    let mut spec = None;
    if let Some(recorded) = &offered.spec {
        let localized = localize_spec(host, vm, recorded)?;
        if !has_same_hardware(host, recorded, &localized) {
            warnings.push(format!(
                "the snapshot {name} loses a network card or other hardware that {node} cannot \
                 provide",
                node = host.node_name()
            ));
        }
        spec = Some(localized);
    }

    let running = localize_running_spec(host, vm, offered, source);
    let keeps_memory = offered.snapshot.memory && running.is_some();
    if offered.snapshot.memory && !keeps_memory {
        warnings.push(format!(
            "the snapshot {name} loses its memory, which {node} cannot load: a rollback boots from \
             its disks",
            node = host.node_name()
        ));
    }

    let snapshot = Snapshot { memory: keeps_memory, problem: None, ..offered.snapshot.clone() };
    Ok((SnapshotOffer { snapshot, spec, running: running.filter(|_| keeps_memory) }, warnings))
}

/// Returns the hardware into which this host can load a snapshot's memory, if it can.
fn localize_running_spec(
    host: &dyn ArrivalHost,
    vm: &VmSpec,
    offered: &SnapshotOffer,
    source: &Processor,
) -> Option<VmSpec> {
    let recorded = offered.running.as_ref()?;
    let mut localized = localize_spec(host, vm, recorded).ok()?;
    let uses_host_cpu =
        offered.spec.as_ref().is_some_and(|spec| spec.platform.cpu.depends_on_host());
    // A running host-model is a named model, which may be usable only without some of its flags.
    if uses_host_cpu && matches!(recorded.platform.cpu, CpuModel::Named(_)) {
        localized.platform.cpu.clone_from(&recorded.platform.cpu);
        localized.platform.settings.cpu_flags.clone_from(&recorded.platform.settings.cpu_flags);
    }

    let target = &host.plan_host().capabilities().processor;
    let fits_processor = if uses_host_cpu || recorded.platform.cpu.depends_on_host() {
        source.signature == target.signature && has_all_flags(source, target)
    } else {
        // Under KVM a guest sees its host's vendor, whatever its CPU model is.
        !recorded.platform.kvm || source.vendor.is_empty() || source.vendor == target.vendor
    };
    (has_same_hardware(host, recorded, &localized) && fits_processor).then_some(localized)
}

/// Gives a snapshot's hardware the paths of this host, and the volumes of `vm`.
fn localize_spec(host: &dyn ArrivalHost, vm: &VmSpec, recorded: &VmSpec) -> Result<VmSpec> {
    let mut recorded = VmSpec { id: vm.id.clone(), name: vm.name.clone(), ..recorded.clone() };
    // A rollback brings back no host device that the VM has lost, so its snapshots need none.
    recorded.retain_devices(|device| vm.device(&device.name).is_some());
    let volumes: BTreeMap<_, _> =
        vm.disks.iter().map(|disk| (disk.index, disk.chain.volume.clone())).collect();
    let options = TakeoverOptions { skip_missing: true, ..TakeoverOptions::default() };
    let (mut spec, _warnings) = plan_takeover(host, &recorded, &volumes, &options)?;

    if spec.disks.len() != recorded.disks.len() {
        fail!(Refused, "one of its disks is missing");
    }
    if spec.platform.loader != recorded.platform.loader {
        fail!(Refused, "its firmware is missing");
    }
    for disk in &mut spec.disks {
        if let Some(current) = vm.disk_on(&disk.volume_id()) {
            disk.chain.format = current.chain.format;
            disk.is_direct = current.is_direct;
        }
    }
    Ok(spec)
}

/// Returns whether a guest sees no difference. The I/O threads, SPICE's port and the path of the
/// UEFI variables depend on the host, and do not count.
fn has_same_hardware(host: &dyn ArrivalHost, recorded: &VmSpec, localized: &VmSpec) -> bool {
    let mut platform = recorded.platform.clone();
    platform.choose_io_threads(host.plan_host().capabilities());
    platform.settings.spice_port = None;
    platform.nvram.clone_from(&localized.platform.nvram);
    platform == localized.platform && recorded.nics.len() == localized.nics.len()
}

/// Checks the snapshots of a migrating VM, which gets `spec`.
pub(super) fn check_snapshots(
    host: &dyn ArrivalHost,
    offer: &Offer,
    spec: &VmSpec,
    checks: &mut Checklist,
) {
    // The snapshots would only repeat the VM's own failures.
    if offer.snapshots.is_empty() || checks.has_failure() {
        return;
    }
    if offer.snapshots.len() > SNAPSHOTS_MAX {
        let message = format!(
            "{name} has more than {SNAPSHOTS_MAX} snapshots: remove some",
            name = spec.name
        );
        checks.push(CheckKind::Snapshots.failed(message).for_any_target());
        return;
    }

    let mut findings = Vec::new();
    for offered in &offer.snapshots {
        match localize_snapshot(host, spec, offered, &offer.processor) {
            // A drain must not decide to give up a part of a snapshot.
            Ok((_, warnings)) => findings.extend(warnings.into_iter().map(|warning| {
                MigrationCheck { manual_only: true, ..CheckKind::Snapshots.warning(warning) }
            })),
            Err(why) => findings.push(CheckKind::Snapshots.failed(format!(
                "the target cannot take the snapshot {name:.64} ({why}): remove it, or choose \
                 another node",
                name = offered.snapshot.name
            ))),
        }
    }
    if findings.is_empty() {
        findings.push(CheckKind::Snapshots.ok("the VM keeps its snapshots"));
    }
    for finding in findings {
        checks.push(finding);
    }
}
