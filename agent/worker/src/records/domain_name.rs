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
        // If another VM really has the name, libvirt refuses the definition.
        let is_former = is_former_name_of_other(worker, id, wanted)?;
        return Ok(if is_former { format!("{wanted}-{id:.8}") } else { wanted.clone() });
    };

    let current = Domain::parse(&state.xml)?.name;
    let is_in_use = state.live_xml.is_some() || state.is_saved;
    if current == *wanted || is_in_use || other_domain(worker, id, wanted)?.is_some() {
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

/// Returns the domain other than `id` that has a name.
fn other_domain(worker: &Worker, id: &VmId, name: &str) -> Result<Option<VmId>> {
    let mut domains = worker.hypervisor.list()?.into_iter();
    let found = domains.find(|(other, other_name)| other != id && other_name == name);
    Ok(found.map(|(other, _)| other))
}

/// Returns whether a domain other than `id` has a name that its VM no longer has.
fn is_former_name_of_other(worker: &Worker, id: &VmId, name: &str) -> Result<bool> {
    let Some(other) = other_domain(worker, id, name)? else { return Ok(false) };
    let Some(state) = worker.hypervisor.state(&other)? else { return Ok(false) };
    Ok(Domain::parse(&state.xml)?.vm_name != name)
}
