//! Plans the VM that a backup becomes.
//!
//! Whoever can write to the storage can forge a backup's spec, so every path is derived again and
//! the allowlist applies. Hardware that this host lacks is replaced, since the host may be the only
//! one that is left.
//!
//! A restore makes a new VM, or is *in place*: it replaces the disks and the hardware of an
//! existing VM. Throughout, `saved` is the spec in the backup, and `current` is the spec of the
//! existing VM, or `None` for a new one.

use std::collections::BTreeMap;

use peerage_guest::vm::{Firmware, NicOptions, RestoreOptions, VmId, VmName};

use super::disks::DiskContent;
use super::draft::{DISKS_MAX, Draft, NICS_MAX, Plan};
use super::host::PlanHost;
use crate::cloud_init::CloudInit;
use crate::paths::is_firmware_path;
use crate::spec::{Chain, Disk, Nic, VmSpec};
use crate::{Result, fail};

/// A backup, as far as the plan needs it.
pub struct RestoreSource<'a> {
    /// The spec in its manifest.
    pub spec: &'a VmSpec,
    /// The files of each disk, by index.
    pub chains: &'a BTreeMap<u8, Chain>,
    /// Returns whether the host has a file.
    pub has_file: &'a dyn Fn(&str) -> bool,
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
    let identity = match current {
        Some(_) if options.name.is_some() => {
            fail!(Invalid, "a VM that is restored in place keeps its name")
        }
        Some(current) => current.clone(),
        None => new_identity(host, saved, options)?,
    };

    let platform = saved.platform.clone();
    let boot = saved.boot.clone();
    let mut draft = Draft::new(
        host,
        VmSpec { platform, boot, disks: Vec::new(), nics: Vec::new(), ..identity },
    );
    let replacements = draft.spec.platform.prepare_restore(host.capabilities(), host.limits())?;
    draft.warnings.extend(replacements);
    keep_or_reset_firmware(&mut draft, source, current)?;

    let current_disks: &[Disk] = match current {
        Some(current) => &current.disks,
        None => &[],
    };
    restore_disks(&mut draft, source, current_disks, options)?;
    detach_other_disks(&mut draft, source, current_disks)?;
    restore_nics(&mut draft, saved, current, options)?;

    if draft.spec.template && options.start {
        fail!(
            Invalid,
            "{} is a template, which cannot start: clone it with `peerage guest clone`",
            draft.spec.name
        );
    }
    draft.finish()
}

/// Plans a new volume for each disk of the backup.
fn restore_disks(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current_disks: &[Disk],
    options: &RestoreOptions,
) -> Result<()> {
    for disk in &source.spec.disks {
        let backup = &source.chains[&disk.index];
        let current_storage = current_disks
            .iter()
            .filter(|current| is_same_disk(current, disk))
            .find_map(|current| current.chain.volume.storage());
        let saved_storage = disk.chain.volume.storage();
        let storage = options.storage.as_deref().or(current_storage).or(saved_storage);
        let is_default_storage = storage.is_some() && options.storage.is_none();

        match draft.add_planned_volume(
            disk.index,
            storage,
            backup.size,
            DiskContent::CopyOf(backup),
        ) {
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

/// Keeps the VM's disks that are not in the backup, as detached disks.
fn detach_other_disks(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current_disks: &[Disk],
) -> Result<()> {
    let is_in_backup =
        |disk: &Disk| source.spec.disks.iter().any(|saved| is_same_disk(saved, disk));
    let other_disks = current_disks.iter().filter(|disk| !is_in_backup(disk));
    let (to_rename, with_free_name): (Vec<&Disk>, Vec<&Disk>) =
        other_disks.partition(|disk| source.chains.contains_key(&disk.index));

    // The disks that can keep their names come first, so that no renamed disk takes such a name.
    for disk in with_free_name.into_iter().chain(to_rename) {
        let old = disk.name();
        let new = draft.add_detached_disk(disk)?;
        let warning = if old == new {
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
    if !(disks_match_files && are_disks_valid && are_nics_valid) {
        fail!(Refused, "the backup has devices that peerage does not support");
    }
    Ok(())
}

/// Returns the saved spec with the UUID, the name and the options of a new VM.
fn new_identity(host: &dyn PlanHost, saved: &VmSpec, options: &RestoreOptions) -> Result<VmSpec> {
    let id = VmId::from_random(host.random());
    let name = match &options.name {
        Some(name) => name.to_string(),
        None => match saved.name.parse::<VmName>() {
            Ok(name) => name.to_string(),
            Err(why) => fail!(Invalid, "{why}"),
        },
    };
    let cloud_init = if saved.template {
        // The clones of a template still have their first boot ahead.
        saved.cloud_init.clone()
    } else {
        saved.cloud_init.clone().map(CloudInit::restored)
    };
    Ok(VmSpec { id, name, cd: None, onboot: false, protection: false, cloud_init, ..saved.clone() })
}

/// Keeps the backup's firmware build if the host has it. Otherwise the plan has no loader, and does
/// not take the UEFI variables from the backup.
fn keep_or_reset_firmware(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current: Option<&VmSpec>,
) -> Result<()> {
    let platform = &mut draft.spec.platform;
    if platform.firmware == Firmware::Bios {
        platform.clear_firmware_files();
        return Ok(());
    }
    if !draft.host.capabilities().uefi {
        fail!(Refused, "this node has no UEFI firmware: install the package ovmf (edk2-ovmf)");
    }

    let is_installed =
        platform.firmware_paths().all(|path| is_firmware_path(path) && (source.has_file)(path));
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

/// Connects the backup's network cards, and drops the cards that the VM lacks from the boot order.
fn restore_nics(
    draft: &mut Draft<'_>,
    saved: &VmSpec,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<()> {
    if options.network.as_deref() != Some("none") {
        for nic in &saved.nics {
            restore_nic(draft, nic, current, options)?;
        }
    }

    let nic_names: Vec<String> = draft.spec.nics.iter().map(Nic::name).collect();
    draft.spec.boot.retain(|device| !device.starts_with("net") || nic_names.contains(device));
    if current.is_none() && !nic_names.is_empty() {
        draft.warnings.push(
            "the VM has new MAC addresses, but the host name and fixed IP addresses of its \
             original: do not run both on one network"
                .to_owned(),
        );
    }
    Ok(())
}

fn restore_nic(
    draft: &mut Draft<'_>,
    nic: &Nic,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<()> {
    // A card that the VM already has is kept unchecked. A VM that was defined outside peerage may
    // be on a network that the allowlist would refuse.
    if options.network.is_none() && current.is_some_and(|current| current.nics.contains(nic)) {
        draft.spec.nics.push(nic.clone());
        return Ok(());
    }

    // A VM that is restored in place keeps the MAC addresses of the backup.
    let mut restored = nic.clone();
    if current.is_none() {
        restored.mac = draft.random_mac();
    }

    if let Some(network) = options.network.clone() {
        if let Some(tag) = nic.tag {
            draft.warnings.push(format!(
                "{} loses its VLAN tag {tag}: `peerage guest set` can set one",
                nic.name()
            ));
        }
        return draft
            .connect_and_add_nic(restored, &NicOptions { network, ..NicOptions::default() });
    }

    let saved_connection =
        NicOptions { network: nic.network.clone(), tag: nic.tag, ..NicOptions::default() };
    draft.connect_and_add_nic(restored, &saved_connection).map_err(|why| {
        why.kind.error(format_args!("{why}; --net connects the VM to another network, or to none"))
    })
}
