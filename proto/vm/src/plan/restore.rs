//! Plans the VM that a backup becomes.
//!
//! Nothing is restored here. The steps edit a [`Draft`], which collects the VM's new spec (its
//! stored description), the volumes to create and the warnings for the user.
//!
//! Whoever can write to the storage can forge a backup's spec. So every path is derived again, and
//! only the storages and networks that root allows are used. Hardware that this host lacks is
//! replaced, since the host may be the only one that is left.
//!
//! A restore makes a new VM, or is *in place*: it replaces the disks and the hardware of an
//! existing VM. Throughout, `saved` is the spec in the backup, and `current` is the spec of the
//! existing VM, or `None` for a new one.

use std::collections::BTreeMap;

use peerage_guest::vm::{Firmware, NicOptions, RestoreOptions, Startup, VmId, is_domain_name};

use super::change::repair_boot_order;
use super::disks::DiskContent;
use super::draft::{Draft, Plan};
use super::host::PlanHost;
use crate::paths::is_firmware_path;
use crate::spec::{Chain, DISKS_MAX, Disk, NICS_MAX, Nic, VmSpec};
use crate::{Result, fail};

/// A backup, as far as the plan needs it.
pub struct RestoreSource<'a> {
    /// The spec in its manifest.
    pub spec: &'a VmSpec,
    /// The files of each disk, by index.
    pub chains: &'a BTreeMap<u8, Chain>,
}

/// Plans a new VM, or the replacement of `current`.
///
/// # Errors
/// The backup is invalid, or the host cannot or may not provide what it needs.
pub fn plan_restore(
    host: &dyn PlanHost,
    source: &RestoreSource<'_>,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<Plan> {
    let saved = source.spec;
    check_saved_devices(source)?;

    let spec = initial_spec(host, saved, current, options)?;
    let mut draft = Draft::new(host, spec);
    let hardware_warnings =
        draft.spec.platform.prepare_restore(host.capabilities(), host.limits())?;
    draft.warnings.extend(hardware_warnings);
    if current.is_none() && draft.spec.id == saved.id && saved.failover.is_some() {
        draft.warnings.push(format!(
            "failover is off: turn it on again with `peerage guest set {name} --failover true`",
            name = draft.spec.name
        ));
    }
    keep_or_reset_firmware(&mut draft, current)?;

    let current_disks = current.map(|current| &current.disks[..]).unwrap_or_default();
    restore_disks(&mut draft, source, current_disks, options)?;
    restore_nics(&mut draft, saved, current, options)?;
    if draft.spec.id != saved.id && current.is_none() {
        draft.protect_vnets(&[]);
    }
    draft.admit_inherited_devices(current);
    keep_other_disks(&mut draft, source, current_disks)?;
    // The order may name a disk that is excluded from backups, or a card that is left out.
    // With itself as the old spec, the disks count as unchanged, so none is added to the order.
    let restored = draft.spec.clone();
    repair_boot_order(&mut draft.spec, &restored);

    if draft.spec.template && options.start {
        fail!(
            Invalid,
            "{} is a template, which cannot start: clone it with `peerage guest clone`",
            draft.spec.name
        );
    }
    draft.finish()
}

/// Returns the spec that the plan starts from. It has the backup's platform (memory, processor and
/// firmware) and boot order, but no disks or network cards yet.
fn initial_spec(
    host: &dyn PlanHost,
    saved: &VmSpec,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<VmSpec> {
    if current.is_some() && options.name.is_some() {
        fail!(Invalid, "a VM that is restored in place keeps its name");
    }
    let mut spec = match current {
        Some(current) => current.clone(),
        None => new_vm_spec(host, saved, options)?,
    };
    spec.platform = saved.platform.clone();
    spec.platform.renew_generation_id(host.random());
    // Only root can open a port, by adopting a VM.
    spec.platform.settings.spice_port =
        current.and_then(|current| current.platform.settings.spice_port);

    // The drives are those of the backup, but it has no images for them.
    spec.cd_port.clone_from(&saved.cd_port);
    spec.further_cds.clone_from(&saved.further_cds);
    let current_drives = current.map(VmSpec::cd_drives).unwrap_or_default();
    for drive in &mut spec.further_cds {
        let same_drive = current_drives.iter().find(|other| other.index == drive.index);
        drive.image = same_drive.and_then(|other| other.image.clone());
    }

    spec.boot.clone_from(&saved.boot);
    spec.devices.clone_from(&saved.devices);
    spec.disks.clear();
    spec.nics.clear();
    Ok(spec)
}

/// Returns the saved spec with the UUID, the name and the options of a new VM. With the saved UUID,
/// the VM comes back as itself, and otherwise as a copy.
fn new_vm_spec(host: &dyn PlanHost, saved: &VmSpec, options: &RestoreOptions) -> Result<VmSpec> {
    let id = match host.new_id() {
        Some(id) if id.is_container() => fail!(Invalid, "{id} is not the UUID of a VM"),
        Some(id) => id.clone(),
        None => VmId::from_random(host.random()),
    };
    let name = match &options.name {
        Some(name) => name.to_string(),
        None if is_domain_name(&saved.name) => saved.name.clone(),
        None => fail!(Invalid, "the backup has an invalid name: give the new VM another one"),
    };
    if id == saved.id {
        let onboot = saved.onboot && !saved.template;
        return Ok(VmSpec {
            name,
            cd: None,
            onboot,
            failover: None,
            lease_dir: None,
            ..saved.clone()
        });
    }

    let cloud_init = if saved.template {
        // The clones of a template have yet to boot, so they need the whole setup.
        saved.cloud_init.clone()
    } else {
        // The guest is already set up, so cloud-init must not repeat that.
        saved.cloud_init.clone().map(|settings| settings.restored(&saved.id))
    };
    Ok(VmSpec {
        id,
        name,
        cd: None,
        onboot: false,
        startup: Startup::default(),
        failover: None,
        lease_dir: None,
        firewall: saved.firewall.of_clone(),
        protection: false,
        cloud_init,
        ..saved.clone()
    })
}

/// Plans a new volume for each disk of the backup.
fn restore_disks(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current_disks: &[Disk],
    options: &RestoreOptions,
) -> Result<()> {
    for disk in &source.spec.disks {
        let storage = options.storage.as_deref().or(default_storage(disk, current_disks));
        let is_default_storage = storage.is_some() && options.storage.is_none();

        let backup_files = &source.chains[&disk.index];
        let content = DiskContent::CopyOf(backup_files);
        match draft.add_planned_volume(disk.index, storage, backup_files.size, content) {
            Ok(chain) => draft.spec.disks.push(Disk { chain, ..disk.clone() }),
            Err(why) if is_default_storage => {
                let message = format!("{why}; --storage restores the disks to another storage");
                return Err(why.kind.error(message));
            }
            Err(why) => return Err(why),
        }
    }
    Ok(())
}

/// Returns the storage that a disk is on now, or else the one that it was on when it was backed up.
fn default_storage<'d>(saved_disk: &'d Disk, current_disks: &'d [Disk]) -> Option<&'d str> {
    for current_disk in current_disks {
        if is_same_disk(current_disk, saved_disk)
            && let Some(storage) = current_disk.chain.volume.storage()
        {
            return Some(storage);
        }
    }
    saved_disk.chain.volume.storage()
}

/// Keeps the VM's disks that are not in the backup, or are excluded from backups. They are detached,
/// unless they are excluded and still have their place.
fn keep_other_disks(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current_disks: &[Disk],
) -> Result<()> {
    let mut with_free_name = Vec::new();
    let mut to_rename = Vec::new();
    for disk in current_disks {
        let is_in_backup = source.spec.disks.iter().any(|saved| is_same_disk(saved, disk));
        // No later backup has the data of an excluded disk, so an earlier one must not replace it.
        if is_in_backup && disk.settings.backup {
            continue;
        }
        // A disk is named after its index, which a different disk in the backup may have too.
        let is_name_taken = source.chains.contains_key(&disk.index);
        if is_name_taken {
            to_rename.push(disk);
        } else {
            with_free_name.push(disk);
        }
    }

    // The disks that can keep their names come first, so that no renamed disk takes such a name.
    for disk in with_free_name.into_iter().chain(to_rename) {
        let old = disk.name();
        let is_excluded = !disk.settings.backup;
        let is_detached = disk.is_detached || !is_excluded;
        let new = draft.add_existing_disk(Disk { is_detached, ..disk.clone() })?;
        let warning = if draft.spec.attached_disks().any(|disk| disk.name() == new) {
            format!("{old} is excluded from backups, so it keeps its current data")
        } else if source.spec.disks.iter().any(|saved| is_same_disk(saved, disk)) {
            format!(
                "{old} was excluded from backups after this one, so its current data is kept as \
                 the detached {new}"
            )
        } else if old == new {
            format!("{old} is not in the backup, so it is detached and keeps its data")
        } else {
            format!(
                "{old} is not the disk of that name in the backup, so it is detached as {new} and \
                 keeps its data"
            )
        };
        draft.warnings.push(warning);
    }
    Ok(())
}

/// Compares the random `instance` too, because a new disk can reuse the index of a removed one.
fn is_same_disk(a: &Disk, b: &Disk) -> bool {
    a.index == b.index && a.instance == b.instance
}

fn check_saved_devices(source: &RestoreSource<'_>) -> Result<()> {
    let VmSpec { disks, nics, .. } = source.spec;
    let disks_match_files = disks.iter().map(|disk| &disk.index).eq(source.chains.keys());
    let are_disks_valid =
        disks.iter().all(|disk| disk.index < DISKS_MAX && disk.has_valid_settings());
    let are_nics_valid = nics.is_sorted_by(|a, b| a.index < b.index)
        && nics.iter().all(|nic| nic.index < NICS_MAX && nic.has_valid_settings());
    let is_hardware_valid = source.spec.check_hardware().is_ok();
    if !(disks_match_files && are_disks_valid && are_nics_valid && is_hardware_valid) {
        fail!(Refused, "the backup has devices that peerage does not support");
    }
    Ok(())
}

/// Keeps the backup's build of the UEFI firmware if the host has it. The saved UEFI variables
/// (`nvram`) fit only that build, so they are reset if the host lacks it.
fn keep_or_reset_firmware(draft: &mut Draft<'_>, current: Option<&VmSpec>) -> Result<()> {
    let platform = &mut draft.spec.platform;
    if platform.firmware == Firmware::Bios {
        platform.clear_firmware_files();
        return Ok(());
    }
    draft.host.capabilities().check_uefi()?;

    let is_installed =
        platform.firmware_paths().all(|path| is_firmware_path(path) && draft.host.has_file(path));
    if !is_installed || platform.unsupported_firmware_format().is_some() {
        platform.clear_firmware_files();
        draft.warnings.push(
            "this node lacks the firmware build of the backup, so the UEFI variables are reset: \
             you may have to add the boot entry again"
                .to_owned(),
        );
    }

    draft.assign_nvram_path();
    // A VM that is restored in place keeps the path of its variables.
    if let Some(current) = current
        && let Some(current_nvram) = &current.platform.nvram
        && let Some(nvram) = &mut draft.spec.platform.nvram
    {
        nvram.path.clone_from(&current_nvram.path);
    }
    Ok(())
}

/// Connects the backup's network cards.
fn restore_nics(
    draft: &mut Draft<'_>,
    saved: &VmSpec,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<()> {
    let wants_nics = options.network.as_deref() != Some("none");
    if wants_nics {
        for nic in &saved.nics {
            restore_nic(draft, nic, saved, current, options)?;
        }
    }

    if current.is_none() && draft.spec.id != saved.id && !draft.spec.nics.is_empty() {
        draft.warnings.push(
            "the VM has new MAC addresses, but the host name and fixed IP addresses of its \
             original: do not run both on one network"
                .to_owned(),
        );
    }
    Ok(())
}

/// Adds a card of the backup, on the network that the user has chosen or else on its saved network.
fn restore_nic(
    draft: &mut Draft<'_>,
    nic: &Nic,
    saved: &VmSpec,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<()> {
    // A card that the VM already has is kept unchecked. A VM that was defined outside peerage may
    // be on a network that root does not allow for new cards.
    let vm_has_nic = current.is_some_and(|current| current.nics.contains(nic));
    if vm_has_nic && options.network.is_none() {
        draft.spec.nics.push(nic.clone());
        return Ok(());
    }

    // Only a copy gets new MAC addresses.
    let mut restored = nic.clone();
    if current.is_none() && draft.spec.id != saved.id {
        restored.mac = draft.random_mac();
    }

    if let Some(network) = options.network.clone() {
        if let Some(tag) = nic.tag {
            draft.warnings.push(format!(
                "{} loses its VLAN tag {tag}: `peerage guest set` can set one",
                nic.name()
            ));
        }
        let connection = NicOptions { network, ..NicOptions::default() };
        return draft.connect_and_add_nic(restored, &connection);
    }

    draft.add_inherited_nic(restored).map_err(|why| {
        why.kind.error(format_args!("{why}; --net connects the VM to another network, or to none"))
    })
}
