//! The records of snapshots that libvirt has yet to get, in a file that survives a crash.
//!
//! They wait there while a VM that has arrived has no domain yet, and while a VM with snapshots is
//! migrated live, which libvirt refuses as long as it knows of one.

use peerage_guest::vm::VmId;
use peerage_guest::vm::snapshot::Snapshot;
use peerage_vm::Result;
use peerage_vm::format::{FIRST_FORMAT, Stored};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::snapshot_records::libvirt_snapshots;
use crate::state::STAGED_SNAPSHOTS;
use crate::worker::Worker;

#[derive(Serialize, Deserialize)]
struct StagedSnapshots {
    /// In the order in which libvirt gets them.
    records: Vec<StagedRecord>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StagedRecord {
    pub(crate) xml: String,
    /// The record without the memory, in case libvirt refuses the hardware for that.
    pub(crate) fallback: Option<String>,
}

impl Stored for StagedSnapshots {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

/// Stores records for [`record_staged`], which gives them to libvirt in this order.
pub(crate) fn stage(worker: &Worker, id: &VmId, records: Vec<StagedRecord>) -> Result<()> {
    worker.state.write_json(id, STAGED_SNAPSHOTS, &StagedSnapshots { records })
}

/// Takes all records of a VM away from libvirt, until [`record_staged`] gives them back.
pub(crate) fn withdraw(worker: &Worker, id: &VmId) -> Result<()> {
    let entries = libvirt_snapshots(worker, id)?;
    if entries.is_empty() {
        return Ok(());
    }
    let current = worker.hypervisor.current_snapshot(id)?;
    let snapshots = entries.iter().map(|entry| entry.snapshot.clone()).collect();
    let mut records = Vec::new();
    for snapshot in in_order(snapshots, current.as_deref()) {
        let entry = entries.iter().find(|entry| entry.snapshot.name == snapshot.name);
        records.extend(entry.map(|entry| StagedRecord { xml: entry.xml.clone(), fallback: None }));
    }
    stage(worker, id, records)?;

    info!(vm = %id, count = entries.len(), "withdrawing the records of the snapshots");
    for entry in &entries {
        worker.hypervisor.forget_snapshot(id, &entry.snapshot.name)?;
    }
    Ok(())
}

/// Returns the snapshots with each parent before its children, as libvirt requires. The current one is
/// repeated at the end, because the last one that is recorded becomes current.
pub(crate) fn in_order(mut waiting: Vec<Snapshot>, current: Option<&str>) -> Vec<Snapshot> {
    let mut ordered: Vec<Snapshot> = Vec::new();
    while !waiting.is_empty() {
        let ready = waiting.iter().position(|snapshot| !has_parent_in(&waiting, snapshot));
        // Only a forged cycle has none that is ready.
        let mut snapshot = waiting.remove(ready.unwrap_or(0));
        if !has_parent_in(&ordered, &snapshot) {
            snapshot.parent = None;
        }
        ordered.push(snapshot);
    }
    let current_snapshot = ordered.iter().find(|snapshot| Some(snapshot.name.as_str()) == current);
    ordered.extend(current_snapshot.cloned());
    ordered
}

/// Gives libvirt the staged records of a VM, if it has any.
pub(crate) fn record_staged(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(staged) = worker.state.read_json::<StagedSnapshots>(id, STAGED_SNAPSHOTS)? else {
        return Ok(());
    };
    if worker.hypervisor.state(id)?.is_none() {
        return Ok(());
    }
    for record in &staged.records {
        give_to_libvirt(worker, id, record)?;
    }
    worker.state.remove_file(id, STAGED_SNAPSHOTS)
}

fn give_to_libvirt(worker: &Worker, id: &VmId, record: &StagedRecord) -> Result<()> {
    let hypervisor = &worker.hypervisor;
    let Err(error) = hypervisor.record_snapshot(id, &record.xml) else { return Ok(()) };
    let Some(fallback) = &record.fallback else { return Err(error) };

    // Only the same error twice in a row counts as a refusal.
    worker.channel.warn_of_error(id, &error);
    match hypervisor.record_snapshot(id, &record.xml) {
        Err(second_error) if second_error == error => {
            worker.channel.warn("that snapshot is kept without its memory");
            hypervisor.record_snapshot(id, fallback)
        }
        result => result,
    }
}

fn has_parent_in(list: &[Snapshot], child: &Snapshot) -> bool {
    list.iter().any(|other| Some(&other.name) == child.parent.as_ref())
}
