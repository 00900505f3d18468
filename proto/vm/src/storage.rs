//! The capabilities and the identity of each kind of volume, and how QEMU reaches it.
//!
//! A *volume* holds the data of one disk, and is a file, a volume of LVM or ZFS, or an RBD image.
//! A *chain* is a volume with its backing files (`bases`). An *adopted* disk was created outside
//! peerage. Whatever needs I/O is in the worker's storage drivers.
//!
//! Every match on a volume is exhaustive, so that a new kind has to answer each question.

use peerage_guest::vm::ImageFormat;

use crate::spec::{
    Base, Chain, Disk, FileRef, LogicalVolume, RbdImage, StorageDir, VmSpec, Volume,
};
use crate::{Result, fail};

/// What a storage can do with its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StorageCapabilities {
    /// The format of a new volume.
    pub format: ImageFormat,
    /// How a volume in that format holds snapshots.
    pub snapshots: SnapshotMethod,
    /// Whether a new volume can share its data with an existing one.
    pub has_linked_clones: bool,
    /// When a volume takes its space.
    pub allocation: Allocation,
    /// Whether new space can still hold the data of deleted volumes.
    pub needs_zeroing: bool,
    /// What grows a volume that QEMU has open.
    pub live_growth: LiveGrowth,
}

/// How a volume holds snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotMethod {
    /// It cannot have any.
    None,
    /// Inside its qcow2 image.
    Qcow2,
    /// The storage takes them.
    Storage,
    /// The storage takes them, and a rollback destroys all later ones.
    LinearStorage,
}

impl SnapshotMethod {
    /// Returns whether the storage takes the snapshots.
    pub fn is_by_storage(self) -> bool {
        matches!(self, Self::Storage | Self::LinearStorage)
    }
}

/// When a volume takes its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allocation {
    /// When data is written. The zeros that QEMU writes while it mirrors a disk take no space.
    Sparse,
    /// When anything is written, even zeros.
    Thin,
    /// When it is created or grown.
    Thick,
}

/// What grows a volume that QEMU has open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiveGrowth {
    /// QEMU grows the volume.
    ByQemu,
    /// The storage grows the volume, and QEMU is notified afterwards.
    ByStorage,
}

/// The identity of a volume on one host: two volumes have the same data if their IDs are equal.
///
/// It names the storage by its location, and never by its ID in the settings. Two storages can have
/// one directory, a storage can be renamed or get another path, and an adopted disk may have no
/// storage. A volume with two IDs would be deleted under one while a VM uses it under the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeId {
    /// What contains the volume.
    pub location: VolumeLocation,
    /// The volume's name there.
    pub name: String,
}

/// A part of a storage in which the names of volumes are unique.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeLocation {
    /// The directory that directly contains a file. It is not the storage's root, because one
    /// storage can be inside another.
    Directory(String),
    /// A volume group, with all of its thin pools.
    VolumeGroup(String),
    /// The ZFS dataset that directly contains a volume.
    Dataset(String),
    /// A pool of a Ceph cluster.
    CephPool {
        /// The ID of the cluster.
        fsid: String,
        /// The name of the pool.
        pool: String,
    },
}

/// How libvirt and QEMU's tools reach the data of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskSource {
    /// Through a regular file.
    File(FileRef),
    /// Through the block device with this path.
    Block(String),
    /// Through QEMU's client for Ceph.
    Rbd(RbdImage),
}

/// How a linked clone shares the data of its source.
pub(crate) enum CloneLink<'v> {
    /// It is a qcow2 overlay on this file.
    Overlay(&'v FileRef),
    /// It is a snapshot that the storage takes.
    Native,
}

impl DiskSource {
    /// Returns the name by which a [`Domain`](crate::domain::Domain) refers to it.
    pub fn name(&self) -> String {
        match self {
            Self::File(file) => file.path(),
            Self::Block(path) => path.clone(),
            Self::Rbd(image) => image.source_name(),
        }
    }
}

impl Volume {
    /// Returns what its storage can do.
    pub fn capabilities(&self) -> StorageCapabilities {
        match self {
            Self::File(_) => StorageCapabilities {
                format: ImageFormat::Qcow2,
                snapshots: SnapshotMethod::Qcow2,
                has_linked_clones: true,
                allocation: Allocation::Sparse,
                needs_zeroing: false,
                live_growth: LiveGrowth::ByQemu,
            },
            Self::Logical(volume) => volume.capabilities(),
            Self::Zvol(volume) => StorageCapabilities {
                format: ImageFormat::Raw,
                snapshots: SnapshotMethod::LinearStorage,
                has_linked_clones: true,
                allocation: if volume.is_sparse { Allocation::Thin } else { Allocation::Thick },
                needs_zeroing: false,
                live_growth: LiveGrowth::ByStorage,
            },
            Self::Rbd(_) => StorageCapabilities {
                format: ImageFormat::Raw,
                snapshots: SnapshotMethod::Storage,
                has_linked_clones: true,
                allocation: Allocation::Sparse,
                needs_zeroing: false,
                live_growth: LiveGrowth::ByQemu,
            },
        }
    }

    /// Returns its identity.
    pub fn id(&self) -> VolumeId {
        match self {
            Self::File(file) => {
                let path = file.path();
                let (directory, name) = path.rsplit_once('/').unwrap_or(("", &path));
                let location = VolumeLocation::Directory(directory.to_owned());
                VolumeId { location, name: name.to_owned() }
            }
            Self::Logical(volume) => {
                let location = VolumeLocation::VolumeGroup(volume.group.clone());
                VolumeId { location, name: volume.name.clone() }
            }
            Self::Zvol(volume) => {
                let location = VolumeLocation::Dataset(volume.dataset.clone());
                VolumeId { location, name: volume.name.clone() }
            }
            Self::Rbd(RbdImage { fsid, pool, name, .. }) => {
                let location = VolumeLocation::CephPool { fsid: fsid.clone(), pool: pool.clone() };
                VolumeId { location, name: name.clone() }
            }
        }
    }

    /// Returns how QEMU reaches it.
    pub fn source(&self) -> DiskSource {
        match self {
            Self::File(file) => DiskSource::File(file.clone()),
            Self::Logical(volume) => DiskSource::Block(volume.path()),
            Self::Zvol(volume) => DiskSource::Block(volume.path()),
            Self::Rbd(image) => DiskSource::Rbd(image.clone()),
        }
    }

    /// Returns how messages name its storage: by its ID, or else by its location.
    pub fn storage_label(&self) -> &str {
        self.storage().unwrap_or(self.root())
    }

    /// Returns the directory, the volume group, the dataset or the pool of its storage.
    pub fn root(&self) -> &str {
        match self {
            Self::File(file) => &file.dir.root,
            Self::Logical(volume) => &volume.group,
            Self::Zvol(volume) => &volume.dataset,
            Self::Rbd(image) => &image.pool,
        }
    }

    /// Returns the directory in which failover would keep the lease of its VM.
    pub fn lease_dir(&self) -> Option<&StorageDir> {
        match self {
            Self::File(file) => Some(&file.dir),
            Self::Rbd(image) => image.lease_dir.as_ref(),
            Self::Logical(_) | Self::Zvol(_) => None,
        }
    }

    /// Returns how this new volume can share the data of `source`, if it can.
    pub(crate) fn link_to<'v>(&self, source: &'v Self) -> Option<CloneLink<'v>> {
        if !self.capabilities().has_linked_clones {
            return None;
        }
        match (self, source) {
            (Self::File(overlay), Self::File(base)) if overlay.dir.root == base.dir.root => {
                Some(CloneLink::Overlay(base))
            }
            (Self::Logical(clone), Self::Logical(origin))
                if clone.group == origin.group && clone.pool == origin.pool =>
            {
                Some(CloneLink::Native)
            }
            (Self::Zvol(clone), Self::Zvol(origin)) if clone.dataset == origin.dataset => {
                Some(CloneLink::Native)
            }
            (Self::Rbd(_), Self::Rbd(_)) if self.id().location == source.id().location => {
                Some(CloneLink::Native)
            }
            (Self::File(_) | Self::Logical(_) | Self::Zvol(_) | Self::Rbd(_), _) => None,
        }
    }

    /// Rewrites the chain that the source of a migration has `offered` with this host's paths,
    /// since two hosts may mount a shared storage in different places.
    ///
    /// Returns `None` unless the offered volume is this volume, as seen from the other host.
    pub(crate) fn shared_chain(&self, offered: &Chain) -> Option<Chain> {
        let mut bases = Vec::new();
        match (self, &offered.volume) {
            (Self::File(local), Self::File(remote)) => {
                let has_same_relative_path = local.file == remote.file;
                if !has_same_relative_path || offered.outside_base().is_some() {
                    return None;
                }
                for base in &offered.bases {
                    let relative_path = &base.file.file;
                    bases.push(Base { file: local.dir.file(relative_path), ..base.clone() });
                }
            }
            (Self::Rbd(_), Self::Rbd(_)) if self.id() == offered.volume.id() => {}
            (Self::File(_) | Self::Logical(_) | Self::Zvol(_) | Self::Rbd(_), _) => return None,
        }
        let format = self.capabilities().format;
        Some(Chain { volume: self.clone(), format, size: offered.size, bases })
    }
}

impl LogicalVolume {
    /// Returns what its thin pool or its volume group can do.
    pub fn capabilities(&self) -> StorageCapabilities {
        let is_thin = self.pool.is_some();
        StorageCapabilities {
            format: ImageFormat::Raw,
            snapshots: if is_thin { SnapshotMethod::Storage } else { SnapshotMethod::None },
            has_linked_clones: is_thin,
            allocation: if is_thin { Allocation::Thin } else { Allocation::Thick },
            needs_zeroing: !is_thin,
            live_growth: LiveGrowth::ByStorage,
        }
    }
}

impl Disk {
    /// Returns the identity of its volume.
    pub fn volume_id(&self) -> VolumeId {
        self.chain.volume.id()
    }

    /// Returns how QEMU reaches it.
    pub fn source(&self) -> DiskSource {
        self.chain.volume.source()
    }

    /// Returns what its storage can do with it.
    pub fn capabilities(&self) -> StorageCapabilities {
        let mut capabilities = self.chain.volume.capabilities();
        // An adopted file can be raw instead of qcow2, and then cannot hold snapshots.
        if self.chain.format != capabilities.format {
            capabilities.snapshots = SnapshotMethod::None;
        }
        capabilities
    }

    /// Checks that a copy of its file in `volume` would keep its snapshots.
    ///
    /// # Errors
    /// Either is no qcow2 file, or the disk's file is incomplete without its base.
    pub fn check_snapshots_fit(&self, volume: &Volume) -> Result<()> {
        let name = self.name();
        if self.capabilities().snapshots.is_by_storage() {
            fail!(
                Refused,
                "{name} has snapshots, which cannot leave the storage {storage}: remove them first",
                storage = self.chain.volume.storage_label()
            );
        }
        if volume.capabilities().snapshots != SnapshotMethod::Qcow2 {
            fail!(
                Refused,
                "{name} has snapshots, which the storage {storage} cannot take over: choose a directory \
                 or a share, or remove the snapshots",
                storage = volume.storage_label()
            );
        }
        if !self.chain.bases.is_empty() {
            fail!(
                Refused,
                "{name} is linked to a base, and a full copy of it would lose its snapshots: remove \
                 them first"
            );
        }
        Ok(())
    }
}

impl VmSpec {
    /// Returns the disk on a volume.
    pub fn disk_on(&self, volume: &VolumeId) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.volume_id() == *volume)
    }

    /// Returns the disk whose source has this [name](DiskSource::name) in libvirt.
    pub fn disk_with_source(&self, name: &str) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.source().name() == name)
    }
}
