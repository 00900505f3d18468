//! Why a text is not the value of a hardware field.

use std::num::ParseIntError;

use crate::vm::size::ParseSizeError;

/// Why a text is not a value of a field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// It is not a size.
    #[error(transparent)]
    Size(#[from] ParseSizeError),
    /// It is not a whole number.
    #[error(transparent)]
    Number(#[from] ParseIntError),
    /// It is not a VLAN tag.
    #[error("the VLAN tag must be a number from 1 to 4094")]
    VlanTag,
    /// It is none of the choices.
    #[error("{0:?} is not one of the choices")]
    Choice(String),
    /// It is none of the choices, which the error lists.
    #[error("{0:?} is not one of these: {1}")]
    ListedChoice(String, String),
    /// It is neither on nor off.
    #[error("{0:?} is neither true nor false")]
    Switch(String),
    /// A list has an entry twice, or too many.
    #[error("{0:?} is given twice, or the list is too long")]
    Repeated(String),
    /// It is not a CPU flag.
    #[error("{0:?} is not a CPU flag with + or -: write a list such as +pcid,-aes, or none")]
    CpuFlag(String),
    /// It is not a vendor ID of Hyper-V.
    #[error("the vendor ID must have 1 to 12 letters, digits or spaces")]
    VendorId,
    /// It is not an SMBIOS string.
    #[error(
        "{0:?} is not an SMBIOS string: write KEY=TEXT with up to 255 bytes, such as \
         serial=A1,product=Web, and double each comma within a text"
    )]
    Smbios(String),
    /// It is not the date or the release of a BIOS.
    #[error("write bios-date as MM/DD/YYYY, and bios-release as two numbers such as 1.16")]
    BiosFormat,
    /// It is not a PCI address.
    #[error("{0:?} is not a PCI address: write BUS:SLOT.FUNCTION in hex, such as 00:12.0")]
    PciAddress(String),
    /// It is not a name with a PCI address.
    #[error("{0:?} lacks an address: write NAME=BUS:SLOT.FUNCTION")]
    PciEntry(String),
    /// It is not a generation ID.
    #[error("{0:?} is not a generation ID: write a UUID, new or none")]
    GenerationId(String),
}
