//! The XML of libvirt's backup jobs and checkpoints (its `formatbackup.rst` and
//! `formatcheckpoint.rst`). libvirt leaves out the disks that neither lists.
//!
//! A *checkpoint* marks a point in time. From then on, a dirty bitmap in each disk records which
//! blocks the guest writes, so that the next backup can copy only those.

use std::collections::{BTreeMap, BTreeSet};

use crate::Result;
use crate::hardware::disk::source;
use crate::spec::Disk;
use crate::xml::{element, find, parse, select, value};

/// The names of a disk of a running domain.
#[derive(Debug, Clone)]
pub struct OpenDisk {
    /// The name in libvirt, such as `vda`. In an adopted VM it can still differ from the spec's.
    pub target: String,
    /// The name of its format's node in QEMU.
    pub node: String,
    /// The name of the node below that. libvirt 10 and later give a raw disk only this one.
    pub storage_node: String,
}

/// A job in which QEMU exports disks over NBD, each under its name, as they were at its start.
pub struct PullBackup<'a> {
    /// The disks.
    pub disks: &'a [(&'a Disk, &'a OpenDisk)],
    /// The indexes of the disks whose bitmaps libvirt cannot use, because their images do not
    /// store them. It exports these disks as for a full backup.
    pub transient: &'a BTreeSet<u8>,
    /// The path of the socket.
    pub socket: &'a str,
    /// The directory in which QEMU saves what the guest overwrites meanwhile.
    pub scratch_dir: &'a str,
    /// The checkpoint that an incremental backup starts from. QEMU then also exports the bitmap of
    /// the blocks that were written since, under the name [`PullBackup::BITMAP`].
    pub since: Option<&'a str>,
}

impl PullBackup<'_> {
    /// The name of the exported bitmap.
    pub const BITMAP: &'static str = "changes";

    /// Returns its XML.
    pub fn to_xml(&self) -> String {
        let disks = self.disks.iter().map(|(disk, open)| {
            let scratch_path = format!("{}/{}.qcow2", self.scratch_dir, disk.name());
            let is_incremental = self.since.is_some() && !self.transient.contains(&disk.index);
            let is_full_in_incremental_job = self.since.is_some() && !is_incremental;
            element("disk")
                .set("name", &open.target)
                .set("backup", "yes")
                .set_some("backupmode", is_full_in_incremental_job.then_some("full"))
                .set("type", "file")
                .set("exportname", disk.name())
                .set_some("exportbitmap", is_incremental.then_some(Self::BITMAP))
                .child(element("scratch").set("file", scratch_path))
        });
        element("domainbackup")
            .set("mode", "pull")
            .children(self.since.map(|checkpoint| element("incremental").text(checkpoint)))
            .child(element("server").set("transport", "unix").set("socket", self.socket))
            .child(element("disks").children(disks))
            .to_string()
    }
}

/// Returns the node in QEMU that shows a disk as it was at the start of the job in `job_xml`.
///
/// # Errors
/// The XML is not well-formed.
pub fn exported_node(job_xml: &str, disk: &OpenDisk) -> Result<Option<String>> {
    let document = parse(job_xml)?;
    let entry = find(document.root_element(), "disks/disk", "name", &disk.target);
    let index = entry.and_then(|entry| entry.attribute("index"));
    Ok(index.map(|index| format!("libvirt-{index}-format")))
}

/// Returns the XML of a checkpoint. Its bitmap in each disk gets the checkpoint's name.
pub fn checkpoint_xml(name: &str, disks: &[(&Disk, &OpenDisk)]) -> String {
    let disks = disks.iter().map(|(_, open)| {
        element("disk").set("name", &open.target).set("checkpoint", "bitmap").set("bitmap", name)
    });
    element("domaincheckpoint")
        .child(element("name").text(name))
        .markup("<creationTime>1</creationTime>")
        .child(element("disks").children(disks))
        .to_string()
}

/// Returns the disks of a running domain, by the names of their sources.
///
/// # Errors
/// The XML is not well-formed.
pub fn open_disks(live_xml: &str) -> Result<BTreeMap<String, OpenDisk>> {
    let document = parse(live_xml)?;
    let mut disks = BTreeMap::new();
    for disk in select(document.root_element(), "devices/disk") {
        // A drive without a source, such as an empty CD drive, has nothing to back up.
        let Some(path) = source(disk) else { continue };
        let Some(target) = value(disk, "target@dev") else { continue };
        let index = value(disk, "source@index").unwrap_or_default();
        let node = format!("libvirt-{index}-format");
        let storage_node = format!("libvirt-{index}-storage");
        disks.insert(path, OpenDisk { target: target.to_owned(), node, storage_node });
    }
    Ok(disks)
}
