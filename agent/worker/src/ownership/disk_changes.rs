//! Makes the storages' records follow a change of a VM's disks, before the guest can write to a new
//! disk and before an old one is deleted. A takeover from an older record would start the VM without a
//! disk, or from a volume that it has left.

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::cleanup::remove_stale;
use super::reading::{read_at, volumes_by_location};
use super::writing::{Rewrite, publish, publish_beside};
use crate::storage::space;
use crate::worker::Worker;

/// Fails unless the records in the locations of both specs have the disks of `spec`, or are gone.
///
/// A mere removal goes ahead on a storage that is full or unavailable, because it is the way out. An
/// outdated record then names a disk too many, which loses no write.
pub(crate) fn record_disks(worker: &Worker, spec: &VmSpec, former: &VmSpec) -> Result<()> {
    if spec.has_same_disks(former) {
        return Ok(());
    }
    let updated = publish(worker, spec).and_then(|()| leave_locations(worker, spec, former));
    let Err(error) = updated else { return Ok(()) };

    let is_mere_removal = !spec.gains_disk_over(former);
    let is_way_out = is_mere_removal && is_unavailable_or_full(worker, former, &error);
    if is_way_out || all_records_agree(worker, spec, former) {
        worker.channel.warn_of_error(&spec.id, &error);
        return Ok(());
    }
    Err(error
        .kind
        .error(format_args!("the record beside the VM's disks cannot be updated: {error}")))
}

/// Returns whether `error` is that of an unavailable storage, or a storage of `spec` is full.
fn is_unavailable_or_full(worker: &Worker, spec: &VmSpec, error: &VmError) -> bool {
    error.kind == VmErrorKind::Refused
        || spec.disks.iter().any(|disk| space::is_full(worker, &disk.chain.volume))
}

/// Checks that [`record_disks`] can succeed, by rewriting the records in the locations of both specs.
pub(crate) fn check_recordable(worker: &Worker, current: &VmSpec, planned: &VmSpec) -> Result<()> {
    let disks = [&current.disks[..], &planned.disks[..]].concat();
    if let Err(error) = publish_beside(worker, current, &disks, Rewrite::All) {
        fail!(Failed, "the record beside the VM's disks cannot be updated: {error}");
    }
    Ok(())
}

/// Removes the records from the locations that the VM leaves. One on a storage that is unavailable stays,
/// and its revision shows that it is outdated.
fn leave_locations(worker: &Worker, spec: &VmSpec, former: &VmSpec) -> Result<()> {
    let mut reachable = former.clone();
    reachable.disks.retain(|disk| {
        let Err(error) = worker.driver(&disk.chain.volume).exists() else { return true };
        warn!(vm = %spec.id, %error, "cannot look for the volume");
        error.kind != VmErrorKind::Refused
    });
    remove_stale(worker, &reachable, Some(spec))
}

fn all_records_agree(worker: &Worker, spec: &VmSpec, former: &VmSpec) -> bool {
    let volumes = volumes_by_location(spec.disks.iter().chain(&former.disks));
    let mut has_record = false;
    for volume in volumes.into_values() {
        match read_at(worker, &spec.id, volume) {
            Ok(Some(record)) if record.has_disks_of(spec) => has_record = true,
            Ok(None) => {}
            Ok(Some(_)) | Err(_) => return false,
        }
    }
    has_record
}
