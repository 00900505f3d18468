//! What each operation does with the fields of a VM's platform, disks and network cards.
//!
//! The planners and the parser of domains call these functions, and otherwise copy a platform, a
//! disk or a card as a whole. So a new field survives a clone, a restore, a rollback and a
//! migration unless a function here changes it.

mod cd;
mod cpu;
pub(crate) mod disk;
mod firmware;
pub(crate) mod machine;
pub(crate) mod nic;
mod pci;
pub(crate) mod pci_xml;
pub(crate) mod platform;
mod platform_xml;
pub(crate) mod ports;
mod quirks;
mod slots;
pub(crate) mod validation;
