//! Finds the host devices of the running domains, without calling libvirt, which a hook must not.
//!
//! libvirt keeps a status file with the live XML of each running domain.

use std::fs;
use std::path::Path;

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::passthrough::DomainDevices;

use super::attributes::entries;
use crate::error::{AtPath as _, optional};
use crate::system::HostSystem;

/// A running domain that has host devices. peerage need not manage it.
pub(super) struct RunningDomain {
    pub(super) id: VmId,
    pub(super) name: String,
    pub(super) devices: DomainDevices,
}

pub(super) fn list_running(system: &dyn HostSystem) -> Result<Vec<RunningDomain>> {
    let mut domains = Vec::new();
    for path in entries(&Path::new(system.runtime_dir()).join("qemu"))? {
        if path.extension().is_none_or(|extension| extension != "xml") {
            continue;
        }
        // The domain may have stopped meanwhile.
        let Some(xml) = optional(fs::read_to_string(&path).at(path.display()))? else { continue };
        // Most domains have no device, and need not be parsed.
        if !xml.contains("<hostdev") && !xml.contains(":passthrough") {
            continue;
        }
        let Some(id) = find_uuid(&xml) else { continue };
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        domains.push(RunningDomain { id, name, devices: DomainDevices::parse(&xml)? });
    }
    Ok(domains)
}

fn find_uuid(xml: &str) -> Option<VmId> {
    let (_, rest) = xml.split_once("<uuid>")?;
    let (uuid, _) = rest.split_once('<')?;
    uuid.parse().ok()
}
