//! Lists, stores and removes the archives of VMs, and passes an uploaded one to its import.

use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::ApiError;
use peerage_api::guests::archives::{Archive, ArchiveList, ArchiveName, UploadArchive};
use peerage_api::guests::images::StorageId;
use peerage_guest::vm::import::{ArchiveScope, ImportRequest};
use peerage_guest::vm::{VmContext, VmOutcome, VmRequest, VmResult};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_monitor_proto::tasks::TaskRecord;

use super::writer::{WRITE_TIMEOUT, cancelled_error, copy, wait_for_result};
use super::{ImageLocation, ImageSource, Images};
use crate::job::CANCEL_EFFECT;
use crate::{ImportJob, Vms, unexpected_outcome};

/// How long an import may accept no data. It first zeroes its volumes on thick LVM.
const IMPORT_WRITE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

impl Images {
    /// Lists the archives on a storage, even if that is full or read-only.
    ///
    /// # Errors
    /// The storage is not on this node, or the helper refuses.
    pub async fn list_archives(&self, scope: ArchiveScope) -> Result<ArchiveList, ApiError> {
        let (location, context) = self.find_archive_storage(&scope.storage).await?;
        let outcome = self.vms.query(VmRequest::Import(ImportRequest::List(scope)), context).await;
        match outcome? {
            VmOutcome::Archives(archives) => Ok(ArchiveList { location, archives }),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Returns a storage's location, and a context that has it even if it is full or read-only.
    ///
    /// # Errors
    /// The storage does not exist.
    pub async fn find_archive_storage(
        &self,
        id: &str,
    ) -> Result<(ImageLocation, VmContext), ApiError> {
        let settings = self.vms.settled(&[format!("storage/{id}")]).await?;
        let shared = settings.defined_storage(id)?.is_shared;
        let context = settings.context_with(|other| other == id);
        Ok((ImageLocation { storage: id.to_owned(), node: context.node.clone(), shared }, context))
    }

    /// Starts the job that stores what `source` yields, on behalf of `user`.
    ///
    /// # Errors
    /// The storage is not active on this node, or the node has too many transfers.
    pub async fn start_archive_upload(
        &self,
        request: UploadArchive,
        user: &str,
        source: impl ImageSource + 'static,
    ) -> Result<JobWaiter<Archive>, ApiError> {
        let UploadArchive { storage, name, size, .. } = request;
        let permit = self.acquire_permit()?;
        let context = self.find_storage(&storage).await?.context;
        let vms = self.vms.clone();
        Ok(self.jobs.start(job_spec("archive.upload", &storage, &name, user), |job| async move {
            let _permit = permit;
            let summary =
                format!("added the archive {}/{name} on {}", storage.as_str(), context.node);
            let request = VmRequest::Import(ImportRequest::Store(storage.into(), name, size));
            let outcome =
                feed_worker(&vms, request, context, &job, source, size, WRITE_TIMEOUT).await?;
            Ok(Completion::ok(summary, into_archive(outcome)?).stored())
        }))
    }

    /// Starts the job that deletes an archive, and returns the ID of its task.
    ///
    /// # Errors
    /// The archive does not exist, or is a backup.
    pub async fn start_archive_removal(
        &self,
        storage: &StorageId,
        name: ArchiveName,
        user: &str,
    ) -> Result<String, ApiError> {
        let (location, context) = self.find_archive_storage(storage.as_str()).await?;
        let spec = job_spec("archive.remove", storage, &name, user);
        let summary =
            format!("removed the archive {}/{name} on {}", location.storage, location.node);
        let request = VmRequest::Import(ImportRequest::Remove(location.storage, name));
        // A dry run, so that the caller gets the error instead of a failed task.
        self.vms.query(request.clone(), context.clone()).await?;

        let vms = self.vms.clone();
        let waiter = self.jobs.start(spec, |job| async move {
            let outcome = vms.run(request, context, &job).await?;
            Ok(Completion::ok(summary, into_archive(outcome)?).stored())
        });
        Ok(waiter.saved_id().await)
    }

    /// Starts the job that imports the archive that `source` yields.
    pub fn start_import(
        &self,
        import: ImportJob,
        source: impl ImageSource + 'static,
        size: Option<u64>,
    ) -> JobWaiter<VmResult> {
        let vms = self.vms.clone();
        self.vms.start_import(import, move |request, context, job| async move {
            feed_worker(&vms, request, context, &job, source, size, IMPORT_WRITE_TIMEOUT).await
        })
    }
}

/// Runs a worker on the data of `source`. A failure is reported once the worker has cleaned up.
async fn feed_worker(
    vms: &Vms,
    request: VmRequest,
    context: VmContext,
    job: &JobContext,
    source: impl ImageSource,
    size: Option<u64>,
    write_timeout: Duration,
) -> Result<VmOutcome, ApiError> {
    let (mut events, mut input) = vms.start_worker(request, context.in_task(job.id())).await?;
    let error = tokio::select! {
        result = wait_for_result(vms, &mut events, Some(job)) => return result,
        Err(error) = copy(source, &mut input, size, write_timeout, job) => error,
        () = job.cancelled() => cancelled_error(),
    };
    // Dropping the input cancels the worker.
    drop(input);
    // The worker may have succeeded already. If not, report why it was cancelled.
    wait_for_result(vms, &mut events, Some(job)).await.map_err(|_| error)
}

fn into_archive(outcome: VmOutcome) -> Result<Archive, ApiError> {
    match outcome {
        VmOutcome::Archives(mut archives) => archives.pop().ok_or_else(unexpected_outcome),
        _ => Err(unexpected_outcome()),
    }
}

fn job_spec(action: &str, storage: &StorageId, name: &ArchiveName, user: &str) -> JobSpec {
    let target = format!("{}/{name}", storage.as_str());
    let record = TaskRecord::new(action, &target, format!("settings/{}", storage.path()));
    JobSpec::cancellable(record.by(user), Privilege::SettingsImages, CANCEL_EFFECT)
}
