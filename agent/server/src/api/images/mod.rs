//! Handlers for the images on storages. Any node passes a request on to one that has the storage.

mod placement;
mod upload;

use peerage_api::images::{
    DownloadImage, ImageList, ImageTask, ListImages, RemoveImage, StorageId,
};
use peerage_model::access::Caller;

use super::failure::require_membership;
use super::{Agent, ApiResult, Serve, Target};

impl Serve<ListImages> for Agent {
    async fn serve(&self, caller: &Caller, request: ListImages) -> ApiResult<ImageList> {
        let storage = StorageId::from(request.storage.clone());
        match self.locate_storage(caller, &storage, request.node.as_deref()).await? {
            Target::Here => self.images.list(&storage).await,
            Target::There(other) => {
                let request = ListImages { node: Some(other.id.to_string()), ..request };
                self.ask_upgraded(caller, other, &request).await
            }
        }
    }
}

impl Serve<DownloadImage> for Agent {
    async fn serve(&self, caller: &Caller, request: DownloadImage) -> ApiResult<ImageTask> {
        match self.locate_storage(caller, &request.storage, request.node.as_deref()).await? {
            Target::Here => {
                let replica = require_membership(&self.node)?.replica.clone();
                self.images.start_download(request, &self.caller_label(caller), replica).await
            }
            Target::There(other) => {
                let request = DownloadImage { node: Some(other.id.to_string()), ..request };
                self.ask_upgraded(caller, other, &request).await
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
                self.ask_upgraded(caller, other, &request).await
            }
        }
    }
}
