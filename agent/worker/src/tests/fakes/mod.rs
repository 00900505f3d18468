//! A host in a temporary directory. libvirt, qemu-img, qemu-nbd and LVM are fakes. The state
//! directory and the directory driver are real.

mod drivers;
pub(super) mod host;
mod hypervisor;
pub(super) mod images;
mod incus;
mod live_changes;
pub(super) mod log;
mod lvm;
pub(super) mod machine;
pub(super) mod nbd;
mod snapshots;
pub(crate) mod sysfs;
