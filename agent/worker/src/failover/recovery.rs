//! Recovers a VM on an operator's word that its host is off.
//!
//! If the VM is armed, its owner must also be silent for as long as its watchdog would take. That needs
//! no sanlock, and the supervisor arms the VM again.

use peerage_guest::vm::failover::WantedState;
use peerage_guest::vm::{Takeover, TakeoverOptions, VmDetails, VmId};
use peerage_vm::Result;
use peerage_vm::failover::{LeaseRecord, Protection};
use peerage_vm::spec::VmSpec;

use crate::lease::lockspace::Lockspace;
use crate::lease::{Lease, wait_for_silence};
use crate::ownership::local::LocalIdentity;
use crate::state::{LOCK_TIMEOUT, TOMBSTONE};
use crate::takeover;
use crate::worker::Worker;

/// The lease record that a recovery replaces, if the VM has failover.
struct FormerLease(Option<(Lockspace, LeaseRecord)>);

/// Recovers a VM from its shared disks.
pub(crate) fn recover(worker: &Worker, order: &Takeover) -> Result<VmDetails> {
    let mut plan = takeover::make_plan(worker, order)?;
    let former = FormerLease::wait_out(worker, &plan.spec, &mut plan.warnings)?;
    let starts = order.options.start && plan.may_start();
    takeover::carry_out(worker, order, plan, || former.claim(worker, &order.vm.id, starts))
}

pub(crate) fn recover_from_replica(
    worker: &Worker,
    id: &VmId,
    options: &TakeoverOptions,
) -> Result<VmDetails> {
    takeover::replica::promote(
        worker,
        id,
        options,
        |plan| {
            let former = FormerLease::wait_out(worker, &plan.spec, &mut plan.warnings)?;
            // The owner may have turned failover off after the last round.
            if former.0.is_none() && plan.spec.failover.take().is_some() {
                plan.spec.lease_dir = None;
                plan.warnings.push(
                    "the VM is recovered without failover, because it has no lease".to_owned(),
                );
            }
            Ok(former)
        },
        |former| former.claim(worker, id, options.start),
    )
}

impl FormerLease {
    /// Waits until the lease has expired. A dry run only warns of that.
    fn wait_out(worker: &Worker, spec: &VmSpec, warnings: &mut Vec<String>) -> Result<Self> {
        let Some(lockspace) = Lockspace::of_vm(spec)? else { return Ok(Self(None)) };
        let record = lockspace.read_record(&spec.id)?;
        let Some(record) = record.filter(|record| record.protection != Protection::Off) else {
            return Ok(Self(None));
        };
        let host = lockspace.find_host(&worker.state)?;
        if record.protection == Protection::Armed
            && record.absence.is_none()
            && !record.names(&host)
        {
            let seconds = lockspace.timeouts.dead_after().as_secs();
            let warning =
                format!("the VM has failover, so the recovery waits {seconds} s for its lease");
            if worker.context.is_dry_run {
                warnings.push(warning);
            } else {
                worker.channel.warn(warning);
                wait_for_silence(worker, &lockspace, &record)?;
            }
        }
        Ok(Self(Some((lockspace, record))))
    }

    /// Makes this host the owner in the lease record.
    fn claim(&self, worker: &Worker, id: &VmId, starts: bool) -> Result<()> {
        let Some((lockspace, record)) = &self.0 else { return Ok(()) };
        let wanted = if starts { WantedState::Running } else { WantedState::Stopped };
        LocalIdentity::refresh(worker)?;
        worker.state.remove_file(id, TOMBSTONE)?;
        let lease = Lease::open(&worker.state, lockspace, id, LOCK_TIMEOUT)?;
        lease.write(&LeaseRecord { wanted, failures: 0, ..record.claimed(&lease.host, None) })
    }
}
