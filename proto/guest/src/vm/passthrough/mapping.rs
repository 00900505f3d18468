//! The `[device.NAME]` tables of the allowlist, and the addresses and IDs in them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

use super::listing::DeviceKind;
use crate::vm::names::DeviceName;

const PCI_SLOT_MAX: u8 = 0x1f;
const PCI_FUNCTION_MAX: u8 = 7;

/// The devices that a host may give to VMs.
pub type DeviceMappings = BTreeMap<DeviceName, DeviceMapping>;

/// Why a text does not describe a device.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseDeviceError {
    /// An invalid [`DeviceSelector`].
    #[error(
        "{0:?} does not identify a device: write a PCI address such as 0000:01:00.0, a PCI card \
         such as 0000:01:00, a USB ID such as 046d:c52b, a USB port such as 3-1.2, or a path such \
         as /dev/net/tun"
    )]
    Selector(String),
    /// An invalid [`DeviceId`].
    #[error("{0:?} is not the ID of a device: write VENDOR:PRODUCT, such as 046d:c52b")]
    Id(String),
    /// An invalid combination of keys in a [`DeviceMapping`].
    #[error(
        "a device needs either `pci` and `id`, with an optional `rom`, or only `usb` or `char`"
    )]
    Keys,
    /// A ROM file that is not an absolute path.
    #[error("the ROM file of a device needs an absolute path")]
    Rom,
    /// An invalid option of a VM's device.
    #[error(
        "{0:?} is not an option of a device: use pcie, rombar or x-vga, each with =0 or =1, or gid=NUMBER"
    )]
    Option(String),
    /// An invalid [`DeviceName`].
    #[error(transparent)]
    Name(#[from] crate::vm::NameError),
}

/// The vendor and the product of a PCI or USB device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct DeviceId {
    /// The vendor.
    pub vendor: u16,
    /// The product.
    pub product: u16,
}

/// One function of a PCI card, or all of its functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct PciSelector {
    /// The PCI domain, or segment.
    pub domain: u32,
    /// The bus.
    pub bus: u8,
    /// The slot.
    pub slot: u8,
    /// The function, or `None` for all.
    pub function: Option<u8>,
}

/// How a USB device is recognized.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum UsbSelector {
    /// By its vendor and product, in any port.
    Id(DeviceId),
    /// By its port, as Linux names it: the bus, and the port of each hub.
    Port(String),
}

/// The path of a character device below `/dev`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct DevicePath(String);

impl DevicePath {
    /// Returns the path.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What root types to choose a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceSelector {
    /// A PCI device.
    Pci(PciSelector),
    /// A USB device.
    Usb(UsbSelector),
    /// A character device.
    Char(DevicePath),
}

/// The device that a name stands for on one host.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "MappingTable")]
pub enum DeviceMapping {
    /// A PCI device.
    Pci {
        /// Where it is.
        address: PciSelector,
        /// The ID of its first function. It shows when another card has taken the address.
        id: DeviceId,
        /// The file that replaces its option ROM.
        rom: Option<String>,
    },
    /// A USB device.
    Usb(UsbSelector),
    /// A character device.
    Char(DevicePath),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MappingTable {
    pci: Option<PciSelector>,
    id: Option<DeviceId>,
    rom: Option<String>,
    usb: Option<UsbSelector>,
    char: Option<DevicePath>,
}

impl TryFrom<MappingTable> for DeviceMapping {
    type Error = ParseDeviceError;

    fn try_from(table: MappingTable) -> Result<Self, ParseDeviceError> {
        if table.rom.as_ref().is_some_and(|path| !path.starts_with('/')) {
            return Err(ParseDeviceError::Rom);
        }
        match table {
            MappingTable { pci: Some(address), id: Some(id), rom, usb: None, char: None } => {
                Ok(Self::Pci { address, id, rom })
            }
            MappingTable { pci: None, id: None, rom: None, usb: Some(usb), char: None } => {
                Ok(Self::Usb(usb))
            }
            MappingTable { pci: None, id: None, rom: None, usb: None, char: Some(path) } => {
                Ok(Self::Char(path))
            }
            _ => Err(ParseDeviceError::Keys),
        }
    }
}

impl DeviceMapping {
    /// Returns the bus of the device.
    pub fn kind(&self) -> DeviceKind {
        match self {
            Self::Pci { .. } => DeviceKind::Pci,
            Self::Usb(_) => DeviceKind::Usb,
            Self::Char(_) => DeviceKind::Char,
        }
    }

    /// Returns the address, ID, port or path that root has given.
    pub fn selector(&self) -> String {
        match self {
            Self::Pci { address, .. } => address.to_string(),
            Self::Usb(selector) => selector.to_string(),
            Self::Char(path) => path.0.clone(),
        }
    }

    /// Returns the keys and values of its table in the allowlist.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let mut entries = vec![(self.kind().as_str(), self.selector())];
        if let Self::Pci { id, rom, .. } = self {
            entries.push(("id", id.to_string()));
            entries.extend(rom.clone().map(|path| ("rom", path)));
        }
        entries
    }
}

impl PciSelector {
    /// Returns whether it selects the function at `address`.
    pub fn contains(self, address: Self) -> bool {
        self == address || self == address.card()
    }

    /// Returns the selector of all functions of the same card.
    #[must_use]
    pub fn card(self) -> Self {
        Self { function: None, ..self }
    }

    fn parse(text: &str) -> Option<Self> {
        let (card, function) = match text.split_once('.') {
            Some((card, function)) => (card, Some(parse_hex(function, 1)?)),
            None => (text, None),
        };
        let mut parts = card.rsplitn(3, ':');
        let slot = parse_hex(parts.next()?, 2)?;
        let bus = parse_hex(parts.next()?, 2)?;
        let domain = match parts.next() {
            // The domains of Intel's Volume Management Device have five digits.
            Some(digits) => parse_hex(digits, digits.len().clamp(4, 5))?,
            None => 0,
        };
        let is_valid = slot <= PCI_SLOT_MAX && function.is_none_or(|n| n <= PCI_FUNCTION_MAX);
        is_valid.then_some(Self { domain, bus, slot, function })
    }
}

/// Parses exactly `digits` hexadecimal digits.
fn parse_hex<T: TryFrom<u32>>(text: &str, digits: usize) -> Option<T> {
    if text.len() != digits || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u32::from_str_radix(text, 16).ok()?.try_into().ok()
}

fn parse_id(text: &str) -> Option<DeviceId> {
    let (vendor, product) = text.split_once(':')?;
    Some(DeviceId { vendor: parse_hex(vendor, 4)?, product: parse_hex(product, 4)? })
}

fn is_usb_port(text: &str) -> bool {
    let Some((bus, ports)) = text.split_once('-') else { return false };
    let mut numbers = ports.split('.').chain([bus]);
    numbers.all(|number| number.parse::<u8>().is_ok() && !number.starts_with(['0', '+']))
}

fn selector_error(text: &str) -> ParseDeviceError {
    ParseDeviceError::Selector(format!("{text:.80}"))
}

impl TryFrom<String> for DeviceId {
    type Error = ParseDeviceError;

    fn try_from(text: String) -> Result<Self, ParseDeviceError> {
        parse_id(&text).ok_or_else(|| ParseDeviceError::Id(format!("{text:.80}")))
    }
}

impl TryFrom<String> for PciSelector {
    type Error = ParseDeviceError;

    fn try_from(text: String) -> Result<Self, ParseDeviceError> {
        Self::parse(&text).ok_or_else(|| selector_error(&text))
    }
}

impl TryFrom<String> for UsbSelector {
    type Error = ParseDeviceError;

    fn try_from(text: String) -> Result<Self, ParseDeviceError> {
        match parse_id(&text) {
            Some(id) => Ok(Self::Id(id)),
            None if is_usb_port(&text) => Ok(Self::Port(text)),
            None => Err(selector_error(&text)),
        }
    }
}

impl TryFrom<String> for DevicePath {
    type Error = ParseDeviceError;

    fn try_from(text: String) -> Result<Self, ParseDeviceError> {
        let is_plain = text
            .strip_prefix("/dev/")
            .is_some_and(|rest| rest.split('/').all(|name| !["", ".", ".."].contains(&name)));
        // Any user can put a link to another device into /dev/shm.
        if !is_plain || text.starts_with("/dev/shm/") || text.contains(char::is_control) {
            return Err(selector_error(&text));
        }
        Ok(Self(text))
    }
}

impl FromStr for DeviceSelector {
    type Err = ParseDeviceError;

    fn from_str(text: &str) -> Result<Self, ParseDeviceError> {
        match PciSelector::parse(text) {
            Some(address) => Ok(Self::Pci(address)),
            None if text.starts_with('/') => text.to_owned().try_into().map(Self::Char),
            None => text.to_owned().try_into().map(Self::Usb),
        }
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}:{:04x}", self.vendor, self.product)
    }
}

impl fmt::Display for PciSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}:{:02x}:{:02x}", self.domain, self.bus, self.slot)?;
        match self.function {
            Some(function) => write!(f, ".{function}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for UsbSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Port(port) => f.write_str(port),
        }
    }
}
