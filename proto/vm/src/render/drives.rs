//! The elements of a domain for its disks, its CD drives and their controllers.
//!
//! From revision 2 on, each VirtIO disk and each SCSI controller has an I/O thread, so that its
//! requests do not wait for QEMU's main loop. None of that tuning is visible to the guest. Where
//! QEMU is too old, the threads are idle, because a migration cannot change their number.

use peerage_guest::vm::hardware::{BuiltInDevice, CacheMode, FIRST_REVISION};
use peerage_guest::vm::{ByteSize, ImageFormat};

use super::common::{boot_order, built_in_address, pci_address_element};
use crate::models::{DiskBus, DriveAddress, emulated_scsi_model};
use crate::quirks::{CLOUD_INIT_SERIAL, Quirk};
use crate::spec::{CdDrive, Disk, DrivePort, FileRef, SEED_ADDRESS, VmSpec};
use crate::storage::DiskSource;
use crate::xml::{Element, element};

/// The alias of the cloud-init disk.
pub(crate) const SEED_ALIAS: &str = "ua-cloud-init";

/// Precedes the index in the alias of each CD drive but the first.
pub(crate) const CD_ALIAS_PREFIX: &str = "ua-cdrom";

/// QEMU's cache of qcow2's L2 tables covers this much of a disk by default (`qcow2-cache.txt`).
const DEFAULT_CACHE_COVERAGE: ByteSize = ByteSize::gib(256);
/// A table has 8 bytes for each cluster of 64 KiB.
const BYTES_PER_TABLE_BYTE: u64 = 8192;
/// QEMU fills the cache only as the guest uses the disk.
const TABLE_CACHE_MAX: ByteSize = ByteSize::gib(1);

/// What has an I/O thread.
#[derive(PartialEq)]
enum ThreadUser {
    Disk(u8),
    ScsiController(u8),
}

/// The I/O threads of a VM, by their position.
pub(super) struct IoThreads {
    users: Vec<ThreadUser>,
    /// How many threads the domain has. Users beyond that number share them.
    count: usize,
    /// Whether the devices are assigned to the threads, which are otherwise idle.
    are_used: bool,
}

impl IoThreads {
    /// Returns the threads of a VM, or `None` if its revision has none.
    pub(super) fn of(spec: &VmSpec) -> Option<Self> {
        if spec.platform.revision == FIRST_REVISION {
            return None;
        }
        let has_virtio_scsi = emulated_scsi_model(spec.platform.settings.scsi_controller).is_none();
        let mut users = Vec::new();
        for disk in spec.attached_disks() {
            let user = match disk.port() {
                // A VirtIO disk has no port.
                None => ThreadUser::Disk(disk.index),
                Some(port) if port.bus == DiskBus::Scsi && has_virtio_scsi => {
                    ThreadUser::ScsiController(port.address(&spec.platform).controller)
                }
                Some(_) => continue,
            };
            if !users.contains(&user) {
                users.push(user);
            }
        }
        let settings = &spec.platform.settings;
        // There is always one thread, by which the revision is recognized in the XML.
        let count = settings.io_thread_count.map_or(users.len(), usize::from).max(1);
        Some(Self { users, count, are_used: settings.io_threads })
    }

    pub(super) fn to_element(&self) -> Element {
        element("iothreads").text(self.count)
    }

    /// Returns libvirt's ID of the user's thread, which counts from 1.
    fn id_of(&self, user: &ThreadUser) -> Option<usize> {
        let position = self.users.iter().position(|other| other == user)?;
        // A hot-plugged disk shares a thread until the next start.
        self.are_used.then_some(position % self.count + 1)
    }
}

/// Returns the disks, the cloud-init disk at `seed_path`, and the CD drives.
pub(super) fn drive_elements(spec: &VmSpec, seed_path: &str) -> Vec<Element> {
    let threads = IoThreads::of(spec);
    let mut drives = Vec::new();
    for disk in spec.attached_disks() {
        let drive = hard_disk(spec, disk, threads.as_ref());
        drives.push(drive.children(boot_order(spec, &disk.name())));
    }
    if spec.cloud_init.is_some() {
        drives.push(seed_disk(spec, seed_path));
    }
    for cd in spec.present_cd_drives() {
        drives.push(placed_cd_drive(spec, &cd).children(boot_order(spec, &cd.name())));
    }
    drives
}

/// Returns the SCSI controllers, and the SATA controllers that have an address. libvirt adds those
/// without.
pub(super) fn controller_elements(spec: &VmSpec) -> Vec<Element> {
    let threads = IoThreads::of(spec);
    let mut controllers = Vec::new();
    for index in 0..spec.controller_count(&DiskBus::Scsi, spec.attached_disks()) {
        controllers.push(scsi_controller(spec, index, threads.as_ref()));
    }
    for index in 0..spec.controller_count(&DiskBus::Sata, spec.attached_disks()) {
        if let Some(address) = built_in_address(spec, BuiltInDevice::Sata(index)) {
            controllers
                .push(element("controller").set("type", "sata").set("index", index).child(address));
        }
    }
    controllers
}

pub(super) fn scsi_controller(spec: &VmSpec, index: u8, threads: Option<&IoThreads>) -> Element {
    let emulated_model = emulated_scsi_model(spec.platform.settings.scsi_controller);
    let thread = threads.and_then(|threads| threads.id_of(&ThreadUser::ScsiController(index)));
    element("controller")
        .set("type", "scsi")
        .set("index", index)
        .set("model", emulated_model.unwrap_or("virtio-scsi"))
        .children(thread.map(|id| element("driver").set("iothread", id)))
        .children(built_in_address(spec, BuiltInDevice::Scsi(index)))
}

/// Returns the number of I/O threads that a VM starts with.
pub(crate) fn io_thread_count(spec: &VmSpec) -> usize {
    IoThreads::of(spec).map_or(0, |threads| threads.count)
}

/// Returns the XML that changes the medium in the drive of a running VM.
pub(crate) fn medium_xml(
    file: Option<&FileRef>,
    target: &str,
    bus: &DiskBus,
    order: Option<u32>,
    address: Option<&DriveAddress>,
) -> String {
    cd_drive(file, target, bus)
        .children(order.map(|order| element("boot").set("order", order)))
        // libvirt would derive another address from the name, and refuse to change it.
        .children(address.map(address_element))
        .to_string()
}

/// Returns the `<source>` of a file, with relabelling turned off if the file is on a storage.
///
/// To relabel a file, libvirt makes QEMU's user its owner. It would even follow a symbolic link
/// that another host has put on a shared storage, so peerage sets the owner itself.
fn file_source(file: &FileRef) -> Element {
    let source = element("source").set("file", file.path());
    source.markup_if(file.dir.storage.is_some(), "<seclabel model='dac' relabel='no'/>")
}

/// Returns the `type` of a `<disk>`, and its `<source>`.
pub(super) fn disk_source(disk: &Disk) -> (&'static str, Element) {
    match disk.source() {
        DiskSource::File(file) => ("file", file_source(&file)),
        DiskSource::Block(path) => ("block", element("source").set("dev", path)),
        DiskSource::Rbd(image) => ("network", image.source_element()),
    }
}

pub(super) fn hard_disk(spec: &VmSpec, disk: &Disk, threads: Option<&IoThreads>) -> Element {
    let (kind, source) = disk_source(disk);
    // A rotation rate of 1 means a medium that does not rotate.
    let target = element("target")
        .set("dev", disk.target())
        .set("bus", &disk.bus)
        .set_some("rotation_rate", disk.settings.ssd.then_some(1));
    let address = match disk.port() {
        Some(port) => Some(drive_address(spec, &port)),
        None => disk.address.map(pci_address_element),
    };
    element("disk")
        .set("type", kind)
        .set("device", "disk")
        .children([disk_driver(disk, threads), source, backing_chain(disk), target])
        .children(disk.settings.serial.as_ref().map(|serial| element("serial").text(serial)))
        .children(address)
}

fn disk_driver(disk: &Disk, threads: Option<&IoThreads>) -> Element {
    let driver = element("driver")
        .set("name", "qemu")
        .set("type", disk.chain.format.as_str())
        .set("cache", disk.cache())
        .set("discard", if disk.settings.discard { "unmap" } else { "ignore" });
    let Some(threads) = threads else { return driver };

    // Linux's native AIO is asynchronous only with direct I/O.
    let is_direct = matches!(disk.cache(), CacheMode::None | CacheMode::Directsync);
    let is_local = !matches!(disk.source(), DiskSource::Rbd(_));
    driver
        .set_some("io", (is_direct && is_local).then_some("native"))
        .set_some("iothread", threads.id_of(&ThreadUser::Disk(disk.index)))
        .children(table_cache(disk))
}

/// Returns a cache for all tables of a large qcow2 disk. Without it, random I/O rereads them.
fn table_cache(disk: &Disk) -> Option<Element> {
    if disk.chain.format != ImageFormat::Qcow2 || disk.chain.size <= DEFAULT_CACHE_COVERAGE {
        return None;
    }
    let size = ByteSize(disk.chain.size.0 / BYTES_PER_TABLE_BYTE).aligned().min(TABLE_CACHE_MAX);
    Some(element("metadata_cache").child(element("max_size").set("unit", "bytes").text(size.0)))
}

/// Returns the nested `<backingStore>` elements of a disk, which are built from the bottom up.
fn backing_chain(disk: &Disk) -> Element {
    // The empty element ends the chain, so that libvirt reads no backing file from a header.
    let mut chain = element("backingStore");
    for base in disk.chain.bases.iter().rev() {
        chain = element("backingStore")
            .set("type", "file")
            .child(element("format").set("type", base.format.as_str()))
            .child(file_source(&base.file))
            .child(chain);
    }
    chain
}

/// The seed is a VirtIO disk and not a CD, because Debian's cloud kernel has no SATA driver.
fn seed_disk(spec: &VmSpec, path: &str) -> Element {
    let address = built_in_address(spec, BuiltInDevice::CloudInit)
        .unwrap_or_else(|| pci_address_element(SEED_ADDRESS));
    element("disk")
        .set("type", "file")
        .set("device", "disk")
        .markup("<driver name='qemu' type='raw'/><target dev='vdz' bus='virtio'/><readonly/>")
        .child(element("source").set("file", path))
        .children([element("alias").set("name", SEED_ALIAS), address])
}

fn placed_cd_drive(spec: &VmSpec, cd: &CdDrive) -> Element {
    let alias = element("alias").set("name", format_args!("{CD_ALIAS_PREFIX}{}", cd.index));
    let has_serial = cd.index == 0 && spec.platform.settings.has(Quirk::CloudInitCd);
    cd_drive(cd.image.as_ref(), &cd.target(), &cd.port.bus)
        .children(has_serial.then(|| element("serial").text(CLOUD_INIT_SERIAL)))
        .children((cd.index > 0).then_some(alias))
        .child(drive_address(spec, &cd.port))
}

fn cd_drive(file: Option<&FileRef>, target: &str, bus: &DiskBus) -> Element {
    element("disk")
        .set("type", "file")
        .set("device", "cdrom")
        .markup("<driver name='qemu' type='raw'/><readonly/>")
        // A VM still starts if its CD image has been deleted.
        .children(file.map(|file| file_source(file).set("startupPolicy", "optional")))
        .child(element("target").set("dev", target).set("bus", bus))
}

fn drive_address(spec: &VmSpec, port: &DrivePort) -> Element {
    address_element(&port.address(&spec.platform))
}

fn address_element(address: &DriveAddress) -> Element {
    element("address")
        .set("type", "drive")
        .set("controller", address.controller)
        .set("bus", address.channel)
        .set_some("target", Some(address.target).filter(|target| *target != 0))
        .set("unit", address.unit)
}
