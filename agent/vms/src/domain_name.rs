//! The name that a VM's domain has in libvirt.
//!
//! That is the VM's own name wherever libvirt allows it. libvirt cannot rename a running domain, and
//! a domain that still has its VM's former name keeps that name from others. In both cases the VM's
//! name is in the domain's metadata, and the first definition after the obstacle is gone renames the
//! domain. The path of QEMU's PID file, its log and its sockets follow the domain's name.

use peerage_engines::DomainState;
use peerage_guest::vm::VmId;
use peerage_vm::domain::Domain;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::worker::Worker;

/// Returns the name under which a spec must be defined. Renames its domain first, if that is needed
/// and possible. `state` is that of the domain, if it exists.
pub(crate) fn prepare(
    worker: &Worker,
    spec: &VmSpec,
    state: Option<&DomainState>,
) -> Result<String> {
    let id = &spec.id;
    let wanted = &spec.name;
    let Some(state) = state else {
        let is_taken = is_taken(worker, id, wanted)?;
        return Ok(if is_taken { format!("{wanted}-{id:.8}") } else { wanted.clone() });
    };

    let current = Domain::parse(&state.xml)?.name;
    let is_in_use = state.live_xml.is_some() || state.is_saved;
    if current == *wanted || is_in_use || is_taken(worker, id, wanted)? {
        return Ok(current);
    }
    if let Err(error) = worker.hypervisor.rename(id, wanted) {
        warn!(vm = %id, %error, "cannot rename the domain");
        // The call may have taken effect all the same.
        return read(worker, id);
    }
    info!(vm = %id, from = current, to = wanted, "domain renamed");
    Ok(wanted.clone())
}

fn read(worker: &Worker, id: &VmId) -> Result<String> {
    let domains = worker.hypervisor.list()?;
    match domains.into_iter().find(|(other, _)| other == id) {
        Some((_, name)) => Ok(name),
        None => fail!(Failed, "libvirt has lost the domain {id} during its rename"),
    }
}

fn is_taken(worker: &Worker, id: &VmId, name: &str) -> Result<bool> {
    let domains = worker.hypervisor.list()?;
    Ok(domains.iter().any(|(other, other_name)| other != id && other_name == name))
}
