//! The copy of a VM's spec on a storage that has only block devices. It is zero-padded JSON in a small
//! volume of its own.

use std::fs::File;
use std::io::{Read as _, Write as _};

use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use serde_json::Value;

use crate::error::AtPath as _;

pub(super) const SIZE: ByteSize = ByteSize::mib(1);

pub(super) fn name(vm: &VmId) -> String {
    format!("vm-{vm}-spec")
}

/// Returns the VM whose copy is in the volume of this name, if it has one.
pub(super) fn parse_name(name: &str) -> Option<VmId> {
    name.strip_prefix("vm-")?.strip_suffix("-spec")?.parse().ok()
}

pub(super) fn write(mut device: File, path: &str, copy: &Value) -> Result<()> {
    let mut bytes = format!("{copy:#}\n").into_bytes();
    bytes.resize(SIZE.0 as usize, 0);
    device.write_all(&bytes).at(path)?;
    device.sync_all().at(path)
}

/// Returns the copy, if it is intact.
pub(super) fn read(device: File, path: &str) -> Result<Option<Value>> {
    let mut bytes = Vec::new();
    device.take(SIZE.0).read_to_end(&mut bytes).at(path)?;
    let json = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok(serde_json::from_slice(json).ok())
}
