//! Plans a new VM from the user's options, and the defaults for its operating system.
//!
//! Nothing is created here. The steps edit a [`Draft`], which collects the VM's spec (its stored
//! description), the volumes to create and the warnings for the user.

use peerage_guest::vm::hardware::{Bus, CardModel};
use peerage_guest::vm::{CdOptions, CloudInitOptions, Firmware, OsType, VmId, VmName, VmOptions};

use super::disks::DiskContent;
use super::draft::{Draft, EMULATION_WARNING, Plan};
use super::host::{PlanHost, host_facts};
use crate::spec::{CDROM, Chain, Platform, VmSpec};
use crate::{Result, fail};

/// Plans a VM.
///
/// # Errors
/// An option is invalid, or the host cannot or may not provide it.
pub fn plan_creation(host: &dyn PlanHost, name: &VmName, options: &VmOptions) -> Result<Plan> {
    let id = host.new_id().cloned().unwrap_or_else(|| VmId::from_random(host.random()));
    let platform = Platform::new(options, host_facts(host))?;
    let mut spec = VmSpec::new(id, name.to_string(), platform);
    // The firmware skips an empty disk, so the CD boots only until a system is installed.
    spec.boot = vec!["disk0".to_owned(), CDROM.to_owned()];
    spec.onboot = options.onboot;

    let mut draft = Draft::new(host, spec);
    if draft.spec.platform.firmware != Firmware::Bios {
        draft.assign_nvram_path();
    }
    draft.select_firmware(&options.hardware)?;
    draft.check_cpu_flags(&options.hardware)?;

    draft.reserve_addresses(&options.disks, options.nets.iter().flatten());
    // A user who names an address or a controller lays out the buses.
    if !draft.has_requested_addresses() && options.hardware.pci_controllers.is_none() {
        draft.spec.add_hotplug_bridge();
    }
    if options.diskless && options.disks.is_empty() && options.image.is_none() {
        draft.spec.boot = vec![CDROM.to_owned()];
    } else {
        add_disks(&mut draft, options)?;
    }
    for nic in options.nets.iter().flatten() {
        let mut nic = nic.clone();
        if options.drivers.is_some() {
            nic.model.get_or_insert(CardModel::Virtio);
        }
        draft.add_nic(&nic)?;
    }
    draft.protect_vnets(&[]);
    add_cds(&mut draft, options)?;

    let is_cloud_image = options.image.is_some() && options.os == OsType::Linux;
    if is_cloud_image || options.cloud_init != CloudInitOptions::default() {
        draft.set_cloud_init(name, &options.cloud_init)?;
        if !is_cloud_image {
            draft.warnings.push(
                "the cloud-init settings have no effect unless the guest or its \
                installer runs cloud-init"
                    .to_owned(),
            );
        }
    }
    draft.place_built_in_devices(None, &options.hardware)?;
    draft.add_devices(&options.devices)?;
    draft.warn_of_idle_settings(&options.hardware);
    if !draft.spec.platform.kvm {
        draft.warnings.push(EMULATION_WARNING.to_owned());
    }
    draft.finish()
}

/// Adds at least one disk. The first disk gets the image.
fn add_disks(draft: &mut Draft<'_>, options: &VmOptions) -> Result<()> {
    let image = look_up_disk_image(draft.host, options)?;
    let content = match &image {
        Some(image) if options.linked => DiskContent::LinkedTo(image),
        Some(image) => DiskContent::CopyOf(image),
        None => DiskContent::Empty,
    };

    let mut first_disk = options.disks.first().cloned().unwrap_or_default();
    // The installer can load the drivers from their CD, while an image may lack them.
    if options.drivers.is_some() && image.is_none() {
        first_disk.bus.get_or_insert(Bus::Scsi);
    }
    draft.add_disk(&first_disk, content)?;
    for disk in options.disks.iter().skip(1) {
        draft.add_disk(disk, DiskContent::Empty)?;
    }
    Ok(())
}

/// Fills the first CD drive, and adds one for the drivers and each further one.
fn add_cds(draft: &mut Draft<'_>, options: &VmOptions) -> Result<()> {
    draft.move_displaced_cds(&[])?;
    if let Some(iso) = &options.iso {
        draft.spec.cd = Some(draft.cd_image(iso)?);
    }
    if options.drivers.is_some() {
        draft.add_cd(&CdOptions { iso: options.drivers.clone(), ..CdOptions::default() })?;
    }
    for cd in &options.cds {
        draft.add_cd(cd)?;
    }
    Ok(())
}

/// Returns the image that the first disk starts from, if the user has named one.
fn look_up_disk_image(host: &dyn PlanHost, options: &VmOptions) -> Result<Option<Chain>> {
    match &options.image {
        Some(image) if image.name().is_iso() => {
            fail!(Invalid, "{image} is a CD image: use it with --iso")
        }
        Some(image) if image.name().is_rootfs() => {
            fail!(Invalid, "{image} is the image of a container: add --container")
        }
        Some(image) => Ok(Some(host.image(image)?.into_chain())),
        None if options.linked => {
            fail!(Invalid, "a linked disk needs an image: name one with --image")
        }
        None => Ok(None),
    }
}
