//! Fits the platform of an imported VM to its host, and lists what that changes.

use peerage_guest::vm::hardware::{CpuFlags, FirmwareSize};
use peerage_guest::vm::{Difference, Firmware, OsType};

use super::draft::{Draft, EMULATION_WARNING};
use crate::Result;
use crate::hardware::machine::{MEMORY_MIN, UnsupportedSetting};
use crate::import::ForeignVm;
use crate::import::pve::parse_version;
use crate::models::CpuModel;
use crate::spec::Platform;

const HOST_LACKS_IT: &str =
    "this node cannot provide the former value: accept the change, or choose another node";

impl Draft<'_> {
    pub(super) fn fit_imported_platform(&mut self, vm: &ForeignVm) -> Result<Vec<Difference>> {
        let capabilities = self.host.capabilities();
        let mut differences = Vec::new();
        self.remove_unknown_cpu_flags(&mut differences);

        let platform = &mut self.spec.platform;
        platform.kvm &= capabilities.kvm;
        if !is_versioned(platform) {
            platform.set_machine(&vm.platform.machine, capabilities)?;
        }
        platform.memory = platform.memory.max(MEMORY_MIN);
        if !vm.summary.proxmox {
            platform.upgrade(capabilities, self.host.random());
        }
        // A guest can need every feature that it had, and the host's model has the most.
        let needs_missing_kvm = !platform.kvm && platform.cpu == CpuModel::Host;
        if !capabilities.can_run(&platform.cpu) || needs_missing_kvm {
            platform.cpu = CpuModel::HostModel;
        }
        for UnsupportedSetting { item, value } in platform.remove_unsupported(capabilities) {
            differences.push(Difference::visible(item.as_str(), value, HOST_LACKS_IT));
        }
        // The warnings that this returns speak of a backup, so `list_replacements` replaces them.
        platform.prepare_restore(capabilities, self.host.limits())?;
        platform.normalize();
        differences.extend(list_replacements(&vm.platform, platform));

        if !platform.kvm {
            self.warnings.push(EMULATION_WARNING.to_owned());
        }
        if platform.firmware != Firmware::Bios {
            differences.extend(self.fit_imported_firmware(vm.firmware_size)?);
        }
        Ok(differences)
    }

    /// Removes the flags that are turned off, unless libvirt knows them all. The host's own flags
    /// decide about those that are turned on.
    fn remove_unknown_cpu_flags(&mut self, differences: &mut Vec<Difference>) {
        let flags = &mut self.spec.platform.settings.cpu_flags;
        let mut turned_off: CpuFlags = flags.clone();
        turned_off.retain(|_, is_on| !is_on);
        if !turned_off.is_empty() && self.host.check_cpu_flags(&turned_off).is_err() {
            flags.retain(|_, is_on| is_on);
            differences.push(Difference::visible("cpu_flags", turned_off, HOST_LACKS_IT));
        }
    }

    /// Chooses a build that fits variables of this size. Debian 13 has no small one.
    fn fit_imported_firmware(&mut self, size: Option<FirmwareSize>) -> Result<Option<Difference>> {
        let host = self.host;
        host.capabilities().check_uefi()?;
        self.assign_nvram_path();
        let Some(size) = size else { return Ok(None) };

        let platform = &mut self.spec.platform;
        if platform.select_firmware(size, |path| host.has_file(path)).is_ok() {
            return Ok(None);
        }
        let larger = FirmwareSize::FourMib;
        if platform.select_firmware(larger, |path| host.has_file(path)).is_ok() {
            let effect = "the UEFI variables are copied into a larger firmware";
            let difference = Difference::visible("firmware_size", size, effect);
            return Ok(Some(difference.replaced_by(larger)));
        }
        // New variables of that build would enforce Secure Boot, which the guest may not support.
        platform.firmware = Firmware::Uefi;
        let effect = "the UEFI variables are reset, so you may have to add the boot entry again";
        Ok(Some(Difference::visible("firmware_size", size, effect)))
    }
}

fn is_versioned(platform: &Platform) -> bool {
    platform.machine.starts_with("pc-")
}

/// Returns whether it is a q35 without ACPI hotplug, on which Linux names interfaces by their slots.
fn has_slot_names(platform: &Platform) -> bool {
    let version = platform.machine.strip_prefix("pc-q35-").and_then(parse_version);
    version.is_some_and(|version| version < [6, 1])
}

fn list_replacements(old: &Platform, new: &Platform) -> Vec<Difference> {
    let is_too_small = old.memory < MEMORY_MIN;
    let mut differences = Vec::new();
    let resources = describe_resources(old).into_iter().zip(describe_resources(new));
    for ((item, old_value), (_, new_value)) in resources {
        if old_value != new_value {
            let is_raised = item == "memory" && is_too_small;
            let effect =
                if is_raised { "a VM needs at least this much memory" } else { HOST_LACKS_IT };
            differences.push(Difference::visible(item, old_value, effect).replaced_by(new_value));
        }
    }

    if is_versioned(old) && old.machine != new.machine {
        let effect = match old.os {
            OsType::Windows => {
                "this node's QEMU lacks that version, so Windows may take its network cards for \
                 new ones"
            }
            OsType::Linux if has_slot_names(old) => {
                "this node's QEMU lacks that version, so the guest's interfaces get other names, \
                 such as enp6s18 for ens18"
            }
            OsType::Linux => HOST_LACKS_IT,
        };
        differences
            .push(Difference::visible("machine", &old.machine, effect).replaced_by(&new.machine));
    }
    differences
}

fn describe_resources(platform: &Platform) -> [(&'static str, String); 5] {
    [
        ("memory", platform.memory.aligned().to_string()),
        ("cores", platform.cores.to_string()),
        ("sockets", platform.settings.sockets.to_string()),
        ("kvm", platform.kvm.to_string()),
        ("cpu", platform.cpu.to_string()),
    ]
}
