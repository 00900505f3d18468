//! Keeps the names of a host's VMs unique.

use peerage_guest::vm::VmId;
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::Domain;
use peerage_vm::{Result, fail_at};

use crate::worker::Worker;

/// Checks that no VM but `owner` has a name. `domains` has the UUID and the name of each of libvirt's
/// domains.
pub(crate) fn check_name_is_free(
    worker: &Worker,
    name: &str,
    owner: Option<&VmId>,
    domains: &[(VmId, String)],
) -> Result<()> {
    for (id, domain_name) in domains {
        if Some(id) != owner && domain_name.eq_ignore_ascii_case(name) {
            check_vm_name(worker, id, name)?;
        }
    }

    for id in worker.state.list(RECORD_EXTENSION)? {
        let Ok(Some(record)) = worker.state.read(&id) else { continue };
        let has_name = record.specs().any(|spec| spec.name.eq_ignore_ascii_case(name));
        if !has_name || Some(&id) == owner {
            continue;
        }
        // A VM that libvirt does not know still reserves its name through peerage's record of it.
        if domains.iter().all(|(domain_id, _)| *domain_id != id) {
            fail_at!(
                "name",
                Exists,
                "the name {name} belongs to the VM {id}, which is being created or removed, or \
                 was undefined with virsh"
            );
        }
        if record.has_transaction() {
            return refuse(name);
        }
        check_vm_name(worker, &id, name)?;
    }
    Ok(())
}

/// A domain can have its VM's former name, and so can a record after `virsh domrename`.
fn check_vm_name(worker: &Worker, id: &VmId, name: &str) -> Result<()> {
    if let Some(state) = worker.hypervisor.state(id)?
        && Domain::parse(&state.xml)?.vm_name.eq_ignore_ascii_case(name)
    {
        return refuse(name);
    }
    Ok(())
}

fn refuse(name: &str) -> Result<()> {
    fail_at!("name", Exists, "this node already has a VM named {name}: choose another name")
}
