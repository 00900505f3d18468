//! The internal snapshots and dirty bitmaps of a VM's qcow2 disks. They are reached through QMP while
//! QEMU has a disk open, and with qemu-img otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_vm::backup::{OpenDisk, open_disks};
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

use crate::storage::chain::open_verified;
use crate::storage::files;
use crate::storage::qemu_img::QemuImg;
use crate::worker::Worker;

/// How the names of peerage's bitmaps and checkpoints begin.
pub(crate) const BITMAP_PREFIX: &str = "peerage-";

/// A backstop for a snapshot, whose time grows with the disk and the memory.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// The disks of one VM. The caller holds its lock, so it cannot start meanwhile.
pub(crate) struct DiskEditor<'a> {
    worker: &'a Worker,
    id: &'a VmId,
    /// The disks that QEMU has open, by path.
    open: BTreeMap<String, OpenDisk>,
}

/// What an image holds besides its data.
#[derive(Default)]
pub(crate) struct DiskMetadata {
    pub(crate) snapshots: Vec<String>,
    /// peerage's bitmaps, each with whether it has recorded every write.
    pub(crate) bitmaps: BTreeMap<String, bool>,
    /// The bitmaps of other programs.
    pub(crate) foreign_bitmaps: Vec<String>,
    /// Whether it has version 3 of qcow2.
    pub(crate) supports_bitmaps: bool,
}

impl<'a> DiskEditor<'a> {
    pub(crate) fn new(worker: &'a Worker, id: &'a VmId) -> Result<Self> {
        let live_xml = worker.libvirt.state(id)?.and_then(|it| it.live_xml);
        Ok(Self {
            worker,
            id,
            open: live_xml.as_deref().map(open_disks).transpose()?.unwrap_or_default(),
        })
    }

    pub(crate) fn find_open(&self, disk: &Disk) -> Option<&OpenDisk> {
        self.open.get(&disk.path())
    }

    pub(crate) fn is_open(&self, disk: &Disk) -> bool {
        self.node(disk).is_some()
    }

    pub(crate) fn inspect(&self, disk: &Disk) -> Result<DiskMetadata> {
        if disk.chain.format != ImageFormat::Qcow2 {
            return Ok(DiskMetadata::default());
        }
        let (image, bitmaps) = match self.node(disk) {
            Some(node) => {
                let all = self.run_qmp("query-named-block-nodes", json!({"flat": true}))?;
                let Some(found) = items(&all).find(|it| it["node-name"] == *node) else {
                    fail!(Failed, "QEMU does not report the state of {}", disk.name());
                };
                (found["image"].clone(), found["dirty-bitmaps"].clone())
            }
            None => {
                let image = QemuImg::new(&self.worker.channel, &disk.path())?
                    .info(&open_verified(&disk.chain)?)?;
                let bitmaps = image["format-specific"]["data"]["bitmaps"].clone();
                (image, bitmaps)
            }
        };
        let name = |it: &Value| it["name"].as_str().map(str::to_owned);
        let is_valid = |it: &Value| {
            it["flags"] == json!(["auto"])
                || (it["recording"] == true && it["inconsistent"] != true)
        };
        let bitmaps = items(&bitmaps).filter_map(|it| Some((name(it)?, is_valid(it))));
        let (bitmaps, foreign): (BTreeMap<_, _>, _) =
            bitmaps.partition(|it| it.0.starts_with(BITMAP_PREFIX));
        Ok(DiskMetadata {
            snapshots: items(&image["snapshots"]).filter_map(name).collect(),
            bitmaps,
            foreign_bitmaps: foreign.into_keys().collect(),
            supports_bitmaps: image["format-specific"]["data"]["compat"] == "1.1",
        })
    }

    /// Adds a bitmap to a disk that is not open.
    pub(crate) fn add_bitmap(&self, disk: &Disk, name: &str) -> Result<()> {
        self.edit(disk, &["bitmap", "--add"], &[name])
    }

    /// Removes peerage's bitmaps that are invalid, or for which `is_obsolete` holds.
    pub(crate) fn remove_bitmaps(
        &self,
        disk: &Disk,
        is_obsolete: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let mut bitmaps = self.inspect(disk)?.bitmaps;
        bitmaps.retain(|name, is_valid| !*is_valid || is_obsolete(name));
        bitmaps.keys().try_for_each(|name| match self.node(disk) {
            Some(node) => self
                .run_qmp("block-dirty-bitmap-remove", json!({"node": node, "name": name}))
                .map(drop),
            None => self.edit(disk, &["bitmap", "--remove"], &[name]),
        })
    }

    /// Takes a snapshot of those of the disks that are open, all at one instant.
    pub(crate) fn snapshot_open(&self, disks: &[Disk], name: &str) -> Result<()> {
        let action = |node| json!({"type": "blockdev-snapshot-internal-sync", "data": {"device": node, "name": name}});
        let actions = Vec::from_iter(disks.iter().filter_map(|it| self.node(it)).map(action));
        self.run_qmp("transaction", json!({"actions": actions})).map(drop)
    }

    /// Takes a snapshot of those of the disks that are not open.
    pub(crate) fn snapshot_closed(&self, disks: &[Disk], name: &str) -> Result<()> {
        disks
            .iter()
            .filter(|it| !self.is_open(it))
            .try_for_each(|it| self.edit(it, &["snapshot", "-c", name], &[]))
    }

    /// Rolls a disk back that is not open. QEMU refuses that while it has a bitmap, which would miss it.
    pub(crate) fn apply_snapshot(&self, disk: &Disk, name: &str) -> Result<()> {
        self.remove_bitmaps(disk, |_| true)?;
        self.edit(disk, &["snapshot", "-a", name], &[])
    }

    /// Deletes a snapshot, if the disk has it. A disk that is lost is skipped, since the snapshots must
    /// go before a restore in place.
    pub(crate) fn delete_snapshot(&self, disk: &Disk, name: &str) -> Result<()> {
        if !self.is_open(disk)
            && let Err(why) = open_verified(&disk.chain)
        {
            // A storage that is only unavailable is waited for.
            disk.chain.volume.as_file().map(files::exists).transpose()?;
            self.worker.channel.warn(why);
            return Ok(());
        }
        match self.node(disk) {
            _ if !self.inspect(disk)?.snapshots.iter().any(|it| it == name) => Ok(()),
            Some(node) => self
                .run_qmp(
                    "blockdev-snapshot-delete-internal-sync",
                    json!({"device": node, "name": name}),
                )
                .map(drop),
            None => self.edit(disk, &["snapshot", "-d", name], &[]),
        }
    }

    fn node(&self, disk: &Disk) -> Option<&String> {
        self.find_open(disk).map(|it| &it.node)
    }

    fn run_qmp(&self, command: &str, arguments: Value) -> Result<Value> {
        let libvirt = &self.worker.libvirt;
        let id = self.id;
        match command.starts_with("query") {
            true => libvirt.call(async |it| it.run_qmp(id, command, arguments).await),
            false => libvirt
                .call_within(SNAPSHOT_TIMEOUT, async |it| it.run_qmp(id, command, arguments).await),
        }
    }

    fn edit(&self, disk: &Disk, before: &[&str], after: &[&str]) -> Result<()> {
        QemuImg::new(&self.worker.channel, &disk.path())?.edit(
            &open_verified(&disk.chain)?,
            before,
            after,
        )
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
