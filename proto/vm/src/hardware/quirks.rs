//! Removes the quirks that a VM's other hardware contradicts.

use peerage_guest::vm::Firmware;
use peerage_guest::vm::hardware::DisplayModel;

use crate::quirks::Quirk;
use crate::spec::VmSpec;

impl VmSpec {
    /// Gives the VM peerage's own device wherever its settings need one.
    pub fn remove_overridden_quirks(&mut self) {
        let quirks = self.platform.settings.quirks.iter().copied();
        self.platform.settings.quirks = quirks.filter(|quirk| !self.overrides(*quirk)).collect();
    }

    fn overrides(&self, quirk: Quirk) -> bool {
        let platform = &self.platform;
        let settings = &platform.settings;
        let has_spice_channel = settings.spice && !settings.has(Quirk::NoSpiceChannel);
        let usb_ports = match settings.usb_redirection {
            0 => u8::from(settings.tablet),
            channels if settings.has(Quirk::RedirectionFirst) && !settings.tablet => channels,
            channels => channels.saturating_add(1),
        };

        match quirk {
            Quirk::NoAcpi => platform.firmware != Firmware::Bios,
            Quirk::ImplicitSmm => platform.firmware != Firmware::Uefi,
            Quirk::NoSerialController => has_spice_channel,
            Quirk::NoSpiceChannel => !settings.spice,
            Quirk::NoCdDrive => self.cd.is_some() || !self.further_cds.is_empty(),
            Quirk::NoVideo => settings.display != DisplayModel::None,
            Quirk::SpareSata => platform.is_q35(),
            Quirk::NoUsb => usb_ports > 0 || self.usb_device_controller().is_some(),
            Quirk::Piix3Usb => usb_ports > 2 || platform.is_q35(),
            Quirk::RedirectionFirst => settings.tablet,
            _ => false,
        }
    }
}
