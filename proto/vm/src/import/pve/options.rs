//! Reads options for a VM that a client of the Proxmox API creates or changes, by the steps of an import.

use std::collections::BTreeMap;

use peerage_guest::vm::hardware::{DisplayModel, HardwareSettings};
use peerage_guest::vm::import::pve_config::{EFI_DISK, Properties, PveConfig, TPM_STATE};
use peerage_guest::vm::{ByteSize, Difference, Firmware, OsType};

use super::Translation;
use super::leftovers::NO_EQUIVALENT;
use crate::Result;
use crate::import::ForeignVm;

/// What the options say about a VM's machine.
#[derive(Debug, Clone)]
pub struct PveMachine {
    /// Its memory.
    pub memory: ByteSize,
    /// Its cores, in all sockets together.
    pub cores: u32,
    /// Its CPU model.
    pub cpu: String,
    /// Its operating system.
    pub os: OsType,
    /// Its firmware.
    pub firmware: Firmware,
    /// The settings that an option decides. The others are left to peerage's defaults.
    pub hardware: HardwareSettings,
    /// The options that peerage cannot honour, and whose loss the guest or its safety would notice.
    pub losses: Vec<Difference>,
}

/// Reads all options but those of drives, cards, cloud-init and the guest's management, which the caller
/// leaves out.
///
/// # Errors
/// A number is invalid.
pub fn read_machine(settings: BTreeMap<String, String>) -> Result<PveMachine> {
    let config = PveConfig { settings, ..PveConfig::default() };
    let mut losses = Vec::from_iter(
        config.obstacles().into_iter().map(|(key, why)| Difference::visible(&key, "", why)),
    );
    if config.get("acpi") == Some("0")
        || config.get("cpu").is_some_and(|cpu| cpu.contains("hv-vendor-id"))
    {
        let key = if config.get("acpi") == Some("0") { "acpi" } else { "cpu" };
        losses.push(Difference::visible(key, "", NO_EQUIVALENT));
    }
    let mut efi_disk = Properties::parse(config.get(EFI_DISK).unwrap_or_default(), "file");
    let has_keys = efi_disk.take_flag("pre-enrolled-keys") == Some(true);
    let machine = config.get("machine").unwrap_or(if has_keys { "q35" } else { "" }).to_owned();
    let has_cpu = config.get("cpu").is_some();

    let volumes = [EFI_DISK, TPM_STATE].into_iter().filter(|key| config.get(key).is_some());
    let sizes = volumes.map(|key| (key.to_owned(), 0)).collect();
    let mut translation = Translation::new(config, sizes, ForeignVm::new("", ""));
    translation.config.settings.insert("machine".to_owned(), machine.clone());
    translation.take_platform()?;
    translation.take_built_in_devices();
    translation.list_leftovers();

    let ForeignVm { platform, differences, .. } = translation.vm;
    // A new TPM has no keys that another firmware could lock.
    losses.extend(differences.into_iter().filter(|difference| {
        difference.needs_consent && !(difference.item == TPM_STATE && platform.tpm)
    }));
    let all = platform.to_settings();
    let family = if platform.machine.contains("q35") { "q35" } else { "i440fx" };
    let hardware = HardwareSettings {
        // An import pins the version that the guest has known, and a new guest has known none.
        machine: Some(if machine.contains('.') {
            platform.machine.clone()
        } else {
            family.to_owned()
        }),
        cpu_flags: if has_cpu { all.cpu_flags } else { Some(Default::default()) },
        spice: Some(all.display == Some(DisplayModel::Qxl)),
        generation_id: platform.settings.generation_id.as_ref().and(all.generation_id),
        threads: None,
        hyperv: None,
        free_page_reporting: None,
        firmware_size: None,
        scsi_controller: None,
        usb_redirection: None,
        hpet: None,
        pci_controllers: None,
        pci_addresses: None,
        ..all
    };
    let firmware = match platform.firmware {
        Firmware::UefiSecure if !has_keys => Firmware::Uefi,
        firmware => firmware,
    };
    let cpu = platform.cpu.to_string();
    Ok(PveMachine {
        memory: platform.memory,
        cores: platform.cores,
        cpu,
        os: platform.os,
        firmware,
        hardware,
        losses,
    })
}
