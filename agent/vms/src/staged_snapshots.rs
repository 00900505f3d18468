//! The snapshots of a VM that was taken over, which wait until libvirt has its domain.

use peerage_guest::vm::VmId;
use peerage_guest::vm::snapshot::Snapshot;
use peerage_vm::Result;
use peerage_vm::format::{FIRST_FORMAT, Stored};
use peerage_vm::snapshot::record_xml;
use serde::{Deserialize, Serialize};

use crate::state::STAGED_SNAPSHOTS;
use crate::worker::Worker;

#[derive(Serialize, Deserialize)]
pub(crate) struct StagedSnapshots {
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) current: Option<String>,
}

impl Stored for StagedSnapshots {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

impl StagedSnapshots {
    pub(crate) fn write(&self, worker: &Worker, id: &VmId) -> Result<()> {
        if self.snapshots.is_empty() {
            return Ok(());
        }
        worker.state.write_json(id, STAGED_SNAPSHOTS, self)
    }

    /// Returns the snapshots with each parent before its children, as libvirt requires. The current
    /// one is repeated at the end, because the last one that is recorded becomes current.
    fn in_order(self) -> Vec<Snapshot> {
        let mut waiting = self.snapshots;
        let mut ordered: Vec<Snapshot> = Vec::new();
        let has_parent_in = |list: &[Snapshot], child: &Snapshot| {
            list.iter().any(|other| Some(&other.name) == child.parent.as_ref())
        };
        while !waiting.is_empty() {
            let ready = waiting.iter().position(|snapshot| !has_parent_in(&waiting, snapshot));
            // Only a forged cycle has none that is ready.
            let mut snapshot = waiting.remove(ready.unwrap_or(0));
            if !has_parent_in(&ordered, &snapshot) {
                snapshot.parent = None;
            }
            ordered.push(snapshot);
        }
        let current = ordered.iter().find(|snapshot| Some(&snapshot.name) == self.current.as_ref());
        ordered.extend(current.cloned());
        ordered
    }
}

/// Gives libvirt the staged snapshots of a VM, if it has any.
pub(crate) fn record_staged(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(staged) = worker.state.read_json::<StagedSnapshots>(id, STAGED_SNAPSHOTS)? else {
        return Ok(());
    };
    let Some(domain) = worker.hypervisor.state(id)? else { return Ok(()) };
    for snapshot in staged.in_order() {
        worker.hypervisor.record_snapshot(id, &record_xml(&snapshot, &domain.xml)?)?;
    }
    worker.state.remove_file(id, STAGED_SNAPSHOTS)
}
