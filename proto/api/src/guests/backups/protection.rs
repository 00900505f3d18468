//! Whether a copy of a backup protects its VM: whether it would outlast the loss of the VM's disks.

use std::path::Path;

use peerage_backups::jobs::{BackupRecord, GoodBackup};
use peerage_guest::vm::{StorageBackend, StorageUse, VmStorage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long a copy counts after its files were last seen. They are checked every hour.
const SIGHTING_LIFETIME_MS: u64 = 3 * 3_600_000;

/// Whether a copy protects its VM, or why not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BackupProtection")]
pub enum Protection {
    /// It does.
    Protected,
    /// It is on a storage that also has the VM's disks.
    SameStorage,
    /// It is on the VM's node, in a directory that is not a mount point.
    SameHost,
    /// It is encrypted, and no saved recovery kit opens it.
    KitNotSaved,
    /// Its storage or its node is no longer part of the cluster.
    Unreachable,
    /// No node has seen its files for three hours.
    NotSeen,
    /// It is not known where the VM's disks are.
    #[default]
    #[serde(other)]
    Unknown,
}

/// What the cluster knows about the place of a copy.
#[derive(Debug, Clone, Copy)]
pub struct CopyPlace<'a> {
    /// Its storage.
    pub storage: &'a VmStorage,
    /// Whether the node that holds it is a member.
    pub is_on_member: bool,
    /// Whether a saved recovery kit opens the storage.
    pub is_in_kit: bool,
    /// The storages of the VM's disks.
    pub disk_storages: &'a [&'a VmStorage],
}

impl Protection {
    /// Judges a `copy` of the VM that has this `record`, and is on the node with the ID `vm_node`.
    pub fn of(
        copy: &GoodBackup,
        place: CopyPlace<'_>,
        record: &BackupRecord,
        vm_node: &str,
        now_ms: u64,
    ) -> Self {
        let unseen_ms = now_ms.saturating_sub(copy.seen_ms.unwrap_or(copy.time_ms));
        match Self::of_place(copy, place, record, vm_node) {
            Self::Protected if unseen_ms > SIGHTING_LIFETIME_MS => Self::NotSeen,
            protection => protection,
        }
    }

    fn of_place(
        copy: &GoodBackup,
        place: CopyPlace<'_>,
        record: &BackupRecord,
        vm_node: &str,
    ) -> Self {
        let CopyPlace { storage, is_on_member, is_in_kit, disk_storages } = place;
        if storage.type_name == "restic" {
            return if is_in_kit { Self::Protected } else { Self::KitNotSaved };
        }
        if !storage.is_shared && copy.node.to_string() != vm_node {
            return if is_on_member { Self::Protected } else { Self::Unreachable };
        }

        let mount_point = match &storage.backend {
            StorageBackend::Directory { mount_point, .. } => {
                mount_point.as_deref().filter(|path| *path != "/")
            }
            _ => None,
        };
        let has_disks = disk_storages.iter().any(|other| {
            other.id == storage.id || mount_point.is_some_and(|mounted| is_below(other, mounted))
        });
        let may_hold_disks = [StorageUse::Disks, StorageUse::Containers]
            .into_iter()
            .any(|purpose| storage.check_use(purpose).is_ok());
        match &record.disk_storages {
            _ if has_disks => Self::SameStorage,
            _ if !storage.is_shared && mount_point.is_none() => Self::SameHost,
            None if may_hold_disks => Self::Unknown,
            _ => Self::Protected,
        }
    }

    /// Returns why the copy does not protect its VM, and what to do. It names no storage.
    pub const fn reason(self) -> Option<&'static str> {
        Some(match self {
            Self::Protected => return None,
            Self::SameStorage => {
                "the backup is on the same storage as the guest's disks: back up to another one"
            }
            Self::SameHost => {
                "the backup is on the guest's own host: back up to another node or a share, or set \
                 is_mountpoint if the storage is a separate disk"
            }
            Self::KitNotSaved => {
                "the backup cannot be decrypted after a loss of the cluster: save the recovery kit \
                 with `peerage recovery-kit FILE`"
            }
            Self::Unreachable => {
                "the storage or the node of the backup was removed: make a new backup"
            }
            Self::NotSeen => {
                "no node has seen the backup's files for three hours: check its storage with `peerage guest backup list`"
            }
            Self::Unknown => {
                "the guest's node has not reported whether its disks are on the backup's storage"
            }
        })
    }
}

/// Returns whether a storage is a directory on the file system at `mount_point`.
fn is_below(storage: &VmStorage, mount_point: &str) -> bool {
    matches!(&storage.backend, StorageBackend::Directory { path, .. } if Path::new(path).starts_with(mount_point))
}

#[cfg(test)]
mod tests {
    use peerage_types::id::NodeId;
    use serde_json::{from_value, json};

    use super::Protection::{KitNotSaved, NotSeen, Protected, SameHost, SameStorage, Unknown};
    use super::*;

    #[test]
    fn copy_protects_only_away_from_the_disks() {
        let holder = NodeId([1; 32]);
        let copy = from_value(json!({"name": "a", "time_ms": 1, "node": holder})).unwrap();
        let own_node = holder.to_string();
        let own_node = own_node.as_str();
        let mounted =
            json!({"type": "dir", "path": "/mnt/data/backups", "is_mountpoint": "/mnt/data"});
        for (fields, disks, vm_node, expected) in [
            (json!({"type": "dir"}), Some("other"), own_node, SameHost),
            (json!({"type": "dir"}), Some("vault"), "another node", Protected),
            (mounted.clone(), Some("other"), own_node, Protected),
            (mounted.clone(), Some("data"), own_node, SameStorage),
            (mounted, Some("vault"), own_node, SameStorage),
            (json!({"type": "nfs"}), Some("vault"), "another node", SameStorage),
            (json!({"type": "nfs", "content": ["backup"]}), None, own_node, Protected),
            (json!({"type": "nfs", "content": ["backup", "images"]}), None, own_node, Unknown),
            (json!({"type": "restic"}), Some("other"), own_node, KitNotSaved),
        ] {
            let storage = VmStorage::from_fields("vault", &fields);
            let of_disks = disks.map(|id| {
                VmStorage::from_fields(id, &json!({"type": "dir", "path": format!("/mnt/{id}")}))
            });
            let disk_storages = &Vec::from_iter(&of_disks);
            let place = CopyPlace {
                storage: &storage,
                is_on_member: true,
                is_in_kit: false,
                disk_storages,
            };
            let disk_storages = disks.map(|id| [id.to_owned()].into());
            let record = BackupRecord { disk_storages, ..BackupRecord::default() };
            assert_eq!(Protection::of(&copy, place, &record, vm_node, 1), expected, "{fields}");

            let later = Protection::of(&copy, place, &record, vm_node, SIGHTING_LIFETIME_MS + 2);
            assert_eq!(later, if expected == Protected { NotSeen } else { expected });
        }
    }
}
