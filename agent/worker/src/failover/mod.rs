//! Automatic failover: the supervisor of each storage, its jobs, and the guard.
//! [`peerage_vm::failover`] has the rules, and [`crate::lease`] carries out their steps.

mod guard;
mod host_watch;
mod recovery;
mod start;
mod stored_vms;
mod supervisor;
mod takeover;

use std::sync::mpsc::Receiver;

use peerage_guest::vm::VmOutcome;
use peerage_guest::vm::failover::FailoverRequest;
use peerage_vm::Result;

pub use self::guard::{GUARD, guard_main};
pub(crate) use self::recovery::{recover, recover_from_replica};
use crate::lease::checks::describe_host;
use crate::worker::Worker;

pub(crate) fn serve(
    worker: &Worker,
    request: FailoverRequest,
    frames: &Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    match request {
        FailoverRequest::DescribeHost => describe_host(&worker.state).map(VmOutcome::FailoverHost),
        FailoverRequest::Supervise(storage) => supervisor::supervise(worker, &storage, frames),
        FailoverRequest::CheckTakeovers(storage) => {
            takeover::find_obstacles(worker, &storage).map(VmOutcome::Obstacles)
        }
        FailoverRequest::TakeOver(order) => {
            Ok(VmOutcome::Vm(takeover::take_over(worker, &order)?.into()))
        }
        FailoverRequest::Start(id) => Ok(VmOutcome::Vm(start::start(worker, &id)?.into())),
        FailoverRequest::KeepOff(id) => Ok(VmOutcome::Vm(start::keep_off(worker, &id)?.into())),
    }
}
