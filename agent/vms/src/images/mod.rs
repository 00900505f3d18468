//! Adds images to this node's storages, and removes them, as jobs.
//!
//! The agent only carries the data. The helper's worker writes, hashes and inspects it, and
//! discards it unless the agent says that it is complete.

mod archives;
mod checksums;
mod copies;
mod download;
mod source;
mod writer;

use std::sync::Arc;

use peerage_access_proto::Privilege;
use peerage_api::guests::images::{
    FileName, Image, ImageList, ImageLocation, ImageName, ImageRef, ImageTask, StorageId,
    StoredImage, UploadImage,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_egress::Egress;
use peerage_guest::vm::{ImageImport, VmContext, VmOutcome, VmRequest};
use peerage_jobs::{Completion, JobSpec, JobWaiter, Jobs};
use peerage_monitor_proto::tasks::TaskRecord;
use peerage_node::replica::ReplicaHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::checksums::ChecksumSource;
use self::copies::ImageLocks;
pub use self::copies::OutgoingImage;
pub use self::download::catalog_mirror;
pub use self::source::ImageSource;
use self::writer::ImageWriter;
use crate::{Vms, unexpected_outcome};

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
    locks: Arc<ImageLocks>,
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
            locks: Arc::default(),
        }
    }

    /// Lists the images on a storage.
    ///
    /// # Errors
    /// The storage is not active on this node, or the helper refuses.
    pub async fn list(&self, id: &StorageId) -> Result<ImageList, ApiError> {
        let ActiveStorage { location, context } = self.find_storage(id).await?;
        let id = id.as_str().to_owned();
        let outcome = self.vms.query(VmRequest::ListAllImages(id), context).await;
        let VmOutcome::Images(listed) = outcome? else {
            return Err(unexpected_outcome());
        };
        let (container_images, images) =
            listed.into_iter().partition(|image| image.name.is_rootfs());
        Ok(ImageList { location, images, container_images })
    }

    /// Starts the job that stores what `source` yields, on behalf of `user`. `replica` has the
    /// settings of the proxy, for a checksum file.
    ///
    /// # Errors
    /// As for [`list`](Self::list), or the image cannot be added.
    pub async fn start_upload(
        &self,
        request: UploadImage,
        user: &str,
        replica: ReplicaHandle,
        source: impl ImageSource + 'static,
    ) -> Result<JobWaiter<StoredImage>, ApiError> {
        let UploadImage { storage, name, size, sha256, checksum, file_name, replace, .. } = request;
        let file_name = file_name.as_deref().unwrap_or(&name);
        let checksum_source = ChecksumSource::parse(sha256, checksum, file_name)?;
        let permit = self.acquire_permit()?;
        let storage = self.find_storage(&storage).await?;
        let image = storage.image(&FileName::new(&name).likely_name())?;

        let mut order =
            ImageImport { size, replaces: replace == Some(true), ..storage.order(&name) };
        order.checksum = match checksum_source {
            ChecksumSource::Known(checksum) => checksum,
            file => {
                let allows_local = self.check_order(&storage, order.clone()).await?;
                file.resolve(&self.egress.for_cluster(replica), allows_local).await?
            }
        };

        let spec = job_spec("image.upload", &image, user, TRANSFER_CANCELLATION);
        let writer = ImageWriter::open(&self.vms, order, storage.context.clone()).await?;
        Ok(self.jobs.start(spec, |job| async move {
            let _permit = permit;
            let image = writer.store(source, size, &job).await?;
            Ok(storage.into_completion(image))
        }))
    }

    /// Has a worker check an order without any data. Returns whether root allows downloads from
    /// loopback and link-local addresses, which must be known before a server is asked.
    async fn check_order(
        &self,
        storage: &ActiveStorage,
        order: ImageImport,
    ) -> Result<bool, ApiError> {
        let check = ImageWriter::open(&self.vms, order, storage.context.clone()).await?;
        let allows_local = check.allows_local_downloads;
        // This worker got no data, so its result cannot be an image.
        let _ = check.cancel().await;
        Ok(allows_local)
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
        let effect = "the image is kept, unless it is already deleted";
        let spec = job_spec("image.remove", &image, user, effect);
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

    /// Takes one of the node's slots for transfers.
    ///
    /// # Errors
    /// All are taken.
    pub fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.transfers.clone().try_acquire_owned().map_err(|_| {
            let message = format!("the node is already receiving {TRANSFERS_MAX} images");
            ApiError::new(ErrorCode::Busy, message).hint("try again when one of them has ended")
        })
    }
}

impl ActiveStorage {
    fn image(&self, name: &ImageName) -> Result<ImageRef, ApiError> {
        format!("{}/{name}", self.location.storage).parse().map_err(bad_request)
    }

    /// Returns the order for a new image, of which only the name is known.
    fn order(&self, name: &str) -> ImageImport {
        ImageImport {
            storage: self.location.storage.clone(),
            name: name.to_owned(),
            size: None,
            checksum: None,
            replaces: false,
            is_verbatim: false,
        }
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
        if let Some(checksum) = &image.source_checksum {
            lines.push(format!("the file had the expected {}", checksum.algorithm()));
        }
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
