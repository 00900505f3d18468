//! Translates a VM's machine. The importer reads the options before and after the edits, and what differs
//! is changed.

use peerage_api::guests::vms::OsType;
use peerage_api::guests::vms::hardware::{GenerationId, HardwareSettings};
use peerage_guest::vm::import::pve_config::{Properties, parse_uuid};
use peerage_vm::import::pve::{PveMachine, read_machine};
use serde_json::{Value, json};

use super::keys::{Config, is_among};
use super::translation::{Translation, refusal};
use crate::error::{Error, Result};
use crate::params::parse;

/// The keys that the importer judges. Any key that no step takes is refused.
const KEYS: &str = "acpi affinity agent allow-ksm arch args audio0 autostart balloon bios cores cpu cpulimit \
    cpuunits efidisk0 freeze hotplug hugepages keephugepages keyboard kvm localtime lock machine memory \
    migrate_downtime migrate_speed numa ostype reboot rng0 serial0 shares smbios1 smp sockets startdate \
    tablet tdf tpmstate0 vcpus vga vmgenid vmstatestorage watchdog";

fn is_of_machine(key: &str) -> bool {
    is_among(key, KEYS)
}

fn read(config: &Config) -> Result<PveMachine> {
    let mut settings = config.clone();
    // The generation ID 1 asks for a new one, which a VM gets anyway.
    settings.retain(|key, value| is_of_machine(key) && (key != "vmgenid" || value != "1"));
    read_machine(settings).map_err(|error| {
        // The message starts with the key, and ends with advice for an import.
        let (key, why) = error.message.split_once(' ').unwrap_or_default();
        Error::at(key, format!("it {}", why.split(": ").next().unwrap_or_default()))
    })
}

impl Translation<'_> {
    /// Returns the operating system, and whether the chipset is q35.
    pub(super) fn take_machine(&mut self, has_kvm: bool) -> Result<(OsType, bool)> {
        let edits = self.take_all(is_of_machine);
        let is_written =
            |key: &str| edits.iter().any(|(other, value)| other == key && value.is_some());
        let mut after = read(&self.after)?;
        if let Some(position) = after.losses.iter().position(|loss| is_written(&loss.item)) {
            return Err(refusal(after.losses.swap_remove(position)));
        }
        let vm = self.current.vm.as_ref();
        let uuid =
            Properties::parse(self.after.get("smbios1").map_or("", |text| text), "").take("uuid");
        if uuid.is_some_and(|uuid| parse_uuid(&uuid).as_ref() != vm.map(|vm| &vm.id)) {
            return Err(Error::at(
                "smbios1",
                "the UUID of a VM is chosen by peerage, and never changes",
            ));
        }

        let before = vm.map(|_| read(&self.before)).transpose()?;
        let before = before.as_ref();
        let changes = &mut self.changes;
        changes.memory =
            Some(after.memory).filter(|memory| before.is_none_or(|old| old.memory != *memory));
        changes.cores =
            Some(after.cores).filter(|cores| before.is_none_or(|old| old.cores != *cores));
        changes.firmware = Some(after.firmware)
            .filter(|firmware| before.is_none_or(|old| old.firmware != *firmware));
        changes.hardware = differing(&after.hardware, before.map(|old| &old.hardware));
        let has_other_cpu = before.map_or(is_written("cpu"), |old| old.cpu != after.cpu);
        changes.cpu = has_other_cpu.then(|| after.cpu.clone());

        // `kvm=1` is the default, so on a host without KVM it means what that host can do.
        changes.hardware.kvm.take_if(|uses_kvm| *uses_kvm && before.is_none());
        if !changes.hardware.kvm.unwrap_or(has_kvm)
            && changes.cpu.take_if(|model| model == "host").is_some()
        {
            self.warnings.push("cpu=host has no effect, because the VM is emulated".to_owned());
        }
        // `q35` follows QEMU in Proxmox VE, and names no other machine for a VM that has that chipset.
        changes
            .hardware
            .machine
            .take_if(|family| vm.is_some_and(|vm| vm.machine.contains(&format!("-{family}-"))));
        if is_written("vmgenid") && before.is_some() && changes.hardware.generation_id.is_none() {
            let is_new = self.after["vmgenid"] == "1";
            changes.hardware.generation_id =
                Some(if is_new { GenerationId::New } else { GenerationId::None });
        }
        if let Some(name) = self.rest.remove("scsihw").flatten() {
            changes.hardware.scsi_controller = Some(parse("scsihw", &name)?);
        }

        // Proxmox VE would keep these volumes.
        if let Some(loss) = vm.and_then(|vm| vm.loss_of_firmware_state(changes)) {
            let key = if changes.firmware.is_some() { "bios" } else { "tpmstate0" };
            return Err(Error::at(
                key,
                format!("{loss}: confirm it with `peerage guest set --firmware` or `--tpm none`"),
            ));
        }
        Ok((after.os, after.hardware.machine.is_some_and(|machine| machine.contains("q35"))))
    }
}

/// Returns the settings that differ from `old`.
fn differing(new: &HardwareSettings, old: Option<&HardwareSettings>) -> HardwareSettings {
    let old = json!(old);
    let Value::Object(mut settings) = json!(new) else { return HardwareSettings::default() };
    settings.retain(|name, value| old[name] != *value);
    serde_json::from_value(settings.into()).expect("each setting was serialized from this type")
}
