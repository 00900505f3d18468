//! Copies the volumes that root has named from this host's files and block devices.
//!
//! A volume's format follows from its name, as in Proxmox VE. It is never probed, because a guest can
//! write any header to a raw disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;

use peerage_guest::vm::{ByteSize, ImageFormat, VmErrorKind};
use peerage_vm::archive::vmdk::VmdkReader;
use peerage_vm::image::content::ForeignFormat;
use peerage_vm::image::header::{backing_name, check_qcow2};
use peerage_vm::spec::{Disk, StorageDir, VmSpec};
use peerage_vm::storage::{Allocation, DiskSource};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::firmware::StateVolumes;
use super::pipeline::Destination;
use super::volume_guard::{VolumeGuard, Writers};
use super::volume_writer::check_still_linked;
use crate::error::AtPath as _;
use crate::image_tool::{CacheMode, Layer};
use crate::records::state_files::FILE_BYTES_MAX;
use crate::storage::chain::read_header;
use crate::storage::qemu_img::ForeignDisk;
use crate::storage::{space, volumes};
use crate::worker::{Worker, is_plain_name};

/// Maximum number of a volume's layers. Proxmox VE can keep each snapshot as one.
const LAYERS_MAX: usize = 64;
/// Maximum size of a volume with firmware state that is converted in memory.
const STATE_VOLUME_MAX: ByteSize = ByteSize::mib(128);

/// The volumes of a VM, by their keys.
pub(super) struct LocalDisks(BTreeMap<String, LocalVolume>);

struct LocalVolume {
    /// The volume and its backing files. They are closed before their guards end.
    layers: Vec<Layer>,
    guards: Vec<VolumeGuard>,
}

impl LocalDisks {
    pub(super) fn open(worker: &Worker, paths: &BTreeMap<String, String>) -> Result<Self> {
        let mut disks = Self(BTreeMap::new());
        for (key, path) in paths {
            let volume = LocalVolume::open(worker, path).map_err(|why| {
                why.kind.error(format_args!(
                    "{why}; --disk {key}=PATH names another file or device, and --drop {key} \
                     leaves it out"
                ))
            })?;
            disks.0.insert(key.clone(), volume);
        }
        disks.check_untouched()?;
        Ok(disks)
    }

    pub(super) fn sizes(&self) -> BTreeMap<String, u64> {
        self.0.iter().map(|(key, volume)| (key.clone(), volume.layers[0].size.0)).collect()
    }

    pub(super) fn copy(
        &self,
        worker: &Worker,
        spec: &VmSpec,
        destination_of: impl Fn(&str) -> Option<Destination>,
    ) -> Result<StateVolumes> {
        let mut state = StateVolumes::new();
        for (key, volume) in &self.0 {
            match destination_of(key) {
                Some(Destination::Disk(index)) => {
                    volume.copy_to_disk(worker, &spec.disks[index])?
                }
                Some(Destination::State(kind)) => {
                    state.insert(kind, volume.read_start(worker)?);
                }
                None => {}
            }
        }
        self.check_untouched()?;
        Ok(state)
    }

    fn check_untouched(&self) -> Result<()> {
        let writers = Writers::scan();
        for guard in self.0.values().flat_map(|volume| &volume.guards) {
            guard.check_untouched(&writers)?;
        }
        Ok(())
    }
}

impl LocalVolume {
    fn open(worker: &Worker, path: &str) -> Result<Self> {
        let mut volume = Self { layers: Vec::new(), guards: Vec::new() };
        let mut next = Some(path.to_owned());
        while let Some(path) = next {
            next = volume.add_layer(&path)?;
        }
        if let Some(vmdk) = volume.as_vmdk(worker) {
            let (header, _) = read_header(vmdk.file, path)?;
            let mut header = header.as_slice();
            let Ok(Some(reader)) = VmdkReader::open(&mut header) else {
                return needs_other_files(path);
            };
            volume.layers[0].size = ByteSize(reader.size());
        }
        Ok(volume)
    }

    /// Opens a layer, and returns the path of its backing file.
    fn add_layer(&mut self, path: &str) -> Result<Option<String>> {
        let guard = VolumeGuard::open(path)?;
        let (header, mut size) = read_header(&guard.file, path)?;
        let mut format = ImageFormat::Raw;
        let mut backing = None;
        if path.ends_with(".qcow2") {
            let unusable =
                |why| VmErrorKind::Invalid.error(format_args!("{path} cannot be used: {why}"));
            backing = backing_name(&header).map_err(unusable)?.map(String::from_utf8_lossy);
            size = check_qcow2(&header, backing.as_deref()).map_err(unusable)?;
            format = ImageFormat::Qcow2;
        } else if !guard.is_device && !path.ends_with(".raw") && backing_name(&header).is_ok() {
            fail!(
                Invalid,
                "{path} looks like a qcow2 image: give it a name that ends in .qcow2, or in \
                 .raw if it is a raw disk"
            );
        }

        let source =
            if guard.is_device { DiskSource::Block(path.to_owned()) } else { file_source(path) };
        let file = guard.file.try_clone().at(path)?;
        self.layers.push(Layer { source, file, format, size: ByteSize(size) });
        self.guards.push(guard);

        let Some(name) = backing else { return Ok(None) };
        // A linked clone names `../VMID/base-...`, and a snapshot is in the same directory.
        let is_of_proxmox = match name.split('/').collect::<Vec<_>>()[..] {
            ["..", vmid, file] => vmid.parse::<u32>().is_ok() && file.starts_with("base-"),
            [file] => is_plain_name(file),
            _ => false,
        };
        if !is_of_proxmox || self.layers.len() == LAYERS_MAX {
            return needs_other_files(path);
        }
        let (directory, _) = path.rsplit_once('/').unwrap_or_default();
        Ok(Some(format!("{directory}/{name}")))
    }

    fn as_vmdk<'a>(&'a self, worker: &'a Worker) -> Option<ForeignDisk<'a>> {
        let VolumeGuard { path, file, .. } = &self.guards[0];
        path.ends_with(".vmdk").then(|| ForeignDisk {
            channel: &worker.channel,
            subject: path,
            file,
            format: ForeignFormat::Vmdk,
            stall_timeout: worker.policy.stall_timeout(),
        })
    }

    fn copy_to_disk(&self, worker: &Worker, disk: &Disk) -> Result<()> {
        let VolumeGuard { path, is_device, .. } = &self.guards[0];
        // The missing end of a truncated image would read as zeros.
        if let Some(vmdk) = self.as_vmdk(worker) {
            vmdk.check()?;
        } else if self.layers[0].format == ImageFormat::Qcow2 {
            worker.images.check(&self.layers, path)?;
        }

        let volume = &disk.chain.volume;
        if volume.capabilities().allocation != Allocation::Thick {
            let free = worker.driver(volume).free_bytes()?;
            let mut needed = worker.images.measure(&self.layers)?;
            // A device does not show how much of it is used, so it is read once more if that matters.
            if needed > free && *is_device && self.layers[0].format == ImageFormat::Raw {
                needed = self.guards[0].count_data(&worker.channel)?;
            }
            space::require(volume.storage_label(), free, needed)?;
        }

        worker.channel.report(format_args!("copying {} to {}", path, disk.name()));
        let target = volumes::open(worker, &disk.chain)?;
        self.copy_to(worker, &target, CacheMode::of(disk))?;
        target[0].sync()?;
        check_still_linked(worker, disk, &target[0].file)
    }

    fn copy_to(&self, worker: &Worker, target: &[Layer], cache: CacheMode) -> Result<()> {
        match self.as_vmdk(worker) {
            Some(vmdk) => vmdk.copy_to(target, cache),
            None => worker.images.copy(&self.layers, target, cache),
        }
    }

    /// Reads a volume with firmware state, which can have any format.
    fn read_start(&self, worker: &Worker) -> Result<Vec<u8>> {
        let path = &self.guards[0].path;
        let size = self.layers[0].size;
        if size > STATE_VOLUME_MAX {
            fail!(Refused, "{path} is too large to be copied");
        }
        let file = temporary_file(worker)?;
        file.set_len(size.0).at(path)?;
        let target = [Layer { source: file_source(path), file, format: ImageFormat::Raw, size }];
        self.copy_to(worker, &target, CacheMode::Writeback)?;

        let mut bytes = Vec::new();
        (&target[0].file).take(FILE_BYTES_MAX).read_to_end(&mut bytes).at(path)?;
        Ok(bytes)
    }
}

/// Returns a file without a name, which only root can read.
fn temporary_file(worker: &Worker) -> Result<File> {
    let directory = &worker.state.0;
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    rustix::fs::open(directory, flags, 0o600.into()).map(File::from).at(directory.display())
}

fn file_source(path: &str) -> DiskSource {
    let root = StorageDir { storage: None, root: String::new(), mount_point: None };
    DiskSource::File(root.file(path.trim_start_matches('/')))
}

fn needs_other_files<T>(path: &str) -> Result<T> {
    fail!(
        Refused,
        "{path} depends on other files: make one file of them with `qemu-img convert -O qcow2`"
    )
}
