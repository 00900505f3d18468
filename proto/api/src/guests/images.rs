//! The API operations on the ISO and disk images on storages.
//!
//! Any of several privileges allows listing images, but an operation can declare only one. The two
//! list operations therefore declare a privilege that every user has, and their handlers check the
//! real ones.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
pub use peerage_guest::vm::{
    CHECKSUM_FILE_BYTES_MAX, Checksum, FileName, Image, ImageFormat, ImageName, ImageRef, catalog,
};
use peerage_inventory::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duplex::Duplex;
use crate::{
    JsonResponse, Listed, Method, Operation, Recording, Restricted, WRITE_TIMEOUT,
    deserialize_parsed,
};

/// How many bytes of an upload a client sends ahead of the acknowledgements.
pub const UPLOAD_WINDOW_BYTES: usize = 2 * 1024 * 1024;

/// The data in one message of an upload, in bytes.
pub const UPLOAD_CHUNK_BYTES: usize = 128 * 1024;

/// The prefix of the path of a storage's document. A [`StorageId`] stores the whole path, so that a
/// [`Resource`] can borrow it.
const SECTION: &str = "storage/";

/// The ID of a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "String", into = "String")]
#[schemars(inline)]
pub struct StorageId(String);

impl StorageId {
    /// Returns the ID.
    pub fn as_str(&self) -> &str {
        &self.0[SECTION.len()..]
    }

    /// Returns the path of the storage's document.
    pub fn path(&self) -> &str {
        &self.0
    }

    /// Returns the resource on which privileges for the storage are granted.
    pub fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.0)
    }
}

impl From<String> for StorageId {
    fn from(id: String) -> Self {
        Self(format!("{SECTION}{id}"))
    }
}

impl From<StorageId> for String {
    fn from(id: StorageId) -> Self {
        id.as_str().to_owned()
    }
}

/// Lists the storages that can hold images. It has those on which the caller has `settings.audit`,
/// `settings.use` or `settings.images`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListImageStorages {}

impl Operation for ListImageStorages {
    type Answer = Listed<ImageStorage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "images";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A storage that can hold images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageStorage {
    /// Its ID.
    pub id: String,
    /// Whether it has the same contents on all of its nodes.
    pub shared: bool,
    /// The names of the nodes that report it as active.
    pub nodes: Vec<String>,
    /// The names of its other nodes, where it is not active or its state is unknown.
    pub other_nodes: Vec<String>,
}

impl Restricted for ImageStorage {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// Lists the images on a storage. It needs `settings.audit`, `settings.use` or `settings.images` on
/// the storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListImages {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: String,
}

impl Operation for ListImages {
    type Answer = JsonResponse<ImageList>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "images/{storage}";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        WRITE_TIMEOUT
    }
}

/// A storage on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageLocation {
    /// The ID of the storage.
    pub storage: String,
    /// The name of the node.
    pub node: String,
    /// Whether the storage has the same contents on its other nodes.
    pub shared: bool,
}

/// The images on a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageList {
    /// Where they are.
    #[serde(flatten)]
    pub location: ImageLocation,
    /// The disk images and ISO images, by name.
    pub images: Vec<Image>,
    /// The images of containers, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub container_images: Vec<Image>,
}

impl ImageList {
    /// Returns the images from which a guest of this kind can be created.
    pub fn for_kind(&self, kind: Kind) -> &[Image] {
        match kind {
            Kind::Vm => &self.images,
            Kind::Container => &self.container_images,
        }
    }

    /// Returns the images of all kinds.
    pub fn all(&self) -> impl Iterator<Item = &Image> {
        self.images.iter().chain(&self.container_images)
    }
}

/// An image with its location. It is the result of each job on an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredImage {
    /// Where it is.
    #[serde(flatten)]
    pub location: ImageLocation,
    /// The image.
    #[serde(flatten)]
    pub image: Image,
}

/// A job on an image that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageTask {
    /// Where the image is.
    #[serde(flatten)]
    pub location: ImageLocation,
    /// The image's name. For a download it is the likely one, and the task's result has the real one.
    pub name: ImageName,
    /// The ID of the task.
    pub task: String,
}

/// Makes a node download an image to a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DownloadImage {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// An HTTP or HTTPS address, or the name of an image of the catalog. The user, the password and
    /// the query of an address are not recorded.
    pub url: String,
    /// The image's name. The default is the last segment of the address's path. The extension follows
    /// from the content.
    #[serde(default)]
    pub name: Option<String>,
    /// The SHA-256 that the file must have before it is unpacked, in hex.
    #[serde(default)]
    pub sha256: Option<String>,
    /// Instead of `sha256`: a SHA-256 or SHA-512, or the address or the text of a checksum file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// Whether it replaces an image with its name, unless a VM depends on that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

impl Operation for DownloadImage {
    type Answer = JsonResponse<ImageTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "images/{storage}";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}

/// Uploads an image to a storage. After `opened`, the client sends the data and then `eof`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadImage {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The image's name, or that of the file. The extension follows from the content.
    pub name: String,
    /// Its size in bytes, if that is known.
    #[serde(default, deserialize_with = "deserialize_parsed")]
    pub size: Option<u64>,
    /// The SHA-256 that the file must have before it is unpacked, in hex.
    #[serde(default)]
    pub sha256: Option<String>,
    /// Instead of `sha256`: a SHA-256 or SHA-512, or the address or the text of a checksum file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// The name under which a checksum file lists the file, if that is not `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_name: Option<String>,
    /// Whether it replaces an image with its name, unless a VM depends on that.
    #[serde(
        default,
        deserialize_with = "deserialize_parsed",
        skip_serializing_if = "Option::is_none"
    )]
    pub replace: Option<bool>,
}

impl Operation for UploadImage {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "images/{storage}/{name}/upload";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}

/// Deletes an image, unless a VM on any node depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveImage {
    /// The name or ID of a node. The default is one on which the storage is active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The image's name.
    pub name: ImageName,
}

impl Operation for RemoveImage {
    type Answer = JsonResponse<ImageTask>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "images/{storage}/{name}";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}

/// Copies an image to a node from another one that has it on the same storage, which is not shared.
/// It also needs `settings.use` on the storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyImage {
    /// The name or ID of the node that gets the copy. The default is one on which the storage is
    /// active, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// The ID of the storage.
    pub storage: StorageId,
    /// The image's name.
    pub name: ImageName,
}

impl Operation for CopyImage {
    type Answer = JsonResponse<ImageTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "images/{storage}/{name}/copy";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }

    fn timeout(&self) -> Duration {
        WRITE_TIMEOUT
    }
}

/// Sends an image to the member that asks, for a copy. Its data messages hold the image's SHA-256 in
/// hex, and then the image. The member acknowledges them as the receiver of an upload does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendImage {
    /// The ID of the storage.
    pub storage: StorageId,
    /// The image's name.
    pub name: ImageName,
}

impl Operation for SendImage {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "images/{storage}/{name}/send";
    const PRIVILEGE: Privilege = Privilege::SettingsImages;

    fn resource(&self) -> Resource<'_> {
        self.storage.resource()
    }
}

/// Lists the cloud images that a node can download by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListCatalog {}

impl Operation for ListCatalog {
    type Answer = Listed<CatalogImage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "image-catalog";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// An image of the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogImage {
    /// Its name, such as `debian-13`.
    pub name: String,
    /// The name of its operating system.
    pub title: String,
    /// The user that cloud-init creates by default.
    pub user: String,
    /// Its address at its vendor.
    pub url: String,
    /// The address of the vendor's checksum file.
    pub checksum_url: String,
    /// Whether it is for containers. Both addresses are then those of the directory with its builds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub container: bool,
}

impl Restricted for CatalogImage {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}
