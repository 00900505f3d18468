//! The package on real hosts under systemd: administration and host failures. Each test reports
//! itself as skipped if hosts cannot be booted.

mod certs;
mod container_consoles;
mod disk;
mod guests;
mod helper;
mod installing;
mod networks;
pub(crate) mod package;
mod recovery;
mod storages;
mod supervision;
mod terminal;
mod transient_units;
mod unit;
mod updates;
mod vm_consoles;
mod vms;
pub(crate) mod writer;
