//! Plans a change of a container, and its rollback to a snapshot.
//!
//! Each step takes the options that it applies out of `rest`. Whatever remains is only for VMs, and
//! is refused.

use std::mem::take;

use peerage_guest::vm::{ByteSize, DiskGrowth, DiskMove, VmChanges, printable};

use super::plan::{ContainerHost, Draft, Plan, normalize_path, take_settings};
use super::plan_copy::NewMacs;
use super::spec::{Card, ContainerSpec, DISK_NAME};
use super::unsupported::refuse_rest;
use crate::plan::normalize_notes;
use crate::{Result, fail, fail_at};

/// Plans a change. A new storage in the result means that the root file system moves.
///
/// # Errors
/// A change is invalid, is only for VMs, or is not allowed on the host.
pub fn plan_change(
    host: &dyn ContainerHost,
    current: &ContainerSpec,
    changes: &VmChanges,
) -> Result<Plan> {
    // `force` only discards changes made with virsh, so it is ignored here and not refused.
    let mut rest = VmChanges { force: false, ..changes.clone() };
    let mut draft = Draft::of(host, current.clone());
    change_options(&mut draft, &mut rest)?;
    for growth in take(&mut rest.grow_disks) {
        grow_disk(&mut draft, &growth)?;
    }
    for DiskMove { disk, storage } in take(&mut rest.move_disks) {
        check_disk_name(&disk)?;
        draft.spec.root.location = host.location(&storage)?;
        draft.spec.root.storage = storage;
        if draft.spec.root.location == current.root.location {
            fail!(Invalid, "{disk} is already on that storage");
        }
    }
    change_cards(&mut draft, &mut rest)?;
    draft.protect_vnets(&current.cards);
    draft.spec.firewall = changes.applied_to(draft.spec.firewall);
    (rest.firewall, rest.anti_spoofing, rest.router) = (None, None, None);
    change_host_access(&mut draft, &mut rest)?;

    let settings = take_settings(&mut rest.cloud_init);
    let cleared = take(&mut rest.clear_cloud_init);
    refuse_rest(&rest.cloud_init)?;
    refuse_rest(&rest)?;
    if changes.changes_cloud_init() {
        let name = &draft.spec.name;
        draft.spec.settings = current.settings.changed(name, &settings, &cleared, host.random())?;
        for gateway in draft.spec.settings.lost_gateways(&current.settings) {
            draft.warnings.push(format!(
                "the gateway {gateway} is not in the new subnet, so the container has none: add \
                 --gateway"
            ));
        }
    }
    draft.finish()
}

/// Plans the container as it was at a snapshot. It keeps its name, its disk, its login and its
/// options.
///
/// # Errors
/// The host lacks a network of that time, or no longer allows that much memory.
pub fn plan_rollback(
    host: &dyn ContainerHost,
    current: &ContainerSpec,
    saved: &ContainerSpec,
) -> Result<Plan> {
    let mut draft = Draft::of(host, current.clone());
    draft.spec.cards.clear();
    draft.spec.mounts.clear();
    draft.spec.devices.clear();
    draft.spec.nesting = false;
    draft.inherit_resources(saved.memory, saved.cores)?;
    draft.inherit_cards(saved, None, NewMacs::No)?;
    draft.inherit_host_access(saved, Some(current));
    draft.spec.settings = saved.settings.with_login_of(&current.settings);
    // The snapshot's files are unknown, and may need the range of IDs that they had.
    draft.spec.has_high_ids |= !saved.has_own_ids() && draft.spec.mounts.is_empty();
    draft.finish()
}

fn change_options(draft: &mut Draft<'_>, rest: &mut VmChanges) -> Result<()> {
    if let Some(memory) = rest.memory.take() {
        draft.set_memory(memory)?;
    }
    if let Some(cores) = rest.cores.take() {
        draft.set_cores(cores)?;
    }
    let spec = &mut draft.spec;
    if let Some(name) = rest.name.take() {
        spec.name = name.to_string();
    }
    if let Some(notes) = rest.notes.take() {
        spec.notes = normalize_notes(&notes)?;
    }
    spec.startup = rest.startup.take().unwrap_or(spec.startup);
    spec.protection = rest.protection.take().unwrap_or(spec.protection);
    spec.template = rest.template.take().unwrap_or(spec.template);
    spec.onboot = rest.onboot.take().unwrap_or(spec.onboot && !spec.template);
    Ok(())
}

fn grow_disk(draft: &mut Draft<'_>, growth: &DiskGrowth) -> Result<()> {
    check_disk_name(&growth.disk)?;
    let current = draft.spec.root.size;
    let size = if growth.relative {
        ByteSize(current.0.saturating_add(growth.size.0))
    } else {
        growth.size
    };
    if size < current {
        fail_at!("size", Invalid, "the disk has {current}, and cannot shrink");
    }
    draft.set_size(size)
}

fn check_disk_name(name: &str) -> Result<()> {
    // Proxmox VE calls it `rootfs`.
    if name != DISK_NAME && name != "rootfs" {
        fail!(NotFound, "a container has only the disk {DISK_NAME}");
    }
    Ok(())
}

fn change_cards(draft: &mut Draft<'_>, rest: &mut VmChanges) -> Result<()> {
    let old = first_card(&draft.spec);
    for name in take(&mut rest.remove_nets) {
        remove_card(&mut draft.spec, &name)?;
    }
    for change in take(&mut rest.set_nets) {
        let card = remove_card(&mut draft.spec, &change.net)?;
        draft.connect(card, &change.to)?;
    }
    for options in take(&mut rest.add_nets) {
        draft.add_card(&options)?;
    }

    if let Some(new) = first_card(&draft.spec)
        && draft.spec.settings.has_fixed_address()
        && old.is_some_and(|old| old != new)
    {
        let warning = format!("the fixed address moves to {new}, which is now the first card");
        draft.warnings.push(warning);
    }
    Ok(())
}

fn first_card(spec: &ContainerSpec) -> Option<String> {
    spec.cards.iter().min_by_key(|card| card.index).map(Card::name)
}

fn remove_card(spec: &mut ContainerSpec, name: &str) -> Result<Card> {
    let Some(position) = spec.cards.iter().position(|card| card.name() == name) else {
        let name = printable(name);
        fail!(NotFound, "the container has no card {name:?}: see `peerage guest hardware`");
    };
    Ok(spec.cards.remove(position))
}

fn change_host_access(draft: &mut Draft<'_>, rest: &mut VmChanges) -> Result<()> {
    match rest.nesting.take() {
        Some(true) if !draft.spec.nesting => draft.enable_nesting()?,
        Some(false) => draft.spec.nesting = false,
        Some(true) | None => {}
    }
    for path in take(&mut rest.remove_mounts) {
        let path = normalize_path(&path)?;
        if !draft.spec.mount_paths().contains(&path) {
            fail_at!(
                "mounts",
                NotFound,
                "the container has no directory of the host at {path}: see `peerage guest hardware`"
            );
        }
        draft.spec.mounts.retain(|mount| mount.path != path);
    }
    for mount in take(&mut rest.add_mounts) {
        draft.add_mount(&mount)?;
    }
    for name in take(&mut rest.remove_devices) {
        draft.remove_device(&name)?;
    }
    for device in take(&mut rest.add_devices) {
        draft.add_requested_device(&device)?;
    }
    Ok(())
}
