//! Translates the built-in devices, and those of the host.

use peerage_guest::vm::hardware::{DisplayModel, SoundModel, WatchdogAction};
use peerage_guest::vm::passthrough::DeviceKind;
use peerage_guest::vm::{Difference, Firmware, printable};

use super::Translation;
use super::layout::Chipset;
use super::leftovers::NO_EQUIVALENT;
use crate::hardware::machine::{USB_REDIRECTIONS_MAX, display_memory_sizes};
use crate::import::ForeignDevice;
use crate::quirks::Quirk;

/// Proxmox VE has `hostpci0` to `hostpci15`.
const HOST_DEVICES_MAX: u8 = 16;

impl Translation {
    pub(super) fn take_devices(&mut self) {
        let has_primary_gpu = self.take_pci_devices();
        self.take_display(has_primary_gpu);
        self.take_usb();
        self.take_channels();
        self.take_sound();
        self.take_watchdog();
    }

    /// Leaves the devices of the host in the configuration.
    pub(super) fn take_built_in_devices(&mut self) {
        let has_primary_gpu = false;
        self.take_display(has_primary_gpu);
        self.take_channels();
        self.take_sound();
        self.take_watchdog();
    }

    /// Returns whether one of them is the primary GPU.
    fn take_pci_devices(&mut self) -> bool {
        let mut has_primary_gpu = false;
        for (number, key) in self.config.numbered("hostpci") {
            if number >= HOST_DEVICES_MAX {
                continue;
            }
            let mut device = self.take_properties(&key, "host");
            let host = device.take("host").or_else(|| device.take("mapping")).unwrap_or_default();
            let is_primary = device.take_flag("x-vga") == Some(true);
            has_primary_gpu |= is_primary;
            device.take("pcie");
            self.vm.summary.devices.insert(key.clone(), printable(host));
            self.vm.devices.push(ForeignDevice {
                key: key.clone(),
                kind: DeviceKind::Pci,
                address: self.chipset.host_device(number),
                rombar: device.take_flag("rombar").unwrap_or(true),
                x_vga: is_primary && self.vm.platform.firmware == Firmware::Bios,
            });
            self.list_properties(&key, device);
        }

        // Old drivers of NVIDIA refuse to work in a VM that they recognize.
        let settings = &mut self.vm.platform.settings;
        settings.hide_kvm |= has_primary_gpu;
        if has_primary_gpu
            && let Some(hyperv) = &mut settings.hyperv
            && !hyperv.enlightenments.is_empty()
            && hyperv.vendor_id().is_none()
        {
            hyperv.set_vendor_id("proxmox").expect("it is short, and has only letters");
        }
        has_primary_gpu
    }

    fn take_display(&mut self, has_primary_gpu: bool) {
        const WINDOWS_XP: u32 = 5;

        let default = match self.windows_version {
            _ if has_primary_gpu && self.config.get("vga").is_none() => "none",
            WINDOWS_XP => "cirrus",
            _ => "std",
        };
        let mut vga = self.take_properties("vga", "type");
        let name = vga.take("type").unwrap_or_else(|| default.to_owned());
        let is_serial = name.starts_with("serial");
        let (model, is_equivalent) = match name.as_str() {
            "cirrus" => (DisplayModel::Cirrus, true),
            "vmware" => (DisplayModel::Vmvga, true),
            _ if is_serial || name == "none" => (DisplayModel::None, true),
            _ if name.starts_with("qxl") => (DisplayModel::Qxl, name == "qxl"),
            _ if name.starts_with("virtio") => (DisplayModel::Virtio, name == "virtio"),
            _ => (DisplayModel::Vga, name == "std"),
        };
        if !is_equivalent {
            self.vm.note(Difference::visible("vga", name, NO_EQUIVALENT).replaced_by(model));
        }

        let has_tablet =
            self.take_flag("tablet").unwrap_or(model != DisplayModel::Qxl && !is_serial);
        let settings = &mut self.vm.platform.settings;
        settings.display = model;
        settings.tablet = has_tablet;
        settings.spice = matches!(model, DisplayModel::Qxl | DisplayModel::Virtio);
        let sizes = display_memory_sizes(model);
        let memory = vga.take_with("memory", |text| {
            text.parse().ok().filter(|size: &u32| size.is_power_of_two() && sizes.contains(size))
        });
        if let Some(size) = memory {
            settings.display_memory = size;
        }
        self.list_properties("vga", vga);
    }

    fn take_usb(&mut self) {
        for (_, key) in self.config.numbered("usb") {
            let mut device = self.take_properties(&key, "host");
            let host = device.take("host").or_else(|| device.take("mapping")).unwrap_or_default();
            let settings = &mut self.vm.platform.settings;
            if host != "spice" {
                self.vm.summary.devices.insert(key.clone(), printable(host));
                // All USB devices have the address of the controller that they share.
                let address = self.chipset.slot(1, 27);
                self.vm.devices.push(ForeignDevice {
                    key,
                    kind: DeviceKind::Usb,
                    address,
                    rombar: true,
                    x_vga: false,
                });
            } else if settings.spice && settings.usb_redirection < USB_REDIRECTIONS_MAX {
                settings.usb_redirection += 1;
                let effect =
                    "a redirected USB device appears on another controller, which may be slower";
                self.vm.note(Difference::visible(&key, "", effect));
            } else {
                self.vm.note(Difference::visible(&key, host, NO_EQUIVALENT));
            }
        }

        if self.chipset == Chipset::Q35 {
            self.set_quirk(Quirk::Ich9Usb, true);
            let effect =
                "the guest lacks two controllers that had no device; no name or ID depends on them";
            self.vm.note(Difference::visible("machine", "ehci-2,intel-hda", effect));
        } else {
            self.set_quirk(Quirk::Piix3Usb, true);
        }
    }

    fn take_channels(&mut self) {
        let mut agent = self.take_properties("agent", "enabled");
        let has_agent = agent.take_flag("enabled") == Some(true);
        self.set_quirk(Quirk::NoAgentChannel, !has_agent);
        self.set_quirk(Quirk::NoSerialController, !has_agent);
        if has_agent {
            self.list_properties("agent", agent);
        }

        let has_serial_port =
            self.config.get("serial0") == Some("socket") && self.take("serial0").is_some();
        self.set_quirk(Quirk::NoSerialPort, !has_serial_port);
        self.set_quirk(Quirk::NoRng, self.config.get("rng0").is_none());
        let rng = self.take_properties("rng0", "source");
        self.list_properties("rng0", rng);
    }

    fn take_sound(&mut self) {
        let mut audio = self.take_properties("audio0", "device");
        let model = audio.take_with("device", |name| match name {
            "ich9-intel-hda" => Some(SoundModel::Ich9),
            "intel-hda" => Some(SoundModel::Ich6),
            "AC97" => Some(SoundModel::Ac97),
            _ => None,
        });
        self.vm.platform.settings.sound = model.unwrap_or(SoundModel::None);
        audio.take("driver");
        self.list_properties("audio0", audio);
    }

    fn take_watchdog(&mut self) {
        if self.config.get("watchdog").is_none() {
            return;
        }
        let mut watchdog = self.take_properties("watchdog", "model");
        // A watchdog that only logs must not become one that resets the VM.
        let default = if watchdog.0.contains_key("action") {
            WatchdogAction::None
        } else {
            WatchdogAction::Reset
        };
        let action = watchdog.take_with("action", |name| {
            name.parse().ok().filter(|action| *action != WatchdogAction::None)
        });
        self.vm.platform.settings.watchdog = action.unwrap_or(default);
        self.list_properties("watchdog", watchdog);
    }
}
