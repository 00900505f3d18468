//! Lists and downloads the files inside the backups on this node's storages.
//!
//! A *reader* is a worker that has opened one backup. It is kept for a while after a query, because
//! it takes long to start. Listings share one reader, and a download has one to itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerage_access_proto::Privilege;
use peerage_api::guests::backups::files::OPEN_TIMEOUT;
use peerage_api::guests::images::UPLOAD_CHUNK_BYTES;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::task::spawn;
use peerage_guest::vm::files::{FileListing, FileQuery, FileReply, GuestPath};
use peerage_guest::vm::{BackupRef, BackupRequest, VmBackup, VmErrorKind, VmEvent, VmRequest};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::{Completion, JobSpec};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::images::ImageSource;
use crate::job::vm_task;
use crate::worker::failed;
use crate::{Vms, unexpected_outcome, vm_error};

/// Maximum number of readers. That of a VM's backup runs a small VM.
const READERS_MAX: usize = 3;

/// How long an unused reader is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// How many chunks a download reads ahead.
const CHUNKS_MAX: usize = 4;

const CANCEL_EFFECT: &str = "the download fails, and the backup stays as it is";

/// The idle reader of a backup, if it has one. A listing holds the lock.
type Slot = Arc<AsyncMutex<Option<Reader>>>;

pub(crate) struct FileReaders {
    slots: Mutex<BTreeMap<String, Slot>>,
    permits: Arc<Semaphore>,
}

impl Default for FileReaders {
    fn default() -> Self {
        Self { slots: Mutex::default(), permits: Arc::new(Semaphore::new(READERS_MAX)) }
    }
}

impl FileReaders {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<String, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, id: &BackupRef) -> Slot {
        let mut slots = self.slots();
        // The timer of an idle reader refers to its slot, so these slots are empty.
        slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        slots.entry(id.to_string()).or_default().clone()
    }

    /// Returns the permit for a new reader, and ends idle readers if that is necessary.
    fn acquire_permit(&self) -> ApiResult<OwnedSemaphorePermit> {
        for slot in self.slots().values() {
            if self.permits.available_permits() == 0
                && let Ok(mut reader) = slot.try_lock()
            {
                *reader = None;
            }
        }
        self.permits.clone().try_acquire_owned().map_err(|_| {
            let message = "this node is reading the files of too many backups: try again later";
            ApiError::new(ErrorCode::Busy, message)
        })
    }
}

/// Dropping it ends the worker.
struct Reader {
    events: VmEvents,
    input: VmInput,
    /// When its last query ended. It is `None` during a query, and so after one that broke off.
    idle_since: Option<Instant>,
    _permit: OwnedSemaphorePermit,
}

impl Reader {
    async fn ask(&mut self, query: &FileQuery) -> ApiResult<FileReply> {
        self.idle_since = None;
        // If the worker has ended, its result says why.
        let _ = self.input.send(&serde_json::to_vec(query).unwrap_or_default()).await;
        let reply = timeout(OPEN_TIMEOUT, self.next_reply()).await;
        reply.map_err(|_| failed("the backup could not be opened in time: check its storage"))?
    }

    async fn next_reply(&mut self) -> ApiResult<FileReply> {
        loop {
            match self.events.next().await {
                VmEvent::File(reply @ FileReply::Begin(_)) => return Ok(reply),
                VmEvent::File(reply) => {
                    self.idle_since = Some(Instant::now());
                    return match reply {
                        FileReply::Failed(error) => Err(vm_error(error)),
                        reply => Ok(reply),
                    };
                }
                VmEvent::Done(result) => {
                    return Err(result.err().map_or_else(unexpected_outcome, vm_error));
                }
                _ => {}
            }
        }
    }

    /// Sends the data that follows [`FileReply::Begin`], and returns its last chunk. That one is
    /// held back, so that a receiver who counts bytes cannot take a failure for the end.
    async fn send_data(
        &mut self,
        chunks: &mpsc::Sender<ApiResult<Option<Bytes>>>,
    ) -> ApiResult<Option<Bytes>> {
        self.events.next().await;
        let socket = self.events.take_socket().ok_or_else(unexpected_outcome)?;
        let socket = std::os::unix::net::UnixStream::from(socket);
        let data = socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket));
        let mut data = data.map_err(|error| failed(error.to_string()))?;

        let mut last = None;
        loop {
            let mut chunk = Vec::with_capacity(UPLOAD_CHUNK_BYTES);
            if data.read_buf(&mut chunk).await.map_err(|error| failed(error.to_string()))? == 0 {
                return self.next_reply().await.map(|_| last);
            }
            if let Some(previous) = last.replace(Bytes::from(chunk)) {
                chunks.send(Ok(Some(previous))).await.map_err(|_| cancelled())?;
            }
        }
    }
}

/// Puts a reader that can take another query into its slot, whose contents are `idle`.
fn keep(slot: &Slot, idle: &mut Option<Reader>, reader: Reader) {
    let Some(since) = reader.idle_since else { return };
    *idle = Some(reader);
    let slot = slot.clone();
    spawn(async move {
        sleep(IDLE_TIMEOUT).await;
        slot.lock().await.take_if(|reader| reader.idle_since == Some(since));
    });
}

/// The data of a file or a folder in a backup. Dropping it cancels the download.
pub struct BackupFileData(mpsc::Receiver<ApiResult<Option<Bytes>>>);

impl ImageSource for BackupFileData {
    async fn next_chunk(&mut self) -> ApiResult<Option<Bytes>> {
        self.0.recv().await.ok_or_else(cancelled)?
    }
}

impl Vms {
    /// Lists a folder in a backup, starting after the name `after`.
    ///
    /// # Errors
    /// The backup cannot be opened, or does not have the path.
    pub async fn list_backup_files(
        &self,
        id: BackupRef,
        path: GuestPath,
        after: Option<String>,
    ) -> ApiResult<FileListing> {
        let slot = self.0.file_readers.slot(&id);
        let mut idle = slot.clone().lock_owned().await;
        let vms = self.clone();
        // This task outlives a client that gives up, so that its next attempt finds the backup open.
        let listing = spawn(async move {
            let mut reader = vms.reuse_or_start_reader(idle.take(), &id).await?;
            let reply = reader.ask(&FileQuery::List(path, after)).await;
            keep(&slot, &mut idle, reader);
            reply
        });
        match listing.await {
            Ok(Ok(FileReply::Listing(listing))) => Ok(listing),
            Ok(Err(error)) => Err(error),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Starts a task of `user` that reads a file, or a folder as a tar archive. Returns the size of
    /// a file, and the data.
    ///
    /// # Errors
    /// As for [`list_backup_files`](Self::list_backup_files).
    pub async fn download_backup_file(
        &self,
        backup: &VmBackup,
        path: GuestPath,
        user: &str,
    ) -> ApiResult<(Option<u64>, BackupFileData)> {
        let slot = self.0.file_readers.slot(&backup.id);
        let idle = slot.lock().await.take();
        let mut reader = self.reuse_or_start_reader(idle, &backup.id).await?;
        let size = match reader.ask(&FileQuery::Read(path.clone())).await {
            Ok(FileReply::Begin(size)) => size,
            reply => {
                keep(&slot, &mut *slot.lock().await, reader);
                return Err(reply.err().unwrap_or_else(unexpected_outcome));
            }
        };

        let label = backup.label();
        let task = vm_task("backup.download", &self.0.node.name(), &backup.id.uuid, &backup.name);
        let spec = JobSpec::cancellable(task.by(user), Privilege::GuestBackup, CANCEL_EFFECT);
        let (chunks, data) = mpsc::channel(CHUNKS_MAX);
        self.0.guests.jobs().start(spec, |job| async move {
            job.print(&format!("reading {path} from the backup {label}"));
            let last = tokio::select! {
                last = reader.send_data(&chunks) => last,
                () = chunks.closed() => Err(cancelled()),
                () = job.cancelled() => Err(cancelled()),
            };
            if let Ok(mut idle) = slot.try_lock() {
                keep(&slot, &mut idle, reader);
            } else {
                drop(reader);
            }
            let outcome = last.clone().map(|_| Completion::ok("the download is complete", ()));
            // The task ends even if its client has stopped reading.
            spawn(async move {
                let has_data = matches!(last, Ok(Some(_)));
                if chunks.send(last).await.is_ok() && has_data {
                    // This fails only if the client has left.
                    let _ = chunks.send(Ok(None)).await;
                }
            });
            outcome
        });
        Ok((size, BackupFileData(data)))
    }

    async fn reuse_or_start_reader(
        &self,
        idle: Option<Reader>,
        id: &BackupRef,
    ) -> ApiResult<Reader> {
        if let Some(reader) = idle {
            return Ok(reader);
        }
        let permit = self.0.file_readers.acquire_permit()?;
        let request = BackupRequest::Browse(id.clone());
        let context = self.backup_context(&request).await?;
        // The worker changes nothing, so it needs no recovery.
        let worker = self.0.guests.helper().start_vm_worker(VmRequest::Backup(request), context);
        let (events, input) = worker.await.map_err(vm_error)?;
        Ok(Reader { events, input, idle_since: None, _permit: permit })
    }
}

fn cancelled() -> ApiError {
    vm_error(VmErrorKind::Cancelled.error("the transfer was cancelled"))
}
