//! One step of automatic ballooning, for the running VMs that have a minimum of memory.
//!
//! It takes no lock, which could fail a start. A balloon's size is not stored anywhere.

use peerage_guest::vm::{ByteSize, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::Result;
use peerage_vm::host::ballooning::{Balloon, next_sizes};
use tracing::warn;

use crate::hypervisor::parse_live_domain;
use crate::state::migration_journal::find_lock;
use crate::system::memory::{free_memory, total_memory};
use crate::worker::Worker;

/// Resizes the balloons. Returns whether every VM has its full memory, and keeps it.
pub(crate) fn adjust_balloons(worker: &Worker) -> Result<bool> {
    let mut ids = Vec::new();
    let mut balloons = Vec::new();
    let mut is_at_rest = true;
    for id in worker.state.list(RECORD_EXTENSION)? {
        match read_balloon(worker, &id) {
            Ok(Some(balloon)) => {
                ids.push(id);
                balloons.push(balloon);
            }
            Ok(None) => {}
            Err(error) => {
                warn!(vm = %id, %error, "cannot read the balloon");
                is_at_rest = false;
            }
        }
    }

    let sizes = next_sizes(&balloons, total_memory(), free_memory());
    for ((id, balloon), size) in ids.iter().zip(&balloons).zip(sizes) {
        is_at_rest &= size == balloon.maximum && balloon.current == balloon.maximum;
        // An unchanged size is set too: it withdraws a request that the guest has not followed.
        if let Err(error) = set_balloon(worker, id, size) {
            warn!(vm = %id, %error, "cannot resize the balloon");
            is_at_rest = false;
        }
    }
    Ok(is_at_rest)
}

fn read_balloon(worker: &Worker, id: &VmId) -> Result<Option<Balloon>> {
    let spec = worker.state.read_spec(id)?;
    let Some(minimum) = spec.and_then(|spec| spec.platform.settings.min_memory) else {
        return Ok(None);
    };
    let live = parse_live_domain(worker.hypervisor.state(id)?.as_ref())?;
    let Some(live) = live.filter(|live| live.platform.settings.balloon) else { return Ok(None) };
    // VFIO pins all of a VM's memory, so the host would gain nothing.
    if !live.devices.pci.is_empty() {
        return Ok(None);
    }
    let maximum = live.platform.memory;
    Ok(Some(Balloon { minimum: minimum.min(maximum), current: live.current_memory, maximum }))
}

fn set_balloon(worker: &Worker, id: &VmId, size: ByteSize) -> Result<()> {
    // libvirt would hold the call back until the migration has ended.
    if find_lock(&worker.state, id)?.is_some() {
        return Ok(());
    }
    worker.hypervisor.set_balloon(id, size)
}
