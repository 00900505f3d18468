//! Derives the spec that the VM of a dead host gets here, from the untrusted record on its storage.
//!
//! The checks are those of a stopped VM's migration. But nobody can change the VM on its former
//! host, so the hardware that this host cannot provide is reduced or left out, with a warning.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{CheckResult, MigrationChecks, TakeoverOptions, is_domain_name};

use super::checklist::Checklist;
use super::disks::check_disk_size;
use super::hardware::{Hardware, find_cd_image, localize_hardware};
use super::inputs::{ArrivalHost, Offer};
use crate::paths::{is_firmware_path, is_plain_path};
use crate::plan::{DISKS_MAX, PlanHost, admit_existing, bridge_of, repair_boot_order};
use crate::spec::{DEFAULT_MTU, Disk, FileRef, Nic, Platform, VmSpec, Volume};
use crate::{Result, fail, fail_at};

/// Returns the spec for this host, and the warnings. `volumes` has this host's volume for the index
/// of each disk that was found.
///
/// # Errors
/// The spec is invalid, or this host cannot or may not run it.
pub fn plan_takeover(
    host: &dyn ArrivalHost,
    recorded: &VmSpec,
    volumes: &BTreeMap<u8, Volume>,
    options: &TakeoverOptions,
) -> Result<(VmSpec, Vec<String>)> {
    let plan_host = host.plan_host();
    let mut spec = recorded.clone();
    if let Some(name) = &options.name {
        spec.name = name.to_string();
    }
    check_text(&spec)?;
    let mut warnings =
        spec.platform.prepare_restore(plan_host.capabilities(), plan_host.limits())?;

    // A missing disk or network fails the takeover, unless the user does without it.
    let mut missing = localize_disks(plan_host, &mut spec, volumes)?;
    for mut nic in std::mem::take(&mut spec.nics) {
        warnings.extend(fit_unset_mtu(plan_host, &mut nic));
        if can_connect(plan_host, &nic) {
            spec.nics.push(nic);
        } else {
            missing.push(format!("{} ({:.64})", nic.name(), nic.network));
        }
    }
    if !missing.is_empty() {
        let devices = missing.join(", ").escape_debug().to_string();
        if !options.skip_missing {
            fail_at!(
                "skip_missing",
                Refused,
                "this node cannot provide {devices}: a disk needs its volume on an active storage \
                 of this node, and a network card its network; provide them, choose another node, \
                 or leave those devices out with --skip-missing"
            );
        }
        warnings.push(format!("the VM is recovered without {devices}"));
    }

    warnings.extend(admit_devices(plan_host, &mut spec, options)?);
    warnings.extend(reset_missing_firmware(plan_host, &mut spec.platform, options)?);
    repair_boot_order(&mut spec, recorded);

    // The drives are empty during the checks, because a missing image would fail those.
    let recorded_cds: Vec<Option<FileRef>> = spec.cd_contents().map(Option::take).collect();
    warnings.extend(check_hardware(host, &mut spec)?);
    for (cd, recorded_cd) in spec.cd_contents().zip(recorded_cds) {
        let Some(recorded_cd) = recorded_cd else { continue };
        *cd = find_cd_image(plan_host, &recorded_cd.label()).map(|image| image.file);
        if cd.is_none() {
            warnings.push("this node lacks the VM's CD image, so the drive is empty".to_owned());
        }
    }
    warnings.dedup();
    Ok((spec, warnings))
}

/// Takes out the host devices that the user could not add here, and returns warnings about them.
fn admit_devices(
    host: &dyn PlanHost,
    spec: &mut VmSpec,
    options: &TakeoverOptions,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for device in spec.devices.clone() {
        let Err(why) = admit_existing(host, &device) else { continue };
        let name = &device.name;
        if !options.skip_missing {
            fail_at!(
                "skip_missing",
                Refused,
                "{why}; --skip-missing recovers the VM without the device {name}"
            );
        }
        warnings.push(format!("the device {name} is left out: {why}"));
        spec.retain_devices(|other| other.name != *name);
    }
    Ok(warnings)
}

/// Lets libvirt choose the firmware if this host lacks the VM's build, and returns a warning.
fn reset_missing_firmware(
    host: &dyn PlanHost,
    platform: &mut Platform,
    options: &TakeoverOptions,
) -> Result<Option<String>> {
    let missing =
        platform.firmware_paths().find(|path| is_firmware_path(path) && !host.has_file(path));
    let Some(path) = missing.cloned() else { return Ok(None) };
    if !options.skip_missing {
        fail_at!(
            "skip_missing",
            Refused,
            "this node lacks the firmware {path}, to which the VM's UEFI variables belong: install \
             it, choose another node, or discard the variables with --skip-missing"
        );
    }
    platform.clear_firmware_files();
    Ok(Some(format!(
        "this node lacks the firmware {path}, so the UEFI variables are reset: you may have to add \
         the boot entry again"
    )))
}

/// Checks the text that libvirt or the cloud-init disk would refuse only after the takeover.
fn check_text(spec: &VmSpec) -> Result<()> {
    let name = &spec.name;
    if !is_domain_name(name) {
        fail_at!("name", Refused, "the VM's record has an invalid name: choose one with --name");
    }
    if let Some(cloud_init) = &spec.cloud_init
        && cloud_init.seed_image(&spec.id, &[]).is_err()
    {
        fail!(Refused, "{name} has settings that the target does not accept");
    }
    Ok(())
}

/// Gives each disk this host's paths. Takes out the disks without a volume, and describes them.
fn localize_disks(
    host: &dyn PlanHost,
    spec: &mut VmSpec,
    volumes: &BTreeMap<u8, Volume>,
) -> Result<Vec<String>> {
    let mut indexes = BTreeSet::new();
    let mut missing = Vec::new();
    for mut disk in std::mem::take(&mut spec.disks) {
        let name = disk.name();
        if !indexes.insert(disk.index) || !is_valid(&disk) {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        check_disk_size(host, &disk)?;
        let Some(volume) = volumes.get(&disk.index) else {
            missing.push(format!("{name} ({:.64})", disk.chain.volume.storage_label()));
            continue;
        };

        // A file of that name on the storage would be another one.
        if let Some(base) = disk.chain.outside_base() {
            missing.push(format!("{name} ({:.200})", base.path()));
            continue;
        }

        disk.chain.volume = volume.clone();
        match volume {
            Volume::File(file) => {
                for base in &mut disk.chain.bases {
                    base.file.dir = file.dir.clone();
                }
            }
            Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_) => {
                disk.chain.format = volume.capabilities().format;
                disk.chain.bases.clear();
            }
        }
        spec.disks.push(disk);
    }
    Ok(missing)
}

fn is_valid(disk: &Disk) -> bool {
    disk.index < DISKS_MAX
        && disk.has_valid_settings()
        && disk.chain.bases.iter().all(|base| is_plain_path(&base.file.file))
}

/// Gives an adopted card without an MTU that of its bridge, if that is below the default. The bridge
/// of its dead host may have had the same. Returns a warning if it does.
fn fit_unset_mtu(host: &dyn PlanHost, nic: &mut Nic) -> Option<String> {
    let mtu = bridge_of(host, nic).ok()?.mtu;
    if nic.mtu.is_some() || mtu >= DEFAULT_MTU {
        return None;
    }
    nic.mtu = Some(mtu);
    let name = nic.name();
    Some(format!("{name} gets the MTU {mtu} of its network: check that the guest uses it"))
}

fn can_connect(host: &dyn PlanHost, nic: &Nic) -> bool {
    let Ok(bridge) = bridge_of(host, nic) else { return false };
    let allows_tag = nic.tag.is_none() || bridge.is_vlan_aware;
    allows_tag && nic.mtu.unwrap_or(DEFAULT_MTU) <= bridge.mtu
}

/// Runs a migration's checks of the hardware, and returns their warnings.
fn check_hardware(host: &dyn ArrivalHost, spec: &mut VmSpec) -> Result<Vec<String>> {
    let offer = Offer::of_stopped_vm(spec.clone());
    let mut checklist = Checklist::default();
    localize_hardware(host, &offer, spec, Hardware::OnArrival, &mut checklist);
    let results = MigrationChecks { checks: checklist.into_vec(), free_memory: None };
    if let Some(why) = results.failure() {
        fail!(Refused, "{why}");
    }
    let warnings = results.checks.into_iter().filter(|check| check.result == CheckResult::Warning);
    Ok(warnings.map(|check| check.message).collect())
}
