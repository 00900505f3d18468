//! Plans a clone: a new VM whose disks are copies of those of its source, or are linked to them.
//!
//! A *linked* disk shares its unchanged data with the source's disk, so the source must be a
//! template, whose disks never change. The steps edit a [`Draft`] of the plan, and create nothing.

use peerage_guest::vm::hardware::HardwareSettings;
use peerage_guest::vm::{CloneOptions, CloudInitOptions, Firmware, Startup, VmId, VmName};

use super::change::repair_boot_order;
use super::disks::DiskContent;
use super::draft::{Draft, Plan};
use super::host::{PlanHost, host_facts};
use crate::cloud_init::CloudInit;
use crate::spec::{Disk, Nic, VmSpec};
use crate::{Result, fail};

/// Plans a clone.
///
/// # Errors
/// An option is invalid, or the host cannot or may not provide what the source has.
pub fn plan_clone(
    host: &dyn PlanHost,
    source: &VmSpec,
    name: &VmName,
    options: &CloneOptions,
) -> Result<Plan> {
    let is_linked = should_link_disks(source, options)?;

    let spec = VmSpec {
        id: host.new_id().cloned().unwrap_or_else(|| VmId::from_random(host.random())),
        name: name.to_string(),
        title: None,
        disks: Vec::new(),
        nics: Vec::new(),
        onboot: false,
        startup: Startup::default(),
        failover: None,
        lease_dir: None,
        firewall: source.firewall.of_clone(),
        protection: false,
        template: false,
        ..source.clone()
    };
    let mut draft = Draft::new(host, spec);
    draft.spec.platform.prepare_clone(host_facts(host))?;
    if source.platform.firmware != Firmware::Bios {
        draft.assign_nvram_path();
    }

    for disk in source.attached_disks() {
        let storage = options.storage.as_deref().or(disk.chain.volume.storage());
        let content = if is_linked {
            DiskContent::LinkedTo(&disk.chain)
        } else {
            DiskContent::CopyOf(&disk.chain)
        };
        let chain =
            draft.add_planned_volume(disk.index, storage, disk.chain.size.aligned(), content)?;
        draft.spec.disks.push(Disk { chain, ..disk.clone() });
    }
    clone_nics(&mut draft, source)?;
    draft.protect_vnets(&[]);
    draft.admit_inherited_devices(None);
    repair_boot_order(&mut draft.spec, source);

    if source.cloud_init.is_some() || options.cloud_init != CloudInitOptions::default() {
        draft.set_cloud_init(name, &options.cloud_init)?;
    }
    draft.place_built_in_devices(Some(source), &HardwareSettings::default())?;
    add_warnings(&mut draft, source, options);
    draft.finish()
}

/// Returns whether the clone gets linked disks, which is the default wherever they are possible.
fn should_link_disks(source: &VmSpec, options: &CloneOptions) -> Result<bool> {
    let can_link =
        source.template && options.storage.is_none() && source.attached_disks().all(can_link_to);
    let is_linked = options.linked.unwrap_or(can_link);
    if is_linked && !source.template {
        fail!(
            Refused,
            "only a template can have linked clones: make {} a template, or make a full clone",
            source.name
        );
    }
    Ok(is_linked)
}

fn can_link_to(disk: &Disk) -> bool {
    let is_on_one_storage =
        disk.chain.volume.storage().is_some() && disk.chain.outside_base().is_none();
    is_on_one_storage && disk.capabilities().has_linked_clones
}

/// Gives the clone the network cards of its source, with new MAC addresses.
fn clone_nics(draft: &mut Draft<'_>, source: &VmSpec) -> Result<()> {
    for nic in &source.nics {
        let nic = Nic { mac: draft.random_mac(), ..nic.clone() };
        draft.add_inherited_nic(nic)?;
    }
    Ok(())
}

fn add_warnings(draft: &mut Draft<'_>, source: &VmSpec, options: &CloneOptions) {
    let had_address = source.cloud_init.as_ref().is_some_and(CloudInit::has_fixed_address);
    if had_address && options.cloud_init.addresses.is_empty() {
        draft.warnings.push(
            "the clone uses DHCP, because it cannot share the fixed address of its source"
                .to_owned(),
        );
    }
    if draft.spec.cloud_init.is_none() {
        draft.warnings.push(
            "the source has no cloud-init settings, so the clone has the same host name, host \
             keys and fixed addresses until you change them"
                .to_owned(),
        );
    }
    if source.platform.tpm {
        draft.warnings.push(
            "the clone has a new TPM, so a disk that BitLocker has encrypted needs its recovery \
             key"
            .to_owned(),
        );
    }
}
