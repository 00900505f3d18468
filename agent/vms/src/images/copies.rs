//! This node's side of the copy of an image between two nodes, and the fetching of an image that a
//! VM's job needs. The API server carries the data between the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use peerage_api::guests::images::{
    Checksum, Image, ImageName, ImageRef, ImageTask, StorageId, UPLOAD_CHUNK_BYTES,
};
use peerage_api::{ApiError, ApiResult};
use peerage_guest::vm::{ImageImport, VmEvent, VmRequest};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::JobContext;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::sync::{Mutex as AsyncMutex, OwnedSemaphorePermit};

use super::source::ImageSource;
use super::writer::{ImageWriter, unless_cancelled};
use super::{Images, TRANSFER_CANCELLATION, job_spec};
use crate::worker::failed;
use crate::{Vms, unexpected_outcome};

/// A lock for each image that is being fetched, so that several new VMs share one transfer.
#[derive(Default)]
pub(super) struct ImageLocks(Mutex<BTreeMap<ImageRef, Arc<AsyncMutex<()>>>>);

impl ImageLocks {
    fn lock_for(&self, image: &ImageRef) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the locks that no job holds or waits for.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(image.clone()).or_default().clone()
    }
}

/// An image that a worker reads: its SHA-256 in hex, and then its data. Dropping it ends the worker.
pub struct OutgoingImage {
    vms: Vms,
    events: VmEvents,
    /// The socket with the data, until that has ended.
    data: Option<UnixStream>,
    _input: VmInput,
    _permit: OwnedSemaphorePermit,
}

impl ImageSource for OutgoingImage {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, ApiError> {
        if let Some(data) = &mut self.data {
            let mut chunk = vec![0; UPLOAD_CHUNK_BYTES];
            if let Ok(length @ 1..) = data.read(&mut chunk).await {
                return Ok(Some(Bytes::from(chunk).slice(..length)));
            }
        }
        // The worker's result says whether the data was complete.
        self.data = None;
        loop {
            if let VmEvent::Done(result) = self.events.next().await {
                return self.vms.finish(result).map(|_| None);
            }
        }
    }
}

impl Images {
    /// Starts to read an image for another node.
    ///
    /// # Errors
    /// As for [`list`](Self::list), or the image does not exist.
    pub async fn open(&self, id: &StorageId, name: &ImageName) -> Result<OutgoingImage, ApiError> {
        let permit = self.acquire_permit()?;
        let storage = self.find_storage(id).await?;
        let request = VmRequest::SendImage(storage.image(name)?);
        let (mut events, input) = self.vms.start_worker(request, storage.context).await?;
        let socket = loop {
            match events.next().await {
                VmEvent::Stream(_) => break events.take_socket().ok_or_else(unexpected_outcome)?,
                VmEvent::Done(result) => {
                    self.vms.finish(result)?;
                    return Err(unexpected_outcome());
                }
                _ => {}
            }
        };

        let socket = std::os::unix::net::UnixStream::from(socket);
        let data = socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket));
        let data = data.map_err(|error| failed(error.to_string()))?;
        let vms = self.vms.clone();
        Ok(OutgoingImage { vms, events, data: Some(data), _input: input, _permit: permit })
    }

    /// Stores another node's image of `size` bytes as `image`, as a step of `job`.
    ///
    /// # Errors
    /// The transfer has failed, or the data has another checksum.
    pub async fn receive_copy(
        &self,
        image: &ImageRef,
        size: u64,
        checksum: Checksum,
        source: impl ImageSource,
        job: &JobContext,
    ) -> Result<Image, ApiError> {
        let _permit = self.acquire_permit()?;
        let storage = self.find_storage(&storage_of(image)).await?;
        let order = ImageImport {
            size: Some(size),
            checksum: Some(checksum),
            is_verbatim: true,
            ..storage.order(image.name().as_str())
        };
        let writer = ImageWriter::open(&self.vms, order, storage.context).await?;
        writer.store(source, Some(size), job).await
    }

    /// Starts a job of `user` in which `copy` stores `image`.
    ///
    /// # Errors
    /// The storage is not active on this node.
    pub async fn start_copy<F: Future<Output = Result<Image, ApiError>> + Send + 'static>(
        &self,
        image: &ImageRef,
        user: &str,
        copy: impl FnOnce(JobContext) -> F,
    ) -> Result<ImageTask, ApiError> {
        let storage = self.find_storage(&storage_of(image)).await?;
        let location = storage.location.clone();
        let spec = job_spec("image.copy", image, user, TRANSFER_CANCELLATION);
        let waiter = self.jobs.start(spec, |job| {
            let copy = copy(job);
            async move { Ok(storage.into_completion(copy.await?)) }
        });
        Ok(ImageTask { location, name: image.name(), task: waiter.saved_id().await })
    }

    /// Runs `fetch` as a step of `job`, unless another job has provided `image` by its turn.
    ///
    /// # Errors
    /// The error of `fetch`, or the job was cancelled.
    pub async fn provide(
        &self,
        image: &ImageRef,
        job: &JobContext,
        fetch: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let lock = self.locks.lock_for(image);
        if lock.try_lock().is_err() {
            job.report(&format!("waiting for another task, which is fetching {image}"));
        }
        let _guard = unless_cancelled(job, lock.lock()).await?;
        if self.find(image).await?.is_some() {
            return Ok(());
        }

        let Err(error) = fetch.await else { return Ok(()) };
        // A user, or another node of a shared storage, may have added the image meanwhile.
        let has_arrived = !job.is_cancelled() && matches!(self.find(image).await, Ok(Some(_)));
        if has_arrived { Ok(()) } else { Err(error) }
    }

    /// Checks in a dry run that this node can store an image of `size` bytes.
    ///
    /// # Errors
    /// The image would not fit, or the helper refuses.
    pub async fn check_room(&self, image: &ImageRef, size: u64) -> ApiResult<()> {
        let storage = self.find_storage(&storage_of(image)).await?;
        let order = ImageImport { size: Some(size), ..storage.order(image.name().as_str()) };
        match self.vms.query(VmRequest::ImportImage(order), storage.context).await {
            // Another job has added the image since the caller looked for it.
            Err(_) if matches!(self.find(image).await, Ok(Some(_))) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns an image, if this node has it.
    ///
    /// # Errors
    /// As for [`list`](Self::list).
    pub async fn find(&self, image: &ImageRef) -> Result<Option<Image>, ApiError> {
        let list = self.list(&storage_of(image)).await?;
        Ok(list.all().find(|listed| listed.name == image.name()).cloned())
    }
}

fn storage_of(image: &ImageRef) -> StorageId {
    image.storage().to_owned().into()
}
