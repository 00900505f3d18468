//! Feeds an image to the helper's worker, one chunk at a time.

use std::time::Duration;

use peerage_api::guests::images::Image;
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_guest::vm::{ByteSize, ImageImport, VmContext, VmEvent, VmOutcome, VmRequest};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::JobContext;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::into_image;
use super::source::ImageSource;
use crate::worker::failed;
use crate::{Vms, unexpected_outcome};

/// How long a source may send nothing. It is longer than a forwarded upload may take to resume.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a storage may accept nothing. Flushing a large cache to a share takes minutes.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a worker may take to check a request, or to clean up.
const WORKER_TIMEOUT: Duration = Duration::from_secs(20);

/// A transfer of unknown size has no percentage, and reports each multiple of this instead.
const REPORT_BYTES: u64 = 256 << 20;

/// A worker that waits for the data of an image. Dropping it discards the image.
pub(super) struct ImageWriter {
    vms: Vms,
    events: VmEvents,
    input: VmInput,
    pub(super) allows_local_downloads: bool,
}

impl ImageWriter {
    /// Starts a worker, and waits until the request has passed its checks.
    pub(super) async fn open(
        vms: &Vms,
        order: ImageImport,
        context: VmContext,
    ) -> Result<Self, ApiError> {
        let (mut events, input) = vms.start_worker(VmRequest::ImportImage(order), context).await?;
        loop {
            let event = timeout(WORKER_TIMEOUT, events.next()).await.map_err(|_| hung_error())?;
            match event {
                VmEvent::Ready { allows_local_downloads } => {
                    return Ok(Self { vms: vms.clone(), events, input, allows_local_downloads });
                }
                VmEvent::Done(result) => {
                    vms.finish(result)?;
                    return Err(unexpected_outcome());
                }
                _ => {}
            }
        }
    }

    /// Stores all of `source`. A failure is reported once the worker has cleaned up.
    pub(super) async fn store(
        mut self,
        source: impl ImageSource,
        size: Option<u64>,
        job: &JobContext,
    ) -> Result<Image, ApiError> {
        let error = tokio::select! {
            result = wait_for_result(&self.vms, &mut self.events, Some(job)) => return into_image(result?),
            Err(error) = copy(source, &mut self.input, size, WRITE_TIMEOUT, job) => error,
            () = job.cancelled() => cancelled_error(),
        };
        // The worker may have stored the image already. If not, report why it was cancelled.
        self.cancel().await.map_err(|_| error)
    }

    /// Cancels the worker, and returns its result. That is the image if it was already stored.
    pub(super) async fn cancel(self) -> Result<Image, ApiError> {
        let Self { vms, mut events, input, .. } = self;
        drop(input);
        match timeout(WORKER_TIMEOUT, wait_for_result(&vms, &mut events, None)).await {
            Ok(result) => into_image(result?),
            Err(_) => {
                vms.request_recovery();
                Err(hung_error())
            }
        }
    }
}

/// Waits until the worker ends. Its output goes to `job`, if there is one.
pub(super) async fn wait_for_result(
    vms: &Vms,
    events: &mut VmEvents,
    job: Option<&JobContext>,
) -> Result<VmOutcome, ApiError> {
    loop {
        match (events.next().await, job) {
            (VmEvent::Done(result), _) => return vms.finish(result),
            (VmEvent::Output(line), Some(job)) => job.print(&line),
            (VmEvent::Progress(done, total), Some(job)) => job.set_progress(done, total),
            _ => {}
        }
    }
}

/// Sends all of `source` to the worker, and reports the progress.
///
/// A worker that stops reading is no error here, because its result has the cause.
pub(super) async fn copy(
    mut source: impl ImageSource,
    input: &mut VmInput,
    size: Option<u64>,
    write_timeout: Duration,
    job: &JobContext,
) -> Result<(), ApiError> {
    let mut sent_bytes = 0;
    loop {
        let received =
            timeout(STALL_TIMEOUT, source.next_chunk()).await.map_err(|_| stall_error())?;
        let Some(chunk) = received? else { break };
        let sent = timeout(write_timeout, input.send(&chunk)).await.map_err(|_| hung_error())?;
        if sent.is_err() {
            return Ok(());
        }

        let chunk_bytes = chunk.len() as u64;
        sent_bytes += chunk_bytes;
        if let Some(total) = size {
            job.set_progress(sent_bytes, total);
        } else if sent_bytes % REPORT_BYTES < chunk_bytes {
            // This chunk has reached the next multiple of `REPORT_BYTES`.
            let rounded = ByteSize(sent_bytes - sent_bytes % REPORT_BYTES);
            job.print(&format!("{} have arrived so far", rounded));
        }

        // The agent has one thread, on which a fast transfer must not delay the failure detector.
        yield_now().await;
    }
    timeout(write_timeout, input.finish()).await.map(drop).map_err(|_| hung_error())
}

/// Returns the output of `work`, or an error as soon as the job is cancelled.
pub(super) async fn unless_cancelled<T>(
    job: &JobContext,
    work: impl Future<Output = T>,
) -> Result<T, ApiError> {
    tokio::select! {
        output = work => Ok(output),
        () = job.cancelled() => Err(cancelled_error()),
    }
}

pub(super) fn cancelled_error() -> ApiError {
    ApiError::new(ErrorCode::Refused, "the transfer was cancelled")
}

pub(super) fn stall_error() -> ApiError {
    let limit = HumanDuration(STALL_TIMEOUT);
    failed(format!("the transfer was stopped, because no data arrived for {limit}"))
        .hint("check the connection, and add the image again")
}

fn hung_error() -> ApiError {
    failed("the storage has stopped responding")
        .hint("`peerage storage list` shows the state of each storage")
}
