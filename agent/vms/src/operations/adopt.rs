//! Takes over a domain that root has named. Its disks stay where they are.

use std::time::Duration;

use peerage_guest::vm::{VmDetails, VmId};
use peerage_helper::vms::PERMIT_EXTENSION;
use peerage_vm::plan::Plan;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::adopted_spec::read_spec;
use crate::error::interrupted;
use crate::host::Host;
use crate::hypervisor::parse_live_domain;
use crate::state::{LOCK_TIMEOUT, LockMode, ORIGINAL_XML, Record};
use crate::storage::{dependents, spec_copies};
use crate::transaction::{define, settle};
use crate::vm::{Vm, plan_details};
use crate::worker::Worker;

/// How long root's permit for an adoption, a file in the state directory, is valid.
const PERMIT_LIFETIME: Duration = Duration::from_secs(600);

/// Adopts a domain, or the changes that root has made to a managed one.
pub(crate) fn adopt(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    if worker.state.age(id, PERMIT_EXTENSION).is_none_or(|age| age > PERMIT_LIFETIME) {
        fail!(NotAllowed, "only root on the VM's host can adopt it, with `peerage guest adopt`");
    }

    let _lock = worker.state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    settle(worker, id)?;
    let adopted = take_over(worker, id);
    // A domain that stays unmanaged must not leave files, such as its lock.
    if worker.state.read(id)?.is_none() {
        worker.state.remove(id)?;
    }
    adopted
}

fn take_over(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    let Some(state) = worker.hypervisor.state(id)? else {
        fail!(NotFound, "this node has no VM {id}")
    };
    let old_record = worker.state.read(id)?;
    let old = old_record.as_ref().and_then(|record| record.spec.as_ref());
    let spec = read_spec(worker, id, &state, old)?;
    let warning = format!(
        "from its next start, the VM has peerage's screen without a VNC port, and its defaults \
         for USB, clocks and disk caches; its former definition is kept in {}",
        worker.state.path(id, ORIGINAL_XML)
    );
    if worker.context.is_dry_run {
        let live = parse_live_domain(Some(&state))?;
        let plan = Plan { spec, fills: Vec::new(), warnings: vec![warning] };
        return plan_details(&plan, live.as_ref());
    }

    worker.channel.warn(warning);
    let qemu_user = Host::new(worker)?.capabilities.qemu_user;
    worker.system.install_hook(&worker.state)?;
    worker.channel.check_cancelled()?;
    if !worker.state.has(id, ORIGINAL_XML)? {
        worker.state.write_file(id, ORIGINAL_XML, state.xml.as_bytes())?;
    }

    // Both specs have the same disks, so a recovery rolls forward and deletes none.
    let record = Record::committed(qemu_user, Some(spec.clone()), spec.clone());
    worker.state.write(id, &record).map_err(interrupted)?;
    info!(vm = %id, "adoption committed");
    let defined = define(worker, &spec);
    if let Err(error) = &defined {
        warn!(vm = %id, %error, "cannot define the adopted domain");
    }
    // The adoption is undone only if libvirt certainly still has the former definition.
    if let Err(error) = defined
        && let Ok(Some(current)) = worker.hypervisor.state(id)
        && current.xml == state.xml
    {
        match &old_record {
            Some(old_record) => worker.state.write(id, old_record).map_err(interrupted)?,
            None => worker.state.remove(id).map_err(interrupted)?,
        }
        return Err(error);
    }

    if let Err(why) = clean_up(worker, &spec, old) {
        fail!(
            Interrupted,
            "the change is made, but its cleanup has failed and will be retried: {why}"
        );
    }
    Vm::load(worker, id)?.details(worker)
}

/// Removes the outdated copies of the spec and the outdated claims, and ends the transaction.
fn clean_up(worker: &Worker, spec: &VmSpec, old: Option<&VmSpec>) -> Result<()> {
    // The copies may be those of another host, which `settle` would not replace.
    spec_copies::remove_stale(worker, spec, None)?;
    if let Some(old) = old {
        dependents::release(old, Some(spec))?;
    }
    settle(worker, &spec.id)
}
