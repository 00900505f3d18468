//! The [`Serve`] trait, which is implemented once per operation, and the types of its replies.

use std::fs::File;
use std::future::Future;
use std::num::NonZeroU32;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::monitor::events::StreamEntry;
use peerage_api::{
    ApiResult, JsonResponse, Large, Listed, Operation, Part, Raw, Restricted, Shape, Streamed,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{Lazy, List};

/// A handler for the operation `O`.
///
/// The caller has already been authorized. The future may be dropped at any await point if the
/// caller disconnects, so work that must complete has to be spawned as a task.
pub trait Serve<O: Operation>
where
    O::Answer: ReplyShape,
{
    /// Runs the operation.
    ///
    /// # Errors
    /// A user-facing error if the operation fails.
    fn serve(
        &self,
        caller: &Caller,
        operation: O,
    ) -> impl Future<Output = ApiResult<Reply<O>>> + Send;
}

/// The type that the handler of an operation returns.
pub type Reply<O> = <<O as Operation>::Answer as ReplyShape>::Reply;

/// Maps a kind of response (single value, list, stream or file) to the type that a handler returns
/// for it.
pub trait ReplyShape: Shape {
    /// The response, which may be built lazily.
    type Reply: Send;
}

impl<T: Part> ReplyShape for JsonResponse<T> {
    type Reply = T;
}

impl<T: Part> ReplyShape for Large<T> {
    type Reply = Lazy<T>;
}

impl<T: Restricted> ReplyShape for Listed<T> {
    type Reply = List<T>;
}

impl<T: Restricted> ReplyShape for Streamed<T> {
    type Reply = ItemStream<T>;
}

impl ReplyShape for Raw {
    type Reply = FileDownload;
}

/// A file download.
#[derive(Debug)]
pub struct FileDownload {
    /// The suggested file name.
    pub name: String,
    /// The open file, positioned at its start.
    pub file: File,
    /// The size, in bytes.
    pub bytes: u64,
    /// Concurrency permit, held until the file has been read.
    pub turn: OwnedSemaphorePermit,
}

/// A streamed response.
pub struct ItemStream<T> {
    /// The stream's items with their cursors, in order. The agent never waits for a reader: items
    /// that a slow reader misses are reported as a gap.
    pub steps: mpsc::Receiver<StreamStep<Lazy<T>>>,
    /// When the stream ends.
    pub end: StreamLimits,
}

/// The duration and item limits that the client requested for a stream. The stream can also end
/// earlier for other reasons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamLimits {
    /// End after this duration.
    pub after: Option<Duration>,
    /// End after this many items that are visible to the reader.
    pub items: Option<NonZeroU32>,
}

/// One step of a stream: a cursor and an optional item. A reader can pass the cursor back to resume
/// after it.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamStep<T> {
    /// The cursor.
    pub id: String,
    /// The payload, or `None` if the step only advances the cursor.
    pub entry: Option<StreamEntry<T>>,
}
