//! Plans changes to the hardware and the options of an existing VM.
//!
//! Nothing is changed here. The steps edit a [`Draft`], which starts as a copy of the VM's spec
//! (its stored description). A *detached* disk keeps its data, but the VM starts without it.

use std::collections::BTreeSet;

use peerage_guest::vm::hardware::NEWEST_REVISION;
use peerage_guest::vm::{ByteSize, CdOptions, DiskChange, DiskGrowth, VmChanges};

use super::disks::DiskContent;
use super::draft::{Draft, Plan};
use super::host::{PlanHost, host_facts};
use crate::domain::Domain;
use crate::spec::{CDROM, CdDrive, Disk, Nic, VmSpec};
use crate::xml::is_valid_in_notes;
use crate::{Result, fail, fail_at};

/// Maximum size of the notes, as in Proxmox VE.
const NOTES_BYTES_MAX: usize = 8192;

/// Plans changes. `running_domain` is libvirt's view of the VM, or `None` if the VM is stopped.
///
/// # Errors
/// A change is invalid, would lose data, or the host cannot or may not provide it.
pub fn plan_change(
    host: &dyn PlanHost,
    spec: &VmSpec,
    running_domain: Option<&Domain>,
    changes: &VmChanges,
) -> Result<Plan> {
    if changes.has_container_options() {
        fail!(Invalid, "nesting and directories of the host are only for containers");
    }
    let mut draft = Draft::new(host, spec.clone());
    if changes.revert {
        draft.revert(running_domain)?;
    }
    // The further steps compare with this, and not with the changes that were discarded.
    let spec = &draft.spec.clone();
    let requested = &changes.hardware;

    // The platform comes first, since its chipset decides where the devices can be.
    draft.spec.platform.change(changes, host_facts(host))?;
    draft.check_cpu_flags(requested)?;
    draft.change_firmware(spec, requested, running_domain.is_some())?;
    draft.reserve_addresses(&changes.add_disks, &changes.add_nets);
    draft.reserve_addresses(
        changes.set_disks.iter().map(|change| &change.to),
        changes.set_nets.iter().map(|change| &change.to),
    );
    draft.warn_of_other_sockets(spec, requested);
    draft.follow_chipset(spec)?;
    let has_new_bridge = changes.upgrade_hardware && draft.spec.add_hotplug_bridge();

    // The CD drives are removed first, so that disks can take their ports.
    remove_cds(&mut draft.spec, &changes.remove_cds)?;
    change_disks(&mut draft, spec, running_domain, changes)?;
    change_nics(&mut draft, changes)?;
    draft.protect_vnets(&spec.nics);
    draft.spec.firewall = changes.applied_to(draft.spec.firewall);
    change_cds(&mut draft, changes)?;
    draft.change_devices(spec, changes)?;

    // The boot order comes after the devices, since it may name new devices.
    match &changes.boot {
        Some(order) => set_boot_order(&mut draft.spec, order)?,
        None => repair_boot_order(&mut draft.spec, spec),
    }

    change_options(&mut draft.spec, changes)?;
    draft.change_failover(spec, changes)?;
    if draft.spec.template && running_domain.is_some() {
        fail!(Refused, "{} is running: stop it before you make it a template", spec.name);
    }
    if changes.changes_cloud_init() {
        draft.change_cloud_init(changes, running_domain.is_some())?;
    }
    draft.place_built_in_devices(Some(spec), requested)?;

    draft.warn_of_idle_settings(requested);
    if changes.upgrade_hardware && has_newest_hardware(spec) && !has_new_bridge {
        draft.warnings.push(format!("{} already has the newest hardware revision", spec.name));
    }
    let starts_at_boot = draft.spec.onboot || draft.spec.failover.is_some();
    if changes.startup.is_some_and(|startup| startup.affects_boot()) && !starts_at_boot {
        draft.warnings.push(
            "the VM does not start at boot, so its order applies only to the shutdown: add \
             --onboot true"
                .to_owned(),
        );
    }
    draft.finish()
}

fn has_newest_hardware(spec: &VmSpec) -> bool {
    let lacks_devices = spec.platform.settings.quirks.iter().any(|quirk| quirk.is_missing_device());
    spec.platform.revision == NEWEST_REVISION && !lacks_devices
}

fn change_options(spec: &mut VmSpec, changes: &VmChanges) -> Result<()> {
    if let Some(name) = &changes.name {
        spec.name = name.to_string();
    }
    if let Some(notes) = &changes.notes {
        spec.description = normalize_notes(notes)?;
    }
    spec.startup = changes.startup.unwrap_or(spec.startup);
    spec.protection = changes.protection.unwrap_or(spec.protection);
    spec.template = changes.template.unwrap_or(spec.template);

    // By default, a VM that becomes a template no longer starts when its host boots.
    let default_onboot = spec.onboot && !spec.template;
    spec.onboot = changes.onboot.unwrap_or(default_onboot);
    if spec.template && spec.onboot {
        fail!(Refused, "a template cannot start, so it cannot start at boot");
    }
    Ok(())
}

/// Returns the notes as libvirt gives them back, or `None` if they are blank.
pub(crate) fn normalize_notes(notes: &str) -> Result<Option<String>> {
    let notes = notes.replace("\r\n", "\n").replace('\r', "\n");
    if notes.len() > NOTES_BYTES_MAX {
        fail_at!(
            "notes",
            Invalid,
            "the notes have more than {NOTES_BYTES_MAX} bytes: shorten them"
        );
    }
    if !notes.chars().all(is_valid_in_notes) {
        fail_at!("notes", Invalid, "the notes contain a control character: remove it");
    }
    let notes = notes.trim_end();
    Ok(if notes.is_empty() { None } else { Some(notes.to_owned()) })
}

fn remove_cds(spec: &mut VmSpec, names: &[String]) -> Result<()> {
    for name in names {
        let index = find_cd(spec, name)?.index;
        if index == 0 {
            fail!(Refused, "every VM keeps its first CD drive: empty it with --iso none");
        }
        spec.further_cds.retain(|drive| drive.index != index);
    }
    Ok(())
}

fn change_cds(draft: &mut Draft<'_>, changes: &VmChanges) -> Result<()> {
    let first =
        CdOptions { iso: changes.iso.clone(), eject: changes.eject, ..CdOptions::default() };
    draft.configure_cd(find_cd(&draft.spec, CDROM)?, &first)?;

    let mut placed = Vec::new();
    for change in &changes.set_cds {
        draft.configure_cd(find_cd(&draft.spec, &change.cd)?, &change.to)?;
        if change.to.port.is_some() {
            placed.push(change.cd.clone());
        }
    }
    draft.move_displaced_cds(&placed)?;
    for cd in &changes.add_cds {
        draft.add_cd(cd)?;
    }
    Ok(())
}

fn find_cd(spec: &VmSpec, name: &str) -> Result<CdDrive> {
    let mut drives = spec.cd_drives();
    let names: Vec<String> = drives.iter().map(CdDrive::name).collect();
    Ok(drives.swap_remove(require_device(&names, name)?))
}

fn change_disks(
    draft: &mut Draft<'_>,
    old: &VmSpec,
    running_domain: Option<&Domain>,
    changes: &VmChanges,
) -> Result<()> {
    check_disks_may_change(old, changes)?;

    for growth in &changes.grow_disks {
        grow_disk(draft, growth)?;
    }

    for change in &changes.set_disks {
        set_disk(draft, change)?;
    }

    for disk in &changes.detach_disks {
        let position = disk_position(&draft.spec, disk)?;
        draft.spec.disks[position].is_detached = true;
    }
    for disk in &changes.attach_disks {
        if changes.remove_disks.contains(disk) {
            fail!(Invalid, "a change cannot both attach and remove {disk}");
        }
        let position = disk_position(&draft.spec, disk)?;
        draft.spec.disks[position].is_detached = false;
    }

    // Add before removing, so that a new volume never gets the name of a volume that still exists.
    for disk in &changes.add_disks {
        draft.add_disk(disk, DiskContent::Empty)?;
    }
    for disk in &changes.remove_disks {
        let removed = &old.disks[disk_position(old, disk)?];
        remove_or_detach_disk(draft, removed, running_domain);
    }
    Ok(())
}

fn check_disks_may_change(spec: &VmSpec, changes: &VmChanges) -> Result<()> {
    let name = &spec.name;
    let grows_disks = !changes.grow_disks.is_empty();
    let removes_disks = !changes.remove_disks.is_empty() || !changes.detach_disks.is_empty();
    let alters_disks = grows_disks || removes_disks;
    if spec.template && alters_disks {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a \
             VM first"
        );
    }
    if spec.protection && removes_disks {
        fail!(Refused, "{name} is protected: turn its protection off first");
    }
    Ok(())
}

fn set_disk(draft: &mut Draft<'_>, DiskChange { disk, to }: &DiskChange) -> Result<()> {
    if to.storage.is_some() || to.size.is_some() || to.image.is_some() {
        fail!(
            Invalid,
            "the settings of {disk} include no storage or size: use --grow-disk or --move-disk"
        );
    }
    let position = disk_position(&draft.spec, disk)?;
    let current = draft.spec.disks.remove(position);
    draft.configure_and_add_disk(current, to)?;
    // The disk is now last. The order matters, because a new disk gets the bus of the first one.
    draft.spec.disks.sort_by_key(|disk| disk.index);
    Ok(())
}

fn grow_disk(draft: &mut Draft<'_>, growth: &DiskGrowth) -> Result<()> {
    let DiskGrowth { disk, size: requested, relative } = growth;
    let position = disk_position(&draft.spec, disk)?;
    let current = draft.spec.disks[position].chain.size;
    let bytes = if *relative { requested.0.saturating_add(current.0) } else { requested.0 };
    let size = ByteSize(bytes).aligned();
    if size < current {
        fail_at!(
            "size",
            Refused,
            "{disk} has {current}, and shrinking it to {size} would destroy data: give a \
             larger size, or one that starts with +"
        );
    }
    draft.check_disk_size(size)?;
    draft.spec.disks[position].chain.size = size;
    Ok(())
}

/// Removes a disk from the spec, or only detaches it if the running VM has it open.
fn remove_or_detach_disk(draft: &mut Draft<'_>, removed: &Disk, running_domain: Option<&Domain>) {
    draft.spec.disks.retain(|other| other.index != removed.index);
    if running_domain.is_some_and(|domain| domain.uses(removed)) {
        draft.spec.disks.push(Disk { is_detached: true, ..removed.clone() });
        let disk = removed.name();
        draft.warnings.push(format!(
            "{disk} is in use, so it is only detached and keeps its data: to delete it, remove it \
             again once the VM has released it"
        ));
    }
}

fn change_nics(draft: &mut Draft<'_>, changes: &VmChanges) -> Result<()> {
    let old_macs: Vec<String> = draft.spec.nics.iter().map(|nic| nic.mac.clone()).collect();
    for change in &changes.set_nets {
        let nic = remove_nic(&mut draft.spec, change.net.as_str())?;
        draft.connect_and_add_nic(nic, &change.to)?;
    }
    for net in &changes.remove_nets {
        remove_nic(&mut draft.spec, net)?;
    }
    for nic in &changes.add_nets {
        draft.add_nic(nic)?;
    }

    let has_new_mac = draft.spec.nics.iter().any(|nic| !old_macs.contains(&nic.mac));
    // A change to the cloud-init settings sets up all cards again.
    if draft.spec.cloud_init.is_some() && has_new_mac && !changes.changes_cloud_init() {
        draft.warnings.push(
            "cloud-init sets up network cards only at the first boot: after that, \
            configure a new card or MAC address inside the guest"
                .to_owned(),
        );
    }
    Ok(())
}

fn remove_nic(spec: &mut VmSpec, name: &str) -> Result<Nic> {
    let names: Vec<String> = spec.nics.iter().map(Nic::name).collect();
    let position = require_device(&names, name)?;
    Ok(spec.nics.remove(position))
}

fn set_boot_order(spec: &mut VmSpec, order: &[String]) -> Result<()> {
    let devices = bootable_devices(spec);
    for device in order {
        require_device(&devices, device)?;
    }
    let distinct: BTreeSet<&String> = order.iter().collect();
    if order.is_empty() || distinct.len() < order.len() {
        fail!(Invalid, "the boot order must name at least one device, and each only once");
    }
    spec.boot = order.to_vec();
    Ok(())
}

/// Drops the devices that are gone from the boot order. If the disks have changed and the order
/// names none of them, the first disk goes to its front.
pub(crate) fn repair_boot_order(spec: &mut VmSpec, old: &VmSpec) {
    let devices = bootable_devices(spec);
    spec.boot.retain(|device| devices.contains(device));

    let disks = attached_disk_names(spec);
    let disks_changed = disks != attached_disk_names(old);
    let boots_from_disk = spec.boot.iter().any(|device| disks.contains(device));
    if disks_changed
        && !boots_from_disk
        && let Some(first_disk) = disks.first()
    {
        spec.boot.insert(0, first_disk.clone());
    }
    if spec.boot.is_empty() {
        spec.boot.push(CDROM.to_owned());
    }
}

fn bootable_devices(spec: &VmSpec) -> Vec<String> {
    let mut devices = attached_disk_names(spec);
    devices.extend(spec.cd_drives().iter().map(CdDrive::name));
    devices.extend(spec.nics.iter().map(Nic::name));
    devices.extend(spec.pci_devices().map(|device| device.name.item()));
    devices
}

fn attached_disk_names(spec: &VmSpec) -> Vec<String> {
    spec.attached_disks().map(Disk::name).collect()
}

/// Returns the position of the disk with this name.
///
/// # Errors
/// The VM has no such disk.
pub fn disk_position(spec: &VmSpec, name: &str) -> Result<usize> {
    let names: Vec<String> = spec.disks.iter().map(Disk::name).collect();
    require_device(&names, name)
}

/// Returns the position of a device in `names`, or an error that lists the choices.
fn require_device(names: &[String], wanted: &str) -> Result<usize> {
    match names.iter().position(|name| name == wanted) {
        Some(position) => Ok(position),
        None if names.is_empty() => {
            fail!(NotFound, "the VM has no device {wanted:?}, and none of that kind")
        }
        None => {
            fail!(NotFound, "the VM has no device {wanted:?}: choose from {}", names.join(", "))
        }
    }
}
