//! The PCI topology of a VM: its bridges, and the addresses of its built-in devices.
//!
//! As in libvirt, the *bus* of an address is the index of a controller. Bus 0 is the root bus, and
//! the listed controllers provide bus 1, 2 and so on. The number that a guest sees depends on all
//! bridges before it, and so does the name that Linux gives to a network interface.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::ValueError;
use super::text::{join_list, json_from_text, shorten, split_list, text_from_json};

const SLOT_MAX: u8 = 0x1f;
const FUNCTION_MAX: u8 = 7;
const CONTROLLERS_MAX: usize = 64;

/// The bus, slot and function of a device in a VM, written as `00:12.0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PciLocation(pub [u8; 3]);

impl FromStr for PciLocation {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        parse_location(text).ok_or_else(|| ValueError::PciAddress(shorten(text)))
    }
}

fn parse_location(text: &str) -> Option<PciLocation> {
    let (bus, rest) = text.split_once(':')?;
    let (slot, function) = rest.split_once('.').unwrap_or((rest, "0"));
    let bus = u8::from_str_radix(bus, 16).ok()?;
    let slot = u8::from_str_radix(slot, 16).ok()?;
    let function = u8::from_str_radix(function, 16).ok()?;
    (slot <= SLOT_MAX && function <= FUNCTION_MAX).then_some(PciLocation([bus, slot, function]))
}

impl fmt::Display for PciLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [bus, slot, function] = self.0;
        write!(f, "{bus:02x}:{slot:02x}.{function:x}")
    }
}

/// The kind of a controller that provides a bus, named as in libvirt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PciControllerModel {
    /// A PCI Express port on the root bus, with only slot 0.
    PcieRootPort,
    /// A conventional PCI bus behind a PCI Express port.
    PcieToPciBridge,
    /// A conventional PCI bus on the root bus of q35, as in Proxmox VE.
    DmiToPciBridge,
    /// A conventional PCI bus behind another one.
    PciBridge,
    /// The upstream port of a PCI Express switch.
    PcieSwitchUpstreamPort,
    /// A downstream port of such a switch, with only slot 0.
    PcieSwitchDownstreamPort,
}

const CONTROLLER_MODELS: &str = "pcie-root-port, pcie-to-pci-bridge, dmi-to-pci-bridge, \
    pci-bridge, pcie-switch-upstream-port, pcie-switch-downstream-port";

/// A controller that provides a bus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PciController {
    /// Its kind.
    pub model: PciControllerModel,
    /// Where it is plugged in.
    pub address: PciLocation,
}

/// The controllers of bus 1, 2 and so on, such as `pcie-root-port=00:1c.0,pcie-root-port=00:1c.1`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PciControllers(pub Vec<PciController>);

/// Parses `NAME=ADDRESS`.
fn parse_entry(entry: &str) -> Result<(&str, PciLocation), ValueError> {
    match entry.split_once('=') {
        Some((name, address)) => Ok((name, address.parse()?)),
        None => Err(ValueError::PciEntry(shorten(entry))),
    }
}

impl FromStr for PciControllers {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut controllers = Vec::new();
        for entry in split_list(text) {
            let (name, address) = parse_entry(entry)?;
            let Ok(model) = name.parse() else {
                return Err(ValueError::ListedChoice(shorten(name), CONTROLLER_MODELS.to_owned()));
            };
            if controllers.len() == CONTROLLERS_MAX {
                return Err(ValueError::Repeated(shorten(entry)));
            }
            controllers.push(PciController { model, address });
        }
        Ok(Self(controllers))
    }
}

impl fmt::Display for PciControllers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries =
            self.0.iter().map(|PciController { model, address }| format!("{model}={address}"));
        f.pad(&join_list(entries))
    }
}

/// A PCI device of a VM that is neither a disk nor a network card.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BuiltInDevice {
    /// The graphics card.
    Display,
    /// The USB controller.
    Usb,
    /// The VirtIO serial controller, for the guest agent and SPICE.
    Serial,
    /// The memory balloon.
    Balloon,
    /// The random number generator.
    Rng,
    /// The watchdog.
    Watchdog,
    /// The sound card.
    Sound,
    /// The disk with the cloud-init settings.
    CloudInit,
    /// A SCSI controller, by its index.
    #[serde(skip)]
    Scsi(u8),
    /// A SATA controller, by its index.
    #[serde(skip)]
    Sata(u8),
}

const BUILT_IN_DEVICES: &str =
    "display, usb, serial, balloon, rng, watchdog, sound, cloud-init, scsi0, scsi1, sata0, sata1";

impl FromStr for BuiltInDevice {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if let Some(Ok(index)) = text.strip_prefix("scsi").map(str::parse) {
            return Ok(Self::Scsi(index));
        }
        if let Some(Ok(index)) = text.strip_prefix("sata").map(str::parse) {
            return Ok(Self::Sata(index));
        }
        super::text::parse_variant(text)
            .map_err(|_| ValueError::ListedChoice(shorten(text), BUILT_IN_DEVICES.to_owned()))
    }
}

impl fmt::Display for BuiltInDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scsi(index) => write!(f, "scsi{index}"),
            Self::Sata(index) => write!(f, "sata{index}"),
            other => f.pad(&super::text::variant_name(other)),
        }
    }
}

/// The addresses of built-in devices, such as `usb=00:03.0,scsi0=01:00.0`. libvirt places the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PciAddresses(pub BTreeMap<BuiltInDevice, PciLocation>);

impl FromStr for PciAddresses {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut addresses = BTreeMap::new();
        for entry in split_list(text) {
            let (name, address) = parse_entry(entry)?;
            if addresses.insert(name.parse()?, address).is_some() {
                return Err(ValueError::Repeated(shorten(name)));
            }
        }
        Ok(Self(addresses))
    }
}

impl fmt::Display for PciAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&join_list(self.0.iter().map(|(device, address)| format!("{device}={address}"))))
    }
}

text_from_json!(PciControllerModel);
json_from_text!(PciLocation, PciControllers, PciAddresses);
