//! The *marks* by which the source knows what has changed since a round. The replica stores them.
//!
//! The name of a dirty bitmap marks a disk that has it. A *stamp* marks a disk that no QEMU has open: it
//! stays the same until anything writes to the volume. So a stopped VM costs no read, also on a storage
//! without persistent bitmaps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use peerage_guest::vm::{MigrationId, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::Result;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::storage::DiskSource;

use crate::image_tool::Layer;
use crate::state::migration_journal::boot_id;
use crate::storage::disk_metadata::{DiskEditor, bitmap_prefix};
use crate::storage::volumes;
use crate::worker::Worker;

/// The marks of each disk, by its index.
pub(crate) type Marks = BTreeMap<u8, BTreeSet<String>>;

/// The positions of the completed reads, the written sectors and the discarded sectors in a block
/// device's `stat` (Linux's `Documentation/block/stat.rst`).
const READS: usize = 0;
const WRITTEN: usize = 6;
const DISCARDED: usize = 13;

/// Returns the text from which the names of the bitmaps for the replica on a node derive.
pub(super) fn place(peer: &str) -> String {
    format!("replica:{peer}")
}

/// Returns the name of the bitmap that tracks a VM after a migration, for the replica that stays on `source`.
pub(crate) fn reverse_bitmap(source: &str, migration: &MigrationId) -> String {
    format!("{}{:.16}", bitmap_prefix(&place(source)), migration.as_str().replace('-', ""))
}

/// Returns the marks that a VM's disks have now, for the replica on `peer`: the valid bitmaps of an open
/// disk, and the stamp of any other.
pub(crate) fn current_marks(worker: &Worker, spec: &VmSpec, peer: &str) -> Result<Marks> {
    let editor = DiskEditor::new(worker, &spec.id)?;
    let prefix = bitmap_prefix(&place(peer));
    let mut marks = Marks::new();
    for disk in &spec.disks {
        let of_disk = if editor.is_open(disk) {
            let mut bitmaps = editor.inspect(disk)?.bitmaps;
            bitmaps.retain(|name, is_valid| *is_valid && name.starts_with(&prefix));
            bitmaps.into_keys().collect()
        } else {
            BTreeSet::from_iter(stamp_disk(worker, &spec.id, disk)?)
        };
        marks.insert(disk.index, of_disk);
    }
    Ok(marks)
}

pub(super) fn stamp_disk(worker: &Worker, id: &VmId, disk: &Disk) -> Result<Option<String>> {
    Ok(stamp(worker, id, &volumes::open(worker, &disk.chain)?[0]))
}

/// Returns the stamp of a volume, unless this host cannot see all writes to it.
pub(super) fn stamp(worker: &Worker, id: &VmId, volume: &Layer) -> Option<String> {
    let metadata = volume.file.metadata().ok()?;
    let state = match &volume.source {
        DiskSource::File(_) => format!("{:?} {}", metadata.modified().ok()?, metadata.len()),
        DiskSource::Block(_) => {
            // The counters miss what waits in the page cache, and a rollback, which writes the VM's record.
            volume.file.sync_all().ok()?;
            let record_time =
                fs::metadata(worker.state.path(id, RECORD_EXTENSION)).ok()?.modified().ok()?;
            format!("{} {record_time:?} {}", boot_id(), write_counters(metadata.rdev())?)
        }
        DiskSource::Rbd(_) => return None,
    };
    let identity =
        format!("{} {} {} {state}", worker.context.node_id, volume.source.name(), metadata.ino());
    Some(format!("stamp-{:.32}", blake3::hash(identity.as_bytes()).to_hex().as_str()))
}

/// Returns how much was written to a block device since it appeared, if the kernel counts that.
fn write_counters(device: u64) -> Option<String> {
    let dir = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let statistics = fs::read_to_string(format!("{dir}/stat")).ok()?;
    let fields: Vec<&str> = statistics.split_whitespace().collect();
    // It tells two devices with the same number apart, from Linux 5.15 on.
    let sequence = fs::read_to_string(format!("{dir}/diskseq")).unwrap_or_default();
    let is_counted = *fields.get(READS)? != "0";
    is_counted.then_some(format!("{sequence} {} {}", fields.get(WRITTEN)?, fields.get(DISCARDED)?))
}
