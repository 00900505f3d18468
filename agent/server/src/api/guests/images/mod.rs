//! Handlers for the images on storages. Any node passes a request on to one that has the storage.

mod archives;
mod copy;
mod placement;
pub(super) mod send;
mod stream;
mod upload;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::images::catalog::{CATALOG, CONTAINER_CATALOG};
use peerage_api::guests::images::{
    CatalogImage, DownloadImage, ImageList, ImageTask, ListCatalog, ListImages, RemoveImage,
    StorageId,
};

pub(super) use self::copy::{RemoteImage, node_as_caller};
pub(super) use self::upload::{UploadRequest, UploadSource};
use crate::api::failure::require_membership;
use crate::api::{Agent, List, Serve, Target};

impl Serve<ListCatalog> for Agent {
    async fn serve(&self, _: &Caller, _: ListCatalog) -> ApiResult<List<CatalogImage>> {
        let images = CATALOG.iter().chain(CONTAINER_CATALOG).map(|entry| CatalogImage {
            name: entry.name.to_owned(),
            title: entry.title.to_owned(),
            user: entry.user.to_owned(),
            url: entry.url(None),
            checksum_url: entry.checksum_url(None),
            container: entry.is_rootfs(),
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
