//! A guest's configuration in Proxmox VE's terms: keys such as `memory` and `scsi0`, with texts as values.
//!
//! `native` renders what peerage knows of a guest, and `written` overlays that with what clients wrote.
//! [`Current`] holds both. An [`Update`] translates new options into changes.

mod cards;
mod cloud_init;
mod container;
mod current;
mod drives;
mod keys;
mod machine;
mod native;
#[cfg(test)]
mod tests;
mod translation;
mod update;
pub(crate) mod volumes;
mod written;

pub(crate) use current::Current;
pub(crate) use keys::to_json;
pub(crate) use update::Update;
pub(crate) use written::Written;
