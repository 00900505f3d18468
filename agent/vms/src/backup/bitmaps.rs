//! Chooses the base of an incremental backup, and removes the obsolete dirty bitmaps.
//!
//! In a dirty bitmap, QEMU marks the clusters of a disk that change after a backup. That backup is
//! *tracked* while its bitmap is valid. It can then be the *base* of a backup of only the changes.

use peerage_guest::vm::BackupName;
use peerage_vm::backup::{CHAIN_LENGTH_MAX, Catalog, Manifest};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use crate::disk_metadata::{BITMAP_PREFIX, DiskEditor, DiskMetadata};

/// Returns the start of the names of a storage's bitmaps. Each storage has its own chain.
pub(super) fn bitmap_prefix(storage: &str) -> String {
    let hash = blake3::hash(storage.as_bytes()).to_hex();
    format!("{BITMAP_PREFIX}{:.8}-", hash.as_str())
}

/// Removes the bitmaps whose names start with `prefix` from the disks, except for `kept_bitmap`.
pub(super) fn keep_only_bitmap(
    editor: &DiskEditor<'_>,
    spec: &VmSpec,
    metadata: &[DiskMetadata],
    prefix: &str,
    kept_bitmap: Option<&str>,
) -> Result<()> {
    // A template gets no bitmaps, because its linked clones keep its disks locked.
    if spec.template {
        return Ok(());
    }
    let is_obsolete = |bitmap: &str| bitmap.starts_with(prefix) && Some(bitmap) != kept_bitmap;
    for (disk, disk_metadata) in spec.disks.iter().zip(metadata) {
        if disk_metadata.bitmaps.keys().any(|bitmap| is_obsolete(bitmap)) {
            editor.remove_bitmaps(disk, is_obsolete)?;
        }
    }
    Ok(())
}

/// Returns the backup that `next` can be based on, or why there is none.
pub(super) fn find_base<'c>(
    catalog: &'c Catalog,
    next: &Manifest,
    metadata: &[DiskMetadata],
) -> Result<(&'c BackupName, &'c Manifest)> {
    if next.spec.template {
        fail!(Refused, "the disks of a template have no dirty bitmaps");
    }
    for (disk, disk_metadata) in next.spec.disks.iter().zip(metadata) {
        if !disk_metadata.supports_bitmaps {
            fail!(Refused, "{} is not a qcow2 image that can hold a dirty bitmap", disk.name());
        }
    }

    // Only a tracked backup can be the base. Without one, the newest backup gives the reason.
    let cluster = &next.origin.cluster;
    let tracked = catalog.of_cluster(cluster).find(|(_, backup)| is_tracked(backup, metadata));
    let newest = catalog.of_cluster(cluster).next();
    let Some((name, base)) = tracked.or(newest) else {
        fail!(Refused, "the storage has no earlier one");
    };

    let layout = |disk: &Disk| (disk.index, disk.volume_id(), disk.chain.size);
    let base_layout = base.spec.disks.iter().map(layout);
    let next_layout = next.spec.disks.iter().map(layout);
    if !base_layout.eq(next_layout) {
        fail!(Refused, "a disk was added, removed, grown, moved or restored");
    }
    if catalog.check(name).is_err() {
        fail!(Refused, "the last one is damaged");
    }
    if catalog.lineage(name).count() >= CHAIN_LENGTH_MAX {
        fail!(Refused, "the chain has reached {CHAIN_LENGTH_MAX} backups");
    }
    // This check is last. In the cases above, a failed attempt has also removed the bitmap, which
    // would hide the real reason.
    if !is_tracked(base, metadata) {
        fail!(
            Refused,
            "the dirty bitmap of the last one is gone, as after a crash, a migration or a rollback"
        );
    }
    Ok((name, base))
}

/// Returns whether the dirty bitmap that a backup has started is still valid on every disk.
fn is_tracked(backup: &Manifest, metadata: &[DiskMetadata]) -> bool {
    let Some(bitmap) = &backup.bitmap else { return false };
    metadata.iter().all(|disk| disk.bitmaps.get(bitmap) == Some(&true))
}
