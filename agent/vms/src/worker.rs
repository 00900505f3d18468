//! Runs workers. A request that changes nothing is a *query*, and has a timeout. Any other request
//! runs as part of a job, which the user can follow and cancel.
//!
//! A *worker* is a process of this host's privileged helper that carries out one request. If it
//! dies halfway, a *recovery* finishes or undoes its work.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_api::guests::recovery::LEASE_BREAK_TIMEOUT;
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode, HumanDuration};
use peerage_base::task::spawn;
use peerage_guest::GuestError;
use peerage_guest::vm::failover::FailoverRequest;
use peerage_guest::vm::import::ImportRequest;
use peerage_guest::vm::{
    OwnershipRequest, VmContext, VmDetails, VmError, VmErrorKind, VmEvent, VmHost, VmOutcome,
    VmRequest,
};
use peerage_helper::{VmEvents, VmInput};
use peerage_inventory::Kind;
use peerage_jobs::JobContext;
use peerage_node::replica::WriteFailure;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Vms;

/// Timeouts for a read and for a dry run. They are shorter than those of the API's clients.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of workers that query one storage or VM, including those that have timed out.
const QUERIES_MAX: usize = 4;

/// Keeps the queries of a hung storage from using up the helper's workers.
#[derive(Default)]
pub(super) struct QueryLimits(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl QueryLimits {
    /// Returns the semaphore of the storages or the VM that a request is about.
    fn semaphore_for(&self, request: &VmRequest) -> Arc<Semaphore> {
        let key = match request {
            VmRequest::ListAllImages(storage) => storage.clone(),
            VmRequest::ListDevices => "devices:".to_owned(),
            VmRequest::CheckDisks(location) => format!("disks:{location}"),
            VmRequest::RemoveImage(image) => image.storage().to_owned(),
            VmRequest::ImportImage(order) => order.storage.clone(),
            VmRequest::Create(_, options) => {
                let disks = options.disks.iter().filter_map(|disk| disk.storage.as_deref());
                let images =
                    options.image.iter().chain(options.drive_images()).map(|image| image.storage());
                let storages: Vec<_> = disks.chain(images).collect();
                storages.join(",")
            }
            VmRequest::Ownership(OwnershipRequest::List(storage)) => storage.clone(),
            VmRequest::Ownership(OwnershipRequest::TakeOver(order)) => order.vm.storage.clone(),
            VmRequest::Failover(FailoverRequest::CheckTakeovers(storage)) => {
                format!("failover:{storage}")
            }
            VmRequest::Failover(FailoverRequest::TakeOver(order)) => order.storage.clone(),
            VmRequest::Import(request) => request.storage().unwrap_or("import:").to_owned(),
            VmRequest::Backup(request) => request.storage().to_owned(),
            // These touch no disk, and share one semaphore with the requests that name no guest.
            VmRequest::Show(_) | VmRequest::Send(_) => String::new(),
            _ => request.guest().map(ToString::to_string).unwrap_or_default(),
        };

        let mut semaphores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the semaphores that no query holds or waits for.
        semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        semaphores.entry(key).or_insert_with(|| Arc::new(Semaphore::new(QUERIES_MAX))).clone()
    }
}

impl Vms {
    /// Carries out a request that only reads, or the dry run of any other.
    ///
    /// # Errors
    /// The worker's error, or a timeout.
    pub async fn query(&self, request: VmRequest, context: VmContext) -> ApiResult<VmOutcome> {
        let limit = match &request {
            VmRequest::Ownership(OwnershipRequest::TakeOver(_)) => LEASE_BREAK_TIMEOUT,
            // restic needs seconds to open a repository.
            VmRequest::Backup(backup) if context.repositories.contains_key(backup.storage()) => {
                DRY_RUN_TIMEOUT
            }
            _ if request.is_read_only() => READ_TIMEOUT,
            _ => DRY_RUN_TIMEOUT,
        };
        self.query_within(request, context, limit).await
    }

    /// Like [`query`](Self::query), with the caller's timeout.
    pub async fn query_within(
        &self,
        request: VmRequest,
        context: VmContext,
        limit: Duration,
    ) -> ApiResult<VmOutcome> {
        self.query_and_send(request, context, limit, None).await
    }

    /// Like [`query`](Self::query), for a request that may read the start of an upload.
    pub async fn query_import(
        &self,
        request: ImportRequest,
        context: VmContext,
        head: Option<&[u8]>,
    ) -> ApiResult<VmOutcome> {
        self.query_and_send(VmRequest::Import(request), context, DRY_RUN_TIMEOUT, head).await
    }

    async fn query_and_send(
        &self,
        request: VmRequest,
        mut context: VmContext,
        limit: Duration,
        upload_head: Option<&[u8]>,
    ) -> ApiResult<VmOutcome> {
        context.is_dry_run = !request.is_read_only();
        let query = self.run_query_worker(request, context, upload_head);
        timeout(limit, query).await.map_err(|_| self.query_timeout_error(limit))?
    }

    async fn run_query_worker(
        &self,
        request: VmRequest,
        context: VmContext,
        upload_head: Option<&[u8]>,
    ) -> ApiResult<VmOutcome> {
        let permit = self.0.query_limits.semaphore_for(&request).acquire_owned().await;
        if request.transfers_backup() {
            let result = Box::pin(self.relay_backup(request, context, None)).await?;
            return result.map_err(request_error);
        }
        // Dropping the worker's input would cancel the worker, so it stays open.
        let (events, mut input) = self.start_worker(request, context).await?;
        // This task outlives a timeout, so that a hung worker keeps its permit.
        let task = spawn(async move {
            let _permit = permit;
            wait_for_result(events).await
        });
        if let Some(data) = upload_head
            && input.send(data).await.is_ok()
        {
            // If the worker has ended, its result says why.
            let _ = input.finish().await;
        }
        let result = task.await.map_err(|_| unexpected_outcome())?;
        self.recover_if_interrupted(&result);
        result.map_err(request_error)
    }

    fn query_timeout_error(&self, limit: Duration) -> ApiError {
        let node = self.0.node.name();
        let limit = HumanDuration(limit);
        let message = format!(
            "libvirt or a storage on {node} has not answered within {limit}, and nothing was \
             changed"
        );
        failed(message)
            .hint("`peerage storage list` shows the state of each storage")
            .caused_by(ErrorCause::UnavailableOnNode)
    }

    /// Like [`query`](Self::query), for a request that returns a VM.
    pub async fn query_vm(&self, request: VmRequest, context: VmContext) -> ApiResult<VmDetails> {
        into_vm(self.query(request, context).await?)
    }

    /// Returns what root allows this kind of guest on this host.
    pub async fn describe_host(&self, kind: Kind, context: VmContext) -> ApiResult<VmHost> {
        match self.query(VmRequest::describe_host(kind), context).await? {
            VmOutcome::Host(host) => Ok(host),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Carries out a request for a job. After a cancellation, it waits until the work is undone.
    pub async fn run(
        &self,
        request: VmRequest,
        context: VmContext,
        job: &JobContext,
    ) -> Result<VmOutcome, ApiError> {
        let context = context.in_task(job.id());
        if request.transfers_backup() {
            let result = Box::pin(self.relay_backup(request, context, Some(job))).await?;
            return self.finish(result);
        }
        let (mut events, input) = self.start_worker(request, context).await?;
        let mut input = Some(input);
        loop {
            tokio::select! {
                // Dropping the input cancels the worker.
                () = job.cancelled(), if input.is_some() => input = None,
                event = events.next() => match event {
                    VmEvent::Output(line) => job.print(&line),
                    VmEvent::Progress(done, total) => job.set_progress(done, total),
                    VmEvent::Done(result) => return self.finish(result),
                    _ => {}
                },
            }
        }
    }

    /// Starts a worker, whose result the caller passes to [`finish`](Self::finish). If the worker
    /// changes the host, this also arranges that its work is recovered after a crash.
    ///
    /// # Errors
    /// The helper refuses.
    pub async fn start_worker(
        &self,
        request: VmRequest,
        context: VmContext,
    ) -> Result<(VmEvents, VmInput), ApiError> {
        let changes_host = !request.is_read_only() && !context.is_dry_run;
        if changes_host && request.may_connect_guest() {
            Box::pin(self.update_firewall_for(request.guest())).await?;
        }
        let started = self.0.guests.helper().start_vm_worker(request, context).await;
        match &started {
            Ok(_) if changes_host => self.enable_recovery_at_start().await,
            // The helper may have died after it started the worker.
            Err(error) if changes_host && error.kind == VmErrorKind::Failed => {
                self.request_recovery()
            }
            _ => {}
        }
        started.map_err(request_error)
    }

    /// Runs a worker that nobody can cancel, and requests a recovery if it needs one.
    pub(super) async fn run_without_job(
        &self,
        request: VmRequest,
        context: VmContext,
    ) -> ApiResult<VmOutcome> {
        // Dropping the worker's input would cancel it.
        let (events, _input) = self.start_worker(request, context).await?;
        self.finish(wait_for_result(events).await)
    }

    /// Runs a worker for a background task that retries by itself. It arranges no recovery.
    pub(super) async fn run_unattended(
        &self,
        request: VmRequest,
        context: VmContext,
    ) -> Result<VmOutcome, VmError> {
        let (events, _input) = self.0.guests.helper().start_vm_worker(request, context).await?;
        wait_for_result(events).await
    }

    /// Converts the result of a worker, and requests a recovery if it needs one.
    pub fn finish(&self, result: Result<VmOutcome, VmError>) -> Result<VmOutcome, ApiError> {
        self.recover_if_interrupted(&result);
        result.map_err(vm_error)
    }

    fn recover_if_interrupted(&self, result: &Result<VmOutcome, VmError>) {
        if result.as_ref().is_err_and(|error| error.kind == VmErrorKind::Interrupted) {
            self.request_recovery();
        }
    }
}

async fn wait_for_result(mut events: VmEvents) -> Result<VmOutcome, VmError> {
    loop {
        if let VmEvent::Done(result) = events.next().await {
            return result;
        }
    }
}

pub(super) fn into_vm(outcome: VmOutcome) -> Result<VmDetails, ApiError> {
    match outcome {
        VmOutcome::Vm(vm) => Ok(*vm),
        _ => Err(unexpected_outcome()),
    }
}

/// Converts the error of a worker.
pub fn vm_error(VmError { kind, message, .. }: VmError) -> ApiError {
    let code = match kind {
        VmErrorKind::Invalid => ErrorCode::BadRequest,
        VmErrorKind::NotFound => ErrorCode::NotFound,
        VmErrorKind::NotAllowed
        | VmErrorKind::Unmanaged
        | VmErrorKind::Exists
        | VmErrorKind::Refused => ErrorCode::Refused,
        VmErrorKind::NeedsForce => ErrorCode::NeedsForce,
        VmErrorKind::Busy => ErrorCode::Busy,
        VmErrorKind::Cancelled | VmErrorKind::Interrupted | VmErrorKind::Failed => {
            ErrorCode::Failed
        }
    };
    ApiError::new(code, message)
}

/// Converts the error of a worker, and keeps its field and its cause.
fn request_error(error: VmError) -> ApiError {
    if error.kind == VmErrorKind::Unmanaged {
        return vm_error(error).caused_by(ErrorCause::UnmanagedVm);
    }
    match error.field.clone() {
        Some(field) => vm_error(error).at(field),
        None if error.kind == VmErrorKind::NotAllowed => {
            vm_error(error).caused_by(ErrorCause::NotAllowedOnHost)
        }
        None => vm_error(error),
    }
}

/// Returns the error for an outcome that belongs to another kind of request.
pub fn unexpected_outcome() -> ApiError {
    failed(GuestError::UnexpectedResponse.to_string())
}

pub(crate) fn failed(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Failed, message)
}

/// Converts the failure of a read from the replica.
pub(crate) fn read_error(error: WriteFailure) -> ApiError {
    ApiError::new(ErrorCode::Busy, error.to_string())
}
