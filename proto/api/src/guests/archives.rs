//! The API operations on the vzdump archives and OVAs on storages, from which VMs are imported.
//!
//! They have the privileges of images. An archive among a storage's backups has the data of a VM that
//! no permission names, so it also needs `guest.backup` on all guests.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::import::{Archive, ArchiveName, SourceVm};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::images::{ImageLocation, ImageStorage, StorageId};
use super::snapshots::AcceptedJob;
use crate::duplex::Duplex;
use crate::{
    JsonResponse, Listed, Method, Operation, Recording, WRITE_TIMEOUT, deserialize_parsed,
};

/// Lists the storages that can hold archives, and whose images the caller may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListArchiveStorages {}

impl Operation for ListArchiveStorages {
    type Answer = Listed<ImageStorage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "archives";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Lists the archives on a storage. It needs `settings.audit`, `settings.use` or `settings.images` on
/// the storage. Those among its backups also need `guest.backup` on all guests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListArchives {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
}

impl Operation for ListArchives {
    type Answer = JsonResponse<ArchiveList>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "archives/{storage}";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        WRITE_TIMEOUT
    }
}

/// The archives on a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveList {
    /// Where they are.
    #[serde(flatten)]
    pub location: ImageLocation,
    /// The archives, by name. Of more than 2000, it has the newest.
    pub archives: Vec<Archive>,
}

/// Describes the VM in an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InspectArchive {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The file name of the archive.
    pub name: ArchiveName,
    /// The VM of an OVA that has several. The default is the first.
    #[serde(default)]
    pub member: Option<String>,
    /// The settings and devices to leave out, separated by commas.
    #[serde(default)]
    pub drop: Option<String>,
}

impl Operation for InspectArchive {
    type Answer = JsonResponse<SourceVm>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "archives/{storage}/{name}";
    const PRIVILEGE: Privilege = Privilege::SettingsUse;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }

    fn timeout(&self) -> Duration {
        WRITE_TIMEOUT
    }
}

/// Uploads an archive to a storage, with the protocol of an image's upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadArchive {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The file name of the archive.
    pub name: ArchiveName,
    /// Its size in bytes, if that is known.
    #[serde(default, deserialize_with = "deserialize_parsed")]
    pub size: Option<u64>,
}

impl Operation for UploadArchive {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "archives/{storage}/{name}/upload";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}

/// Deletes an archive that is not among the storage's backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveArchive {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The file name of the archive.
    pub name: ArchiveName,
}

impl Operation for RemoveArchive {
    type Answer = JsonResponse<AcceptedJob>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "archives/{storage}/{name}";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}
