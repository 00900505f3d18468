//! The steps of a plan that follow from a VM's machine: its firmware files, the places of its
//! devices on the chipset, and the warnings about settings.

use peerage_guest::vm::hardware::{FirmwareSize, HardwareSettings, SoundModel};
use peerage_guest::vm::{Firmware, OsType};

use super::draft::Draft;
use super::host::PlanHost;
use crate::models::DiskBus;
use crate::spec::{FirmwareFile, Platform, VmSpec};
use crate::{Result, fail, fail_at};

impl Draft<'_> {
    /// Checks the names of the flags that are turned off. Those that are turned on have been found
    /// among the host's own.
    pub(super) fn check_cpu_flags(&self, requested: &HardwareSettings) -> Result<()> {
        match &requested.cpu_flags {
            Some(flags) if !flags.is_empty() => self.host.check_cpu_flags(flags),
            _ => Ok(()),
        }
    }

    /// Warns if the sockets have followed the cores, as they do in a VM with a socket for each.
    pub(super) fn warn_of_other_sockets(&mut self, old: &VmSpec, requested: &HardwareSettings) {
        let sockets = self.spec.platform.settings.sockets;
        if requested.sockets.is_none() && sockets != old.platform.settings.sockets {
            self.warnings.push(format!(
                "each core has its own socket, so the number of sockets becomes {sockets}: \
                 --sockets chooses another"
            ));
        }
    }

    /// Chooses the build of the firmware, if the user has asked for a size.
    pub(super) fn select_firmware(&mut self, requested: &HardwareSettings) -> Result<()> {
        let Some(size) = requested.firmware_size else { return Ok(()) };
        let host = self.host;
        self.spec.platform.select_firmware(size, |path| host.has_file(path))
    }

    /// Gives the VM new UEFI variables if its firmware differs from that of `old`, and warns of a
    /// change to its TPM. A running VM writes both, and a migration or a backup could mix them up.
    pub(super) fn change_firmware(
        &mut self,
        old: &VmSpec,
        requested: &HardwareSettings,
        is_running: bool,
    ) -> Result<()> {
        let platform = &mut self.spec.platform;
        let size = requested.firmware_size;
        let is_other_size = size.is_some() && size != old.platform.firmware_size();
        let is_other_firmware = is_other_size || platform.firmware != old.platform.firmware;
        let is_other_tpm = platform.tpm != old.platform.tpm;
        let changes_firmware_or_tpm = is_other_firmware || is_other_tpm;
        if is_running && changes_firmware_or_tpm {
            fail!(
                Refused,
                "{} is running: stop it before you change its firmware, or add or remove its TPM",
                old.name
            );
        }
        if let Some(size) = size
            && platform.firmware == old.platform.firmware
        {
            check_size_is_known(self.host, &old.platform, size)?;
        }
        let loses_variables = is_other_firmware && old.platform.firmware != Firmware::Bios;
        let loses_tpm = old.platform.tpm && !platform.tpm;
        let loses_data = loses_variables || loses_tpm;
        if old.protection && loses_data {
            fail!(Refused, "{name} is protected: turn its protection off first", name = old.name);
        }
        if old.platform.tpm && changes_firmware_or_tpm {
            self.warnings.push(
                "a disk that BitLocker has encrypted needs its recovery key after this change"
                    .to_owned(),
            );
        }
        if !is_other_firmware {
            return Ok(());
        }

        platform.clear_firmware_files();
        if platform.firmware != Firmware::Bios {
            // The old variables stay until the change is committed, so the new ones need another file.
            let directory = self.host.nvram_dir();
            let mut path = format!("{directory}/{}_VARS.fd", old.id);
            if old.platform.nvram.as_ref().is_some_and(|nvram| nvram.path == path) {
                path = format!("{directory}/{}b_VARS.fd", old.id);
            }
            platform.nvram = Some(FirmwareFile { path, format: None });
        }
        self.warnings.push(
            "the VM gets another firmware without its UEFI variables: the guest needs a boot \
             loader for it, and you may have to add its boot entry again"
                .to_owned(),
        );
        self.select_firmware(requested)
    }

    /// Moves the devices that the new chipset cannot have where they were in `old`.
    pub(super) fn follow_chipset(&mut self, old: &VmSpec) -> Result<()> {
        if self.spec.platform.is_q35() == old.platform.is_q35() {
            return Ok(());
        }
        self.warnings.push(
            "the chipset changes, so the guest may rename its network interfaces, and Windows may \
             need to be activated again"
                .to_owned(),
        );

        for position in 0..self.spec.nics.len() {
            if !self.spec.nics[position].address.is_some_and(VmSpec::is_portable_address) {
                let index = self.spec.nics[position].index;
                self.spec.nics[position].address = self.unused_pci_address(index);
            }
        }
        // All leave first, because no bridge can be added while a disk is on a bus of the old chipset.
        let displaced = self.spec.disks.extract_if(.., |disk| {
            disk.address.is_some_and(|address| !VmSpec::is_portable_address(address))
        });
        let displaced: Vec<_> = displaced.collect();
        for mut disk in displaced {
            self.place_disk(&mut disk)?;
            self.spec.disks.push(disk);
        }
        self.spec.disks.sort_by_key(|disk| disk.index);

        // The first drive's default port has changed with the chipset, so `old` has its true place.
        let old_bus = old.platform.default_cd_port().bus;
        for mut drive in old.cd_drives() {
            if drive.port.bus == old_bus || drive.port.bus == DiskBus::Ide {
                drive.port =
                    self.free_cd_port(drive.index, self.spec.platform.default_cd_port().bus)?;
            }
            self.spec.set_cd_drive(drive);
        }
        Ok(())
    }

    /// Gives the new built-in devices their PCI addresses, and checks all addresses. This comes
    /// last, since disks and cloud-init bring such devices. A new VM has no `old` spec.
    pub(super) fn place_built_in_devices(
        &mut self,
        old: Option<&VmSpec>,
        requested: &HardwareSettings,
    ) -> Result<()> {
        self.spec.remove_overridden_quirks();
        let devices = self.spec.built_in_devices();
        let requested_addresses = requested.pci_addresses.as_ref().map(|addresses| &addresses.0);
        for device in requested_addresses.into_iter().flat_map(|addresses| addresses.keys()) {
            if !devices.contains(device) {
                fail_at!(
                    "pci_addresses",
                    Invalid,
                    "the VM has no {device} whose address can be set"
                );
            }
        }

        let leaves_all_to_libvirt =
            requested_addresses.is_some_and(|addresses| addresses.is_empty());
        // Of these devices, those without an address are left to libvirt, except perhaps the
        // cloud-init disk.
        let existing = match old {
            _ if leaves_all_to_libvirt => devices,
            Some(old) if old.platform.is_q35() == self.spec.platform.is_q35() => {
                old.built_in_devices()
            }
            _ => Vec::new(),
        };
        self.spec.place_built_in_devices(&existing);
        self.spec.check_pci_addresses(old)
    }

    /// Warns of each requested setting that has no effect.
    pub(super) fn warn_of_idle_settings(&mut self, requested: &HardwareSettings) {
        let platform = &self.spec.platform;
        let settings = &platform.settings;
        let wants_hyperv =
            requested.hyperv.as_ref().is_some_and(|hyperv| !hyperv.enlightenments.is_empty());
        let needs_kvm = wants_hyperv || requested.hide_kvm == Some(true);
        if needs_kvm && !platform.kvm {
            self.warnings.push(
                "Hyper-V's enlightenments and hiding KVM have no effect while the VM is emulated"
                    .to_owned(),
            );
        }
        let mentions_sound = requested.sound.is_some() || requested.spice.is_some();
        if mentions_sound && settings.sound != SoundModel::None && !settings.spice {
            self.warnings
                .push("nobody hears the sound card without SPICE: add --spice true".to_owned());
        }
        if requested.min_memory.is_some()
            && settings.min_memory.is_some()
            && platform.os == OsType::Windows
        {
            self.warnings.push(
                "Windows gives memory back only with the balloon driver from the VirtIO CD"
                    .to_owned(),
            );
        }
    }
}

/// Refuses to give a size to a firmware that may have it already, since its variables would be lost.
fn check_size_is_known(host: &dyn PlanHost, old: &Platform, size: FirmwareSize) -> Result<()> {
    let has_variables = old.nvram.as_ref().is_some_and(|nvram| host.has_file(&nvram.path));
    if !has_variables || old.firmware_size().is_some() {
        return Ok(());
    }

    // The advice below discards the variables, so the host must have a build of that size.
    old.clone().select_firmware(size, |path| host.has_file(path))?;
    if old.loader.is_none() {
        fail_at!(
            "firmware_size",
            Refused,
            "the size of the VM's firmware is unknown, so its variables could be reset for \
             nothing: start the VM once, or set --firmware bios first to discard them"
        );
    }
    fail_at!(
        "firmware_size",
        Refused,
        "the size of the VM's firmware is unknown, so its variables could be reset for nothing: \
         set --firmware bios first to discard them"
    )
}
