//! How users enter and see the hardware fields of a VM, a disk and a network card.
//!
//! The CLI derives its flags and tables from these descriptions, and the web UI its forms and rows.
//! The worker does not trust either, and checks each value again.

mod description;
mod table;
#[cfg(test)]
mod tests;

pub use description::{
    Blank, Choice, Control, DeviceField, Input, Placement, Setter, ValueError, VmField,
};
pub use table::{DISK_FIELDS, DISK_SIZE, NIC_FIELDS, VM_FIELDS};

use super::details::HardwareItem;

/// Returns the fields that a row of the Hardware page shows.
pub fn fields_in_row(row: &HardwareItem) -> Vec<&'static VmField> {
    VM_FIELDS.iter().filter(|field| field.row == *row).collect()
}
