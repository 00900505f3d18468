//! Handlers for the images on storages. Any node passes a request on to one that has the storage.

mod archives;
mod copy;
mod placement;
mod send;
mod upload;

use peerage_api::images::catalog::{self, CATALOG, CONTAINER_CATALOG};
use peerage_api::images::{
    CatalogImage, Checksum, DownloadImage, ImageList, ImageName, ImageTask, ListCatalog,
    ListImages, RemoveImage, StorageId,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Caller;
use peerage_types::features::Feature;

pub(super) use self::copy::{RemoteImage, own_identity};
pub(super) use self::upload::{UploadRequest, UploadSource};
use peerage_api::ApiResult;

use super::failure::require_membership;
use super::{Agent, List, OtherNode, Serve, Target};

impl Serve<ListCatalog> for Agent {
    async fn serve(&self, _: &Caller, _: ListCatalog) -> ApiResult<List<CatalogImage>> {
        let images = CATALOG.iter().chain(CONTAINER_CATALOG).map(|entry| CatalogImage {
            name: entry.name.to_owned(),
            title: entry.title.to_owned(),
            user: entry.user.to_owned(),
            url: entry.url(None),
            checksum_url: entry.checksum_url(None),
            container: entry.is_container(),
        });
        Ok(List::from_vec(images.collect()))
    }
}

impl Serve<ListImages> for Agent {
    async fn serve(&self, caller: &Caller, request: ListImages) -> ApiResult<ImageList> {
        let storage = StorageId::from(request.storage.clone());
        match self.locate_storage(caller, &storage, request.node.as_deref()).await? {
            Target::Here => self.images.list(&storage).await,
            Target::There(other) => {
                let request = ListImages { node: Some(other.id.to_string()), ..request };
                self.ask(caller, other, &request).await
            }
        }
    }
}

impl Serve<DownloadImage> for Agent {
    async fn serve(&self, caller: &Caller, request: DownloadImage) -> ApiResult<ImageTask> {
        match self.locate_storage(caller, &request.storage, request.node.as_deref()).await? {
            Target::Here => {
                let membership = require_membership(&self.node)?;
                self.images.start_download(request, &self.caller_label(caller), &membership).await
            }
            Target::There(other) => {
                let path = request.url.split(['?', '#']).next().unwrap_or_default();
                let file_name = path.rsplit('/').next().unwrap_or_default();
                let name = request.name.as_deref().unwrap_or(file_name);
                let is_new = request.checksum.is_some() || catalog::find(&request.url).is_some();
                if is_new || request.replace || !is_plain_file(name, request.sha256.as_deref()) {
                    self.require_image_import(&other)?;
                }
                if catalog::find(&request.url).is_some_and(|entry| entry.is_container()) {
                    self.check_containers_feature(&other.id)?;
                }
                let request = DownloadImage { node: Some(other.id.to_string()), ..request };
                self.ask(caller, other, &request).await
            }
        }
    }
}

impl Serve<RemoveImage> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveImage) -> ApiResult<ImageTask> {
        match self.locate_storage(caller, &request.storage, request.node.as_deref()).await? {
            Target::Here => {
                let user = self.caller_label(caller);
                self.images.start_removal(&request.storage, request.name, &user).await
            }
            Target::There(other) => {
                let request = RemoveImage { node: Some(other.id.to_string()), ..request };
                self.ask(caller, other, &request).await
            }
        }
    }
}

impl Agent {
    /// Checks that another node can unpack, convert and copy images, and knows the catalog.
    pub(super) fn require_image_import(&self, node: &OtherNode) -> ApiResult<()> {
        if require_membership(&self.node)?.lacks_feature(&node.id, Feature::ImageImport) {
            let name = &node.name;
            let message = format!(
                "{name} runs an older version, which lacks the image catalog, and support for packed \
                 files, other disk formats, SHA-512, checksum files and --replace"
            );
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint(format!("upgrade peerage on {name}")));
        }
        Ok(())
    }
}

/// Returns whether a node without [`Feature::ImageImport`] accepts this name and checksum.
fn is_plain_file(name: &str, sha256: Option<&str>) -> bool {
    let is_sha512 =
        |text: &str| text.parse::<Checksum>().is_ok_and(|checksum| checksum.is_sha512());
    name.parse::<ImageName>().is_ok_and(|name| !name.is_rootfs()) && !sha256.is_some_and(is_sha512)
}
