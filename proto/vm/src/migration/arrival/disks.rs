//! Decides, on the target of a migration, where each disk of the offered VM goes.
//!
//! A disk is *shared* if both nodes reach the same volume, and is otherwise *copied* to a new one.
//! To find out, the source writes a probe file to the disk's storage, and the target looks for it.
//! The copy of a disk that the running VM has open is a *mirror*, which QEMU makes.
//!
//! A disk's *chain* is its own volume and, for a linked clone, the base images below that volume.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::hardware::CacheMode;
use peerage_guest::vm::{ByteSize, CheckKind};

use super::checklist::Checklist;
use super::inputs::{ArrivalHost, Capacity, Offer};
use crate::failover::lease_move_error;
use crate::paths::is_plain_path;
use crate::plan::{DISKS_MAX, PlanHost};
use crate::spec::{Chain, Disk, Volume};
use crate::storage::Allocation;
use crate::{Result, fail};

/// Gives each disk its volume on the target, and adds the results to `checks`. Stops at the first
/// disk that fails. Returns the indexes of the disks that must be copied.
pub(super) fn place_disks(
    host: &dyn ArrivalHost,
    offer: &Offer,
    disks: &mut [Disk],
    checks: &mut Checklist,
) -> BTreeSet<u8> {
    let mut planner = DiskPlanner {
        host,
        offer,
        checks,
        disks_to_copy: BTreeSet::new(),
        needed_bytes: BTreeMap::new(),
    };
    for disk in disks {
        if let Err(why) = planner.place_disk(disk) {
            planner.checks.push(CheckKind::Storage.failed_with(&why));
            break;
        }
    }
    planner.disks_to_copy
}

pub(super) fn check_disk_size(host: &dyn PlanHost, disk: &Disk) -> Result<()> {
    let name = disk.name();
    let size = disk.chain.size;
    let limit = host.limits().disk;
    if size > limit {
        fail!(Refused, "{name} has {size}, and the target allows disks of {limit}");
    }
    Ok(())
}

struct DiskPlanner<'a> {
    host: &'a dyn ArrivalHost,
    offer: &'a Offer,
    checks: &'a mut Checklist,
    /// The indexes of the disks that must be copied.
    disks_to_copy: BTreeSet<u8>,
    /// The bytes that the copies take so far, by storage.
    needed_bytes: BTreeMap<String, u64>,
}

impl DiskPlanner<'_> {
    /// Decides whether a disk is shared or copied, and gives it its volume on the target.
    fn place_disk(&mut self, disk: &mut Disk) -> Result<()> {
        self.check_settings(disk)?;
        if let Some(chain) = self.find_replica(disk) {
            let message = format!(
                "{} has a replica on {}, so only its changes are copied",
                disk.name(),
                chain.volume.storage_label()
            );
            self.checks.push(CheckKind::Storage.ok(message));
            disk.chain = chain;
            self.disks_to_copy.insert(disk.index);
            return Ok(());
        }

        let name = disk.name();
        let source_storage = disk.chain.volume.storage();
        let requested_storage = self.offer.storage.as_deref();
        let fallback = self.host.plan_host().fallback_storage();
        let Some(storage) = requested_storage.or(source_storage).or(fallback).map(str::to_owned)
        else {
            fail!(Refused, "{name} is on no storage: choose one with --storage");
        };
        match self.find_shared_chain(disk, &storage)? {
            Some(chain) => self.plan_sharing(disk, chain, &storage),
            None => self.plan_copy(disk, &storage),
        }
    }

    /// Returns the replica's volume for a disk, unless the disk should go elsewhere, or has snapshots.
    fn find_replica(&self, disk: &Disk) -> Option<Chain> {
        let chain = self.host.replica_of(disk.index)?;
        let is_wanted = match self.offer.storage.as_deref() {
            Some(requested) => chain.volume.storage() == Some(requested),
            None => !disk
                .chain
                .volume
                .storage()
                .is_some_and(|storage| self.host.is_marked_shared(storage)),
        };
        (is_wanted && !self.offer.file_lengths.contains_key(&disk.index)).then_some(chain)
    }

    /// Returns the disk's chain with the target's paths if both nodes reach it on `storage`, or
    /// `None` if the disk must be copied. Fails if the storage is wrongly configured as shared.
    fn find_shared_chain(&self, disk: &Disk, storage: &str) -> Result<Option<Chain>> {
        let usual_volume = self.host.disk_volume(storage, &self.offer.spec.id, disk.index)?;
        let has_same_id = disk.chain.volume.storage() == Some(storage);
        // A storage can have been removed, and added again under another ID.
        let has_same_root = disk.chain.volume.root() == usual_volume.root();
        let is_same_storage = has_same_id || has_same_root;
        if is_same_storage && self.host.sees_probe(storage) {
            if !has_same_id && self.offer.spec.failover.is_some() {
                return Err(lease_move_error(&self.offer.spec.name));
            }
            // The volume must have one of the names that peerage would give this disk. A volume
            // with any other name, such as that of an adopted VM, is copied.
            let chain =
                usual_volume.alternatives().find_map(|volume| volume.shared_chain(&disk.chain));
            return Ok(chain);
        }

        let is_storage_requested = self.offer.storage.is_some();
        if !is_storage_requested && self.host.is_marked_shared(storage) {
            fail!(
                Refused,
                "the storage {storage} should be shared, but the target does not see a file that \
                 the source has just written to it: check its mounts and its free space, or copy the disks with \
                 --storage"
            );
        }
        Ok(None)
    }

    /// Checks a disk's index, bus and size, since the source is not trusted.
    fn check_settings(&self, disk: &Disk) -> Result<()> {
        let Offer { spec, .. } = self.offer;
        let name = disk.name();
        let is_valid = disk.index < DISKS_MAX
            && spec.disks.iter().filter(|other| other.index == disk.index).count() == 1
            && disk.has_valid_settings();
        if !is_valid {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        check_disk_size(self.host.plan_host(), disk)
    }

    /// Keeps a disk on a storage that both nodes share. `chain` is its chain on the target.
    fn plan_sharing(&mut self, disk: &mut Disk, chain: Chain, storage: &str) -> Result<()> {
        let name = disk.name();
        if !disk.chain.bases.iter().all(|base| is_plain_path(&base.file.file)) {
            fail!(Refused, "{name} has settings that the target does not accept");
        }

        disk.chain = chain;
        self.host.verify(&disk.chain)?;

        if self.offer.is_live() {
            self.check_live_sharing(disk, storage)?;
        }

        let message = format!("{name} stays on {storage}, which both nodes were seen to share");
        self.checks.push(CheckKind::Storage.ok(message));
        if !disk.chain.bases.is_empty() {
            self.checks
                .push(CheckKind::LinkedClones.ok(format!("{name} stays linked to its base")));
        }
        Ok(())
    }

    /// Checks that the QEMU processes of both nodes can have a shared disk open at once.
    fn check_live_sharing(&self, disk: &Disk, storage: &str) -> Result<()> {
        let name = disk.name();
        let source_user = self.offer.qemu_user;
        let target_user = self.host.plan_host().capabilities().qemu_user.uid;
        let is_file = matches!(disk.chain.volume, Volume::File(_));
        if is_file && source_user != target_user {
            fail!(
                Refused,
                "QEMU runs as the user {there} on the source and as {here} on the target, so only \
                 one can open {name}: migrate the VM while it is stopped",
                there = source_user,
                here = target_user
            );
        }
        if !disk.is_direct {
            fail!(
                Refused,
                "the storage {storage} has no direct I/O, so the target could read stale data of \
                 {name}: migrate the VM while it is stopped"
            );
        }

        // With the other buffered modes, the source's QEMU flushes its page cache at the handover.
        let mut open_disks = self.offer.running.iter().flat_map(|spec| spec.attached_disks());
        if open_disks.any(|open| open.index == disk.index && open.cache() == CacheMode::Unsafe) {
            fail!(
                Refused,
                "{name} has cache=unsafe, so its last writes could stay on the source: migrate the \
                 VM while it is stopped, or run `peerage guest set --set-disk {name},cache=none`, \
                 then stop and start it"
            );
        }
        Ok(())
    }

    /// Points `disk` at a new volume on `storage`, after checking that a full copy fits there.
    fn plan_copy(&mut self, disk: &mut Disk, storage: &str) -> Result<()> {
        let name = disk.name();
        let volume = self.host.plan_host().new_volume(storage, &self.offer.spec.id, disk.index)?;
        let size = disk.chain.size;
        let Capacity { free, granularity } = self.host.capacity(&volume)?;
        let has_snapshots = self.offer.file_lengths.contains_key(&disk.index);
        if has_snapshots {
            if self.is_mirrored(disk) {
                fail!(
                    Refused,
                    "{name} has snapshots, which are copied only while the VM is stopped: stop it \
                     first, or remove its snapshots"
                );
            }
            disk.check_snapshots_fit(&volume)?;
        }

        if self.is_mirrored(disk) && !size.0.is_multiple_of(granularity) {
            let rounded = size.0.next_multiple_of(granularity);
            let granularity = ByteSize(granularity);
            fail!(
                Refused,
                "{storage} rounds volumes up to {granularity}, and a running VM's disk cannot \
                 change its size: grow {name} to {}, or migrate the VM while it is stopped",
                ByteSize(rounded)
            );
        }

        let bytes = self.space_for_copy(disk, &volume);
        let needed = self.add_needed_space(storage, bytes);
        let free = ByteSize(free);
        if needed > free {
            fail!(
                Refused,
                "the storage {storage} is too full: it has {free} free, and this needs {needed}"
            );
        }

        self.checks.push(CheckKind::Storage.ok(format!(
            "{name} is copied to {storage}, and takes {bytes} of the {free} that are free"
        )));
        if !disk.chain.bases.is_empty() {
            let message = format!("{name} is linked to a base, and becomes a full copy");
            self.checks.push(CheckKind::LinkedClones.warning(message));
        }

        let format = volume.capabilities().format;
        disk.chain = Chain { volume, format, size, bases: Vec::new() };
        self.disks_to_copy.insert(disk.index);
        Ok(())
    }

    fn is_mirrored(&self, disk: &Disk) -> bool {
        let Some(running_spec) = &self.offer.running else { return false };
        running_spec.has_attached_disk(disk.index)
    }

    /// Returns the space that a copy of `disk` takes in `volume`.
    fn space_for_copy(&self, disk: &Disk, volume: &Volume) -> ByteSize {
        if let Some(&length) = self.offer.file_lengths.get(&disk.index) {
            // Snapshots can take more space than the disk's size.
            let allocated = self.offer.allocated.get(&disk.index).copied();
            return ByteSize(allocated.unwrap_or(length).min(length));
        }
        let is_fully_allocated = match volume.capabilities().allocation {
            Allocation::Sparse => false,
            // A mirror writes the zeros too.
            Allocation::Thin => self.is_mirrored(disk),
            Allocation::Thick => true,
        };
        match self.offer.allocated.get(&disk.index) {
            Some(&allocated) if !is_fully_allocated => disk.chain.size.min(ByteSize(allocated)),
            _ => disk.chain.size,
        }
    }

    /// Adds to the space that the copies need on a storage, and returns the new total.
    fn add_needed_space(&mut self, storage: &str, ByteSize(bytes): ByteSize) -> ByteSize {
        let total = self.needed_bytes.entry(storage.to_owned()).or_default();
        *total = total.saturating_add(bytes);
        ByteSize(*total)
    }
}
