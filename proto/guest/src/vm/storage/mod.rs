//! A storage of the Data Center, as far as VMs need to know it.
//!
//! The agent derives this description from the storage's settings, a JSON document. It passes the
//! description to the worker, the root process that carries out a request about a VM.

pub(crate) mod ceph;

use std::collections::BTreeMap;

use peerage_storage::parse_block_size;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{VmError, VmErrorKind};
use super::names::ImageName;
use super::size::ByteSize;

/// The types of the storages that peerage mounts.
const SHARE_TYPES: [&str; 3] = ["nfs", "cifs", "cephfs"];

/// The block size of ZFS volumes, as in Proxmox VE and OpenZFS 2.2.
const DEFAULT_BLOCK_SIZE: &str = "16k";

/// A storage, without its secrets. The worker checks its location against the allowlist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmStorage {
    /// Its ID.
    pub id: String,
    /// Its type.
    pub type_name: String,
    /// Its content types.
    pub content: Vec<String>,
    /// Whether it has the same contents on all of its nodes.
    pub is_shared: bool,
    /// Where its data is.
    pub backend: StorageBackend,
}

/// Where the data of a storage is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageBackend {
    /// In files.
    Directory {
        /// The storage's directory.
        path: String,
        /// A path that must be mounted.
        mount_point: Option<String>,
        /// The subdirectories of content types, where they are not the usual ones.
        content_dirs: BTreeMap<String, String>,
    },
    /// In logical volumes.
    Lvm {
        /// The volume group.
        group: String,
        /// The thin pool.
        pool: Option<String>,
    },
    /// In volumes of ZFS.
    Zfs {
        /// The pool or the dataset that contains them.
        dataset: String,
        /// Whether a new volume takes its space only when it is written.
        is_sparse: bool,
        /// The block size of a new volume, or `None` if the setting is invalid.
        block_size: Option<ByteSize>,
    },
    /// In RBD images.
    Rbd(RbdBackend),
    /// In a repository of restic, which takes only backups.
    Restic {
        /// Its address.
        repository: String,
    },
    /// Somewhere that VMs cannot use.
    Unsupported,
}

/// The settings of an `rbd` storage, apart from how its cluster is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RbdBackend {
    /// The pool.
    pub pool: String,
    /// The pool with the data of the images, if that is another one.
    pub data_pool: Option<String>,
    /// Whether the storage is limited to a namespace of the pool.
    pub has_namespace: bool,
    /// The ID of the storage on which failover keeps its leases.
    pub lease_storage: Option<String>,
}

/// What is kept on a storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageUse {
    /// The disks of VMs.
    Disks,
    /// The images that disks start from.
    DiskImages,
    /// CD images.
    Isos,
    /// The backups of VMs.
    Backups,
    /// The root file systems of containers.
    Containers,
    /// The images that containers start from.
    ContainerImages,
}

impl StorageUse {
    /// Returns the use for an image.
    pub fn of(name: &ImageName) -> Self {
        if name.is_iso() {
            Self::Isos
        } else if name.is_rootfs() {
            Self::ContainerImages
        } else {
            Self::DiskImages
        }
    }

    /// Returns its content type and the usual subdirectory, which are those of Proxmox VE.
    pub const fn content(self) -> (&'static str, &'static str) {
        match self {
            Self::Disks => ("images", "images"),
            Self::DiskImages => ("import", "import"),
            Self::Isos => ("iso", "template/iso"),
            Self::Backups => ("backup", "dump"),
            Self::Containers => ("rootdir", "peerage-containers"),
            Self::ContainerImages => ("vztmpl", "template/cache"),
        }
    }
}

impl VmStorage {
    /// Reads the fields of the document `storage/ID`.
    pub fn from_fields(id: &str, fields: &Value) -> Self {
        let type_name = text_field(fields, "type").unwrap_or_default();
        let is_share = SHARE_TYPES.contains(&type_name.as_str());
        let backend = match type_name.as_str() {
            "lvm" | "lvmthin" => StorageBackend::Lvm {
                group: text_field(fields, "vgname").unwrap_or_default(),
                pool: text_field(fields, "thinpool"),
            },
            "zfspool" => {
                let block_size = fields["blocksize"].as_str().unwrap_or(DEFAULT_BLOCK_SIZE);
                StorageBackend::Zfs {
                    dataset: text_field(fields, "pool").unwrap_or_default(),
                    is_sparse: fields["sparse"] == true,
                    block_size: parse_block_size(block_size).map(ByteSize),
                }
            }
            "rbd" => StorageBackend::Rbd(RbdBackend {
                pool: text_field(fields, "pool").unwrap_or_else(|| "rbd".to_owned()),
                data_pool: text_field(fields, "data-pool"),
                has_namespace: fields["namespace"].is_string(),
                lease_storage: text_field(fields, "lease-storage"),
            }),
            "restic" => StorageBackend::Restic {
                repository: text_field(fields, "repository").unwrap_or_default(),
            },
            "dir" | "btrfs" => directory_backend(id, fields, is_share),
            _ if is_share => directory_backend(id, fields, is_share),
            _ => StorageBackend::Unsupported,
        };
        let content = Vec::deserialize(&fields["content"]).unwrap_or_default();
        let is_shared =
            is_share || matches!(type_name.as_str(), "rbd" | "restic") || fields["shared"] == true;
        Self { id: id.to_owned(), type_name, content, is_shared, backend }
    }

    /// Returns whether it is of a kind on which failover can keep leases.
    pub fn may_hold_leases(&self) -> bool {
        self.is_shared
            && matches!(self.backend, StorageBackend::Directory { .. })
            && self.type_name != "cifs"
    }

    /// Returns the ID of the storage with the leases of its VMs, if that is another one.
    pub fn lease_storage(&self) -> Option<&str> {
        let StorageBackend::Rbd(backend) = &self.backend else { return None };
        backend.lease_storage.as_deref()
    }

    /// Returns whether peerage mounts it from a server.
    pub fn is_share(&self) -> bool {
        SHARE_TYPES.contains(&self.type_name.as_str())
    }

    /// Checks that the storage's type and content types allow a use. A storage that may hold disks
    /// (`images`) may also hold the images that disks start from (`import`), containers (`rootdir`)
    /// and their images (`vztmpl`).
    ///
    /// # Errors
    /// [`VmErrorKind::Refused`].
    pub fn check_use(&self, purpose: StorageUse) -> Result<(), VmError> {
        self.check_backend(purpose)?;
        self.check_content(purpose)
    }

    /// Checks that the storage's type allows a use.
    fn check_backend(&self, purpose: StorageUse) -> Result<(), VmError> {
        let Self { id, type_name, .. } = self;
        let is_local = !self.is_shared && self.backend != StorageBackend::Unsupported;
        let message = match self.backend {
            _ if purpose == StorageUse::Containers && is_local => return Ok(()),
            _ if purpose == StorageUse::Containers => format!(
                "the storage {id} cannot hold containers, which need a storage that is not shared: \
                 choose one of the type dir, btrfs, lvm, lvmthin or zfspool"
            ),
            StorageBackend::Directory { .. } => return Ok(()),
            StorageBackend::Restic { .. } if purpose == StorageUse::Backups => return Ok(()),
            StorageBackend::Restic { .. } => format!("the storage {id} takes only backups"),
            _ if purpose == StorageUse::Backups => {
                format!(
                    "the storage {id} has the type {type_name}, to which peerage cannot back up: \
                     choose a directory or a share"
                )
            }
            StorageBackend::Unsupported => format!(
                "the storage {id} has the type {type_name}, which VMs cannot use yet: choose one \
                 of the type dir, btrfs, nfs, cifs, cephfs, lvm, lvmthin, zfspool or rbd"
            ),
            _ if purpose != StorageUse::Disks => {
                format!("the storage {id} cannot hold files: choose a directory or a share")
            }
            StorageBackend::Lvm { .. } if self.is_shared => format!(
                "the storage {id} is shared LVM, where nothing would stop two nodes from writing \
                 to one volume: choose another storage"
            ),
            StorageBackend::Rbd(RbdBackend { has_namespace: true, .. }) => format!(
                "the storage {id} has a namespace, which libvirt cannot pass on to QEMU: give VMs a \
                 storage with a pool of its own"
            ),
            StorageBackend::Lvm { .. } | StorageBackend::Zfs { .. } | StorageBackend::Rbd(_) => {
                return Ok(());
            }
        };
        Err(VmErrorKind::Refused.error(message))
    }

    /// Checks that the storage's content types allow a use.
    fn check_content(&self, purpose: StorageUse) -> Result<(), VmError> {
        let (content, _subdirectory) = purpose.content();
        let is_implied = self.has_content("images")
            && matches!(
                purpose,
                StorageUse::DiskImages | StorageUse::Containers | StorageUse::ContainerImages
            );
        if self.has_content(content) || is_implied {
            return Ok(());
        }

        let mut suggested_types: Vec<&str> =
            self.content.iter().map(String::as_str).filter(|name| *name != "none").collect();
        suggested_types.push(content);
        let list = suggested_types.join(",");
        let id = &self.id;
        Err(VmErrorKind::Refused.error(format!(
            "the storage {id} does not allow the content type {content}: choose another, \
             or run `peerage storage set {id} content={list}`"
        )))
    }

    fn has_content(&self, content_type: &str) -> bool {
        self.content.iter().any(|name| name == content_type)
    }
}

/// Reads the fields of a storage that keeps its data in files.
fn directory_backend(id: &str, fields: &Value, is_share: bool) -> StorageBackend {
    let path = text_field(fields, "path").unwrap_or_else(|| format!("/mnt/{id}"));

    // `is_mountpoint` is a boolean or a path. A network share must be mounted in any case.
    let mount_point = match fields["is_mountpoint"].as_str() {
        None | Some("no" | "false" | "0") if is_share => Some(path.clone()),
        None | Some("no" | "false" | "0") => None,
        Some("yes" | "true" | "1") => Some(path.clone()),
        Some(other_path) => Some(other_path.to_owned()),
    };

    let content_dirs = BTreeMap::deserialize(&fields["content-dirs"]).unwrap_or_default();
    StorageBackend::Directory { path, mount_point, content_dirs }
}

fn text_field(fields: &Value, name: &str) -> Option<String> {
    fields[name].as_str().map(str::to_owned)
}
