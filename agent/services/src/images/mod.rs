//! Adds images to this node's storages, and removes them, as jobs.
//!
//! The agent only carries the data. The helper's worker writes, hashes and inspects it, and
//! discards it unless the agent says that it is complete.

mod source;
mod writer;

use std::sync::Arc;

use peerage_api::RequestError;
use peerage_api::images::{
    DownloadImage, Image, ImageList, ImageLocation, ImageName, ImageRef, ImageTask, StorageId,
    StoredImage, UploadImage,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{VmContext, VmOutcome, VmRequest};
use peerage_jobs::{Completion, JobSpec, JobWaiter, Jobs};
use peerage_model::access::Privilege;
use peerage_model::tasks::TaskRecord;
use peerage_node::replica::ReplicaHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub use self::source::ImageSource;
use self::source::download_error;
use self::writer::{ImageWriter, cancelled_error};
use crate::egress::{DownloadRules, DownloadUrl, Egress};
use crate::vms::{Vms, unexpected_outcome};

/// Maximum number of concurrent transfers to a node. It leaves workers for operations on VMs.
const TRANSFERS_MAX: usize = 8;

const TRANSFER_CANCELLATION: &str =
    "the transfer stops, and its data is deleted unless the image is already stored";

/// The image service of a node. Cheap to clone.
#[derive(Clone)]
pub struct Images {
    vms: Vms,
    jobs: Jobs,
    egress: Egress,
    transfers: Arc<Semaphore>,
}

/// A storage that is active on this node.
#[derive(Clone)]
struct ActiveStorage {
    location: ImageLocation,
    context: VmContext,
}

impl Images {
    /// Creates the service. It does nothing until it is called.
    pub fn new(vms: Vms, jobs: Jobs) -> Self {
        Self {
            vms,
            jobs,
            egress: Egress::default(),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
        }
    }

    /// Lists the images on a storage.
    ///
    /// # Errors
    /// The storage is not active on this node, or the helper refuses.
    pub async fn list(&self, id: &StorageId) -> Result<ImageList, ApiError> {
        let ActiveStorage { location, context } = self.find_storage(id).await?;
        match self
            .vms
            .query(VmRequest::ListImages(id.as_str().to_owned()), context)
            .await
            .map_err(RequestError::into_plain)?
        {
            VmOutcome::Images(images) => Ok(ImageList { location, images }),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Starts the job that stores what `source` yields, on behalf of `user`.
    ///
    /// # Errors
    /// As for [`list`](Self::list), or the image cannot be added.
    pub async fn start_upload(
        &self,
        request: UploadImage,
        user: &str,
        source: impl ImageSource + 'static,
    ) -> Result<JobWaiter<StoredImage>, ApiError> {
        let UploadImage { storage, name, size, sha256, .. } = request;
        let permit = self.acquire_permit()?;
        let storage = self.find_storage(&storage).await?;
        let image = storage.image(&name)?;

        let spec = job_spec("image.upload", &image, user, TRANSFER_CANCELLATION);
        let request = VmRequest::AddImage { image, size, sha256 };
        let writer = ImageWriter::open(&self.vms, request, storage.context.clone()).await?;
        Ok(self.jobs.start(spec, |job| async move {
            let _permit = permit;
            let image = writer.store(source, size, &job).await?;
            Ok(storage.into_completion(image))
        }))
    }

    /// Starts a download on behalf of `user`. `replica` has the settings of the proxy.
    ///
    /// # Errors
    /// As for [`start_upload`](Self::start_upload), or the address is invalid.
    pub async fn start_download(
        &self,
        request: DownloadImage,
        user: &str,
        replica: ReplicaHandle,
    ) -> Result<ImageTask, ApiError> {
        let DownloadImage { storage, url, name, sha256, .. } = request;
        let url = DownloadUrl::parse(&url).map_err(bad_request)?;
        let name = match name {
            Some(name) => name,
            None => url
                .file_name()
                .parse::<ImageName>()
                .map_err(|error| bad_request(error).hint("choose a name for the image"))?,
        };

        let permit = self.acquire_permit()?;
        let storage = self.find_storage(&storage).await?;
        let image = storage.image(&name)?;
        let location = storage.location.clone();
        let has_checksum = sha256.is_some();
        let spec = job_spec("image.download", &image, user, TRANSFER_CANCELLATION);
        let request_with_size =
            move |size| VmRequest::AddImage { image: image.clone(), size, sha256: sha256.clone() };

        // Root's rules must be known before the server is asked, but only the server knows the size
        // that must fit. A first worker therefore just checks the request.
        let check =
            ImageWriter::open(&self.vms, request_with_size(None), storage.context.clone()).await?;
        let rules = DownloadRules { allows_local: check.allows_local_downloads, has_checksum };
        // This worker got no data, so its result cannot be an image.
        let _ = check.cancel().await;

        let vms = self.vms.clone();
        let egress = self.egress.for_cluster(replica);
        let waiter = self.jobs.start(spec, |job| async move {
            let _permit = permit;
            job.report(&format!("the node is downloading {url}"));
            let on_redirect =
                |origin: &str| job.report(&format!("the server redirects to {origin}"));
            let download = tokio::select! {
                download = egress.download(url, rules, on_redirect) => {
                    download.map_err(download_error)?
                }
                () = job.cancelled() => return Err(cancelled_error()),
            };

            let size = download.size();
            let writer =
                ImageWriter::open(&vms, request_with_size(size), storage.context.clone()).await?;
            let image = writer.store(download, size, &job).await?;
            Ok(storage.into_completion(image))
        });
        Ok(ImageTask { location, name, task: waiter.saved_id().await })
    }

    /// Starts the job that deletes an image, on behalf of `user`.
    ///
    /// # Errors
    /// The storage is not active on this node.
    pub async fn start_removal(
        &self,
        id: &StorageId,
        name: ImageName,
        user: &str,
    ) -> Result<ImageTask, ApiError> {
        let storage = self.find_storage(id).await?;
        let image = storage.image(&name)?;
        let location = storage.location.clone();

        let vms = self.vms.clone();
        let spec = job_spec(
            "image.remove",
            &image,
            user,
            "the image is kept, unless it is already deleted",
        );
        let waiter = self.jobs.start(spec, |job| async move {
            let ActiveStorage { location, context } = storage;
            let summary = if location.shared {
                format!("removed the image {image}")
            } else {
                format!("removed the image {image} from the node {}", location.node)
            };
            job.set_progress(0, 1);
            let outcome = vms.run(VmRequest::RemoveImage(image), context, &job).await?;
            let image = into_image(outcome)?;
            Ok(Completion::ok(summary, StoredImage { location, image }).stored())
        });
        Ok(ImageTask { location, name, task: waiter.saved_id().await })
    }

    async fn find_storage(&self, id: &StorageId) -> Result<ActiveStorage, ApiError> {
        let settings = self.vms.settled(&[id.path().to_owned()]).await?;
        let shared = settings.storage(id.as_str())?.is_shared;
        let context = settings.context();
        let location =
            ImageLocation { storage: id.as_str().to_owned(), node: context.node.clone(), shared };
        Ok(ActiveStorage { location, context })
    }

    fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.transfers.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(
                ErrorCode::Busy,
                format!("the node is already receiving {TRANSFERS_MAX} images"),
            )
            .hint("try again when one of them has ended")
        })
    }
}

impl ActiveStorage {
    fn image(&self, name: &ImageName) -> Result<ImageRef, ApiError> {
        format!("{}/{name}", self.location.storage).parse().map_err(bad_request)
    }

    /// Returns the result of the job that has added `image` to this storage.
    fn into_completion(self, image: Image) -> Completion<StoredImage> {
        let ImageLocation { storage, node, shared } = &self.location;
        let Image { name, size, .. } = &image;
        let summary = if *shared {
            format!("added the image {storage}/{name} ({size})")
        } else {
            format!(
                "added the image {storage}/{name} ({size}) on {node} only, because the storage is \
                 not shared"
            )
        };

        let mut lines = vec![summary];
        if let Some(checksum) = &image.sha256 {
            lines.push(format!("its SHA-256 is {checksum}"));
        }
        Completion::ok(lines.join("\n"), StoredImage { location: self.location, image }).stored()
    }
}

fn job_spec(action: &str, image: &ImageRef, user: &str, effect: &'static str) -> JobSpec {
    let record =
        TaskRecord::new(action, image.as_str(), format!("settings/storage/{}", image.storage()));
    JobSpec::cancellable(record.by(user), Privilege::SettingsImages, effect)
}

fn into_image(outcome: VmOutcome) -> Result<Image, ApiError> {
    match outcome {
        VmOutcome::Image(image) => Ok(image),
        _ => Err(unexpected_outcome()),
    }
}

fn bad_request(error: impl std::error::Error) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, error.to_string())
}
