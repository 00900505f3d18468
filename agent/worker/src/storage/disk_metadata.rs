//! The snapshots and dirty bitmaps of a VM's disks. Those of a qcow2 image are reached through QMP
//! while QEMU has it open, and with qemu-img otherwise. Other snapshots are the storage's.
//!
//! A dirty bitmap tracks the blocks that were written since a backup, for the next incremental
//! one. A *node* here is a block node: the name by which QMP addresses an open image.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_vm::backup::{OpenDisk, open_disks};
use peerage_vm::domain::Domain;
use peerage_vm::spec::Disk;
use peerage_vm::storage::SnapshotMethod;
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

use crate::image_tool::ImageEdit;
use crate::storage::{snapshots, volumes};
use crate::worker::Worker;

/// How the names of peerage's bitmaps and checkpoints begin.
pub(crate) const BITMAP_PREFIX: &str = "peerage-";

/// Returns how the names of the bitmaps begin that track the copies to one place.
pub(crate) fn bitmap_prefix(place: &str) -> String {
    format!("{BITMAP_PREFIX}{:.8}-", blake3::hash(place.as_bytes()).to_hex().as_str())
}

/// The disks of one VM. The caller holds the VM's lock, so the VM cannot start meanwhile.
pub(crate) struct DiskEditor<'a> {
    worker: &'a Worker,
    id: &'a VmId,
    /// The disks that QEMU has open, by the names of their sources.
    open: BTreeMap<String, OpenDisk>,
    domain_name: String,
}

/// Where a disk keeps its dirty bitmaps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum BitmapSupport {
    #[default]
    None,
    /// In the memory of the QEMU that has the disk open.
    Transient,
    /// In its image, which has version 3 of qcow2.
    Persistent,
}

/// What a disk holds besides its data.
#[derive(Default)]
pub(crate) struct DiskMetadata {
    pub(crate) snapshots: Vec<String>,
    /// Maps the name of each of peerage's bitmaps to whether the bitmap is valid, which means that
    /// it has recorded every write.
    pub(crate) bitmaps: BTreeMap<String, bool>,
    /// Those that mark no block. Only the QEMU that has the disk open can tell.
    pub(crate) clean_bitmaps: BTreeSet<String>,
    /// The bitmaps of other programs.
    pub(crate) foreign_bitmaps: Vec<String>,
    pub(crate) bitmap_support: BitmapSupport,
}

impl<'a> DiskEditor<'a> {
    pub(crate) fn new(worker: &'a Worker, id: &'a VmId) -> Result<Self> {
        let live_xml = worker.hypervisor.state(id)?.and_then(|state| state.live_xml);
        let (open, domain_name) = match live_xml {
            Some(xml) => (open_disks(&xml)?, Domain::parse(&xml)?.name),
            None => Default::default(),
        };
        Ok(Self { worker, id, open, domain_name })
    }

    /// Returns the name of the running domain, by which its QEMU is found.
    pub(crate) fn domain_name(&self) -> &str {
        &self.domain_name
    }

    pub(crate) fn find_open(&self, disk: &Disk) -> Option<&OpenDisk> {
        self.open.get(&disk.source().name())
    }

    pub(crate) fn is_open(&self, disk: &Disk) -> bool {
        self.open_node(disk).is_some()
    }

    /// Reads a disk's bitmaps, and the snapshots inside its image.
    pub(crate) fn inspect(&self, disk: &Disk) -> Result<DiskMetadata> {
        if self.is_open(disk) {
            let node = self.query_node(disk)?;
            let mut metadata = parse_metadata(&node["image"], &node["dirty-bitmaps"]);
            if metadata.bitmap_support == BitmapSupport::None {
                metadata.bitmap_support = BitmapSupport::Transient;
            }
            if disk.chain.format != ImageFormat::Qcow2 {
                // QEMU also lists an RBD image's snapshots, which are the storage's.
                metadata.snapshots.clear();
            }
            return Ok(metadata);
        }
        if disk.chain.format != ImageFormat::Qcow2 {
            return Ok(DiskMetadata::default());
        }
        let image = self.worker.images.info(&volumes::open(self.worker, &disk.chain)?)?;
        Ok(parse_metadata(&image, &image["format-specific"]["data"]["bitmaps"]))
    }

    /// Returns the names of a disk's snapshots, whether its image or its storage has them.
    pub(crate) fn snapshot_names(&self, disk: &Disk) -> Result<Vec<String>> {
        if !is_by_storage(disk) {
            return Ok(self.inspect(disk)?.snapshots);
        }
        let snapshots = snapshots::list(self.worker, disk)?;
        Ok(snapshots.into_iter().map(|snapshot| snapshot.name).collect())
    }

    /// Returns whether a snapshot of the open disks takes several steps, between which the guest must
    /// not write.
    pub(crate) fn needs_pause(&self, disks: &[Disk]) -> bool {
        let open: Vec<&Disk> = disks.iter().filter(|disk| self.is_open(disk)).collect();
        open.len() > 1 && open.into_iter().any(is_by_storage)
    }

    /// Returns QEMU's description of the top node of an open disk.
    fn query_node(&self, disk: &Disk) -> Result<Value> {
        let reply = self.run_qmp("query-named-block-nodes", json!({"flat": true}))?;
        for name in self.find_open(disk).iter().flat_map(|open| [&open.node, &open.storage_node]) {
            if let Some(node) = items(&reply).find(|node| node["node-name"] == *name) {
                return Ok(node.clone());
            }
        }
        fail!(Failed, "QEMU does not report the state of {}", disk.name())
    }

    /// Returns the name of the node that has the bitmaps of an open disk.
    pub(crate) fn bitmap_node(&self, disk: &Disk) -> Result<Value> {
        Ok(self.query_node(disk)?["node-name"].take())
    }

    /// Adds a bitmap to a disk that is not open, or a transient one to a disk that is.
    pub(crate) fn add_bitmap(&self, disk: &Disk, name: &str) -> Result<()> {
        if !self.is_open(disk) {
            return self.edit_closed(disk, ImageEdit::AddBitmap(name));
        }
        let node = self.query_node(disk)?;
        self.run_qmp("block-dirty-bitmap-add", json!({"node": node["node-name"], "name": name}))?;
        Ok(())
    }

    /// Copies a bitmap of an open disk to a new one that records no further writes. NBD exports only
    /// such a bitmap. The copy counts as invalid, so the next removal of bitmaps includes it.
    pub(crate) fn copy_bitmap(&self, disk: &Disk, from: &str, to: &str) -> Result<()> {
        let node = &self.query_node(disk)?["node-name"];
        let actions = json!([
            {"type": "block-dirty-bitmap-add", "data": {"node": node, "name": to, "disabled": true}},
            {"type": "block-dirty-bitmap-merge", "data": {"node": node, "target": to, "bitmaps": [from]}},
        ]);
        self.run_qmp("transaction", json!({"actions": actions}))?;
        Ok(())
    }

    /// Removes peerage's bitmaps that are invalid, or for which `is_obsolete` holds.
    pub(crate) fn remove_bitmaps(
        &self,
        disk: &Disk,
        is_obsolete: impl Fn(&str) -> bool,
    ) -> Result<()> {
        for (name, is_valid) in self.inspect(disk)?.bitmaps {
            if !is_valid || is_obsolete(&name) {
                self.remove_bitmap(disk, &name)?;
            }
        }
        Ok(())
    }

    /// Removes all of peerage's bitmaps.
    pub(crate) fn remove_own_bitmaps(&self, disk: &Disk) -> Result<()> {
        self.remove_bitmaps(disk, |_| true)
    }

    fn remove_bitmap(&self, disk: &Disk, name: &str) -> Result<()> {
        if !self.is_open(disk) {
            return self.edit_closed(disk, ImageEdit::RemoveBitmap(name));
        }
        let node = &self.query_node(disk)?["node-name"];
        self.run_qmp("block-dirty-bitmap-remove", json!({"node": node, "name": name}))?;
        Ok(())
    }

    /// Takes a snapshot of those of the disks that are open. See [`Self::needs_pause`].
    pub(crate) fn snapshot_open(&self, disks: &[Disk], name: &str) -> Result<()> {
        let open: Vec<&Disk> = disks.iter().filter(|disk| self.is_open(disk)).collect();
        snapshots::take(self.worker, &open, name)?;

        let mut actions = Vec::new();
        let images = disks.iter().filter(|disk| !is_by_storage(disk));
        for node in images.filter_map(|disk| self.open_node(disk)) {
            actions.push(json!({
                "type": "blockdev-snapshot-internal-sync",
                "data": {"device": node, "name": name}
            }));
        }
        if !actions.is_empty() {
            self.run_qmp("transaction", json!({"actions": actions}))?;
        }
        Ok(())
    }

    /// Takes a snapshot of those of the disks that are not open.
    pub(crate) fn snapshot_closed(&self, disks: &[Disk], name: &str) -> Result<()> {
        let closed: Vec<&Disk> = disks.iter().filter(|disk| !self.is_open(disk)).collect();
        snapshots::take(self.worker, &closed, name)?;
        for disk in closed.into_iter().filter(|disk| !is_by_storage(disk)) {
            self.edit_closed(disk, ImageEdit::TakeSnapshot(name))?;
        }
        Ok(())
    }

    /// Rolls back a disk that is not open.
    ///
    /// Removes peerage's dirty bitmaps first. They would not record the rollback, so QEMU refuses
    /// to roll back a disk that has one.
    pub(crate) fn apply_snapshot(&self, disk: &Disk, name: &str) -> Result<()> {
        if is_by_storage(disk) {
            return snapshots::roll_back(self.worker, disk, name);
        }
        self.remove_own_bitmaps(disk)?;
        self.edit_closed(disk, ImageEdit::ApplySnapshot(name))
    }

    /// Deletes a snapshot, if the disk has it. A missing or damaged disk is skipped with a warning:
    /// restoring a backup over that disk is only possible once the VM has no snapshots.
    pub(crate) fn delete_snapshot(&self, disk: &Disk, name: &str) -> Result<()> {
        if is_by_storage(disk) {
            return snapshots::delete(self.worker, disk, name);
        }
        if !self.is_open(disk)
            && let Err(why) = volumes::open(self.worker, &disk.chain)
        {
            self.check_storage_available(disk)?;
            self.worker.channel.warn_of_error(self.id, &why);
            return Ok(());
        }

        let snapshots = self.inspect(disk)?.snapshots;
        if !snapshots.iter().any(|snapshot| snapshot == name) {
            return Ok(());
        }
        match self.open_node(disk) {
            Some(node) => {
                let arguments = json!({"device": node, "name": name});
                self.run_qmp("blockdev-snapshot-delete-internal-sync", arguments)?;
                Ok(())
            }
            None => self.edit_closed(disk, ImageEdit::DeleteSnapshot(name)),
        }
    }

    /// Fails if the storage of a disk that can have snapshots is unavailable. Such a disk may be
    /// intact, so the deletion of its snapshot must be retried and not skipped.
    fn check_storage_available(&self, disk: &Disk) -> Result<()> {
        if disk.capabilities().snapshots != SnapshotMethod::None {
            // Either answer proves that the storage is available.
            self.worker.driver(&disk.chain.volume).exists()?;
        }
        Ok(())
    }

    /// Returns the name of the disk's block node, if QEMU has the disk open.
    fn open_node(&self, disk: &Disk) -> Option<&String> {
        self.find_open(disk).map(|open_disk| &open_disk.node)
    }

    fn run_qmp(&self, command: &str, arguments: Value) -> Result<Value> {
        self.worker.hypervisor.run_qmp(self.id, command, arguments)
    }

    /// Changes the image of a disk that is not open.
    fn edit_closed(&self, disk: &Disk, edit: ImageEdit<'_>) -> Result<()> {
        self.worker.images.edit(&volumes::open(self.worker, &disk.chain)?, edit)
    }
}

fn is_by_storage(disk: &Disk) -> bool {
    disk.capabilities().snapshots.is_by_storage()
}

/// Parses the description of an image and the list of its bitmaps, from QMP or from qemu-img.
fn parse_metadata(image: &Value, bitmap_list: &Value) -> DiskMetadata {
    let mut bitmaps = BTreeMap::new();
    let mut foreign_bitmaps = BTreeSet::new();
    for bitmap in items(bitmap_list) {
        let Some(name) = item_name(bitmap) else { continue };
        if name.starts_with(BITMAP_PREFIX) {
            bitmaps.insert(name, is_valid_bitmap(bitmap));
        } else {
            foreign_bitmaps.insert(name);
        }
    }
    let is_version_3 = image["format-specific"]["data"]["compat"] == "1.1";
    DiskMetadata {
        clean_bitmaps: items(bitmap_list)
            .filter(|bitmap| bitmap["count"] == 0)
            .filter_map(item_name)
            .collect(),
        snapshots: items(&image["snapshots"]).filter_map(item_name).collect(),
        bitmaps,
        foreign_bitmaps: foreign_bitmaps.into_iter().collect(),
        bitmap_support: if is_version_3 { BitmapSupport::Persistent } else { BitmapSupport::None },
    }
}

/// Returns whether a bitmap has recorded every write. qemu-img reports `flags`, and QMP reports the
/// two other fields.
fn is_valid_bitmap(bitmap: &Value) -> bool {
    let is_valid_by_qemu_img = bitmap["flags"] == json!(["auto"]);
    let is_valid_by_qmp = bitmap["recording"] == true && bitmap["inconsistent"] != true;
    is_valid_by_qemu_img || is_valid_by_qmp
}

fn item_name(item: &Value) -> Option<String> {
    item["name"].as_str().map(str::to_owned)
}

/// Returns the items of a JSON array. Any other value has none.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
