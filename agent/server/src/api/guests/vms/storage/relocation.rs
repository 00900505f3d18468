//! Gives a storage a new path, and makes its VMs and backup jobs follow.
//!
//! The request checks every VM. Its job then compares their files, writes the setting, and switches
//! the VMs one by one. A VM that the job does not reach keeps its old files, `peerage doctor` names
//! it, and the same request completes the move. No node follows a path on its own, because whoever
//! may edit a storage could then replace the disks of any VM.

use std::path::Path as FilePath;
use std::time::Duration;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::monitor::jobs::{CancelTask, FollowTask};
use peerage_api::settings::{Fields, WriteOutcome};
use peerage_api::storage::relocation::{MoveStorage, RelocateVm, StorageMove};
use peerage_api::{ApiError, ApiResult, ErrorCode, Span, Wait};
use peerage_backups::jobs::BackupJob;
use peerage_backups::schedule::BackupSchedule;
use peerage_crdt::{Edit, Path, Replica};
use peerage_guest::vm::{RelocationStep, VmUsage};
use peerage_jobs::{Completion, JobContext, JobSpec};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus, warning_line, warnings_in};
use peerage_node::replica::{Edits, Views};
use peerage_settings::effective_fields;
use serde::Deserialize as _;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::time::sleep;

use super::usage::NodeUsage;
use crate::api::failure::{
    bad_name_error, bad_request, failed_error, read_replica, refused_error, require_membership,
};
use crate::api::guests::vms::backups::moved::BackupCheck;
use crate::api::guests::vms::planner::ALL_STORAGES;
use crate::api::settings::{no_document_error, parse_fields};
use crate::api::writes::commit::{commit_and_wait, single_write_outcome};
use crate::api::writes::validation::{fields_after_edit, normalize_edit, prepare_edits};
use crate::api::writes::write_options::{RevertScope, WriteOptions};
use crate::api::{Agent, Serve, VisibilityFilter};

const CANCEL_EFFECT: &str = "the VMs that have not followed yet keep their old files";

/// Minimum time between requests for the state of a VM's task.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A validated change of a storage's path.
struct PathChange {
    path: Path,
    storage: String,
    edit: Edit,
    wait: Wait,
    timeout: Option<Span>,
    old_directory: String,
    directory: String,
    /// The nodes that the storage is restricted to, or `None` if it is on all of them.
    nodes: Option<Vec<String>>,
    /// Whether a backup job has accepted the storage as it was.
    has_backup_jobs: bool,
    /// Whether the schedule of the configuration's backups has accepted it too.
    has_schedule: bool,
}

impl Serve<MoveStorage> for Agent {
    async fn serve(&self, caller: &Caller, request: MoveStorage) -> ApiResult<StorageMove> {
        let visibility = self.visibility_filter(caller);
        let membership = require_membership(&self.node)?;
        let change = read_replica(&membership, move |replica| {
            PathChange::new(replica, request, &visibility)
        })
        .await??;

        let mut names = Vec::new();
        let mut vms = Vec::new();
        let mut unchecked_nodes = Vec::new();
        for node in self.cluster_usage(caller).await? {
            if change.is_unchecked(&node) {
                unchecked_nodes.push(node.host.name.clone());
            }
            for (name, request) in change.followers(node)? {
                let checked = self.serve(caller, request.clone()).await;
                checked.map_err(|error| cannot_follow(&name, error))?;
                names.push(name);
                vms.push(request);
            }
        }
        if vms.is_empty() && unchecked_nodes.is_empty() && change.is_repetition() {
            return Ok(StorageMove::default());
        }

        let subject = format!("settings/{}", change.path);
        let task = TaskRecord::new("storage.move", change.path.as_str(), subject);
        let task = task.by(&self.caller_label(caller));
        let spec = JobSpec::cancellable(task, Privilege::SettingsModify, CANCEL_EFFECT);
        let job = self.jobs().start(spec, |job| {
            let agent = self.clone();
            MoveJob { agent, caller: caller.clone(), job, change, vms, unchecked_nodes }.run()
        });
        Ok(StorageMove { task: Some(job.saved_id().await), vms: names })
    }
}

impl PathChange {
    fn new(
        replica: &Replica,
        request: MoveStorage,
        visibility: &VisibilityFilter,
    ) -> ApiResult<Self> {
        let roster = &visibility.policy.roster;
        let path = Path::setting(&request.path).map_err(|error| bad_name_error(&error))?;
        let Some(storage) = path.as_str().strip_prefix(ALL_STORAGES).map(str::to_owned) else {
            return Err(bad_request("only a storage can get a new path"));
        };
        let document = replica.document(&path).filter(|document| document.exists());
        let document = document.ok_or_else(|| no_document_error(&request.path))?;
        let fields = effective_fields(&path, document, roster);
        let old_directory = text_field(&fields, "path");

        let mut set = Fields::from([("path".to_owned(), request.directory.clone().into())]);
        if FilePath::new(&text_field(&fields, "is_mountpoint")) == FilePath::new(&old_directory) {
            set.insert("is_mountpoint".to_owned(), request.directory.into());
        }
        let edit =
            Edit { set: parse_fields(set)?, if_tag: Some(document.tag()), ..Edit::default() };
        let edit = normalize_edit(replica, &path, edit, roster);
        let options = WriteOptions { dry_run: true, ..write_options(visibility) };
        prepare_edits(replica, vec![(path.clone(), edit.clone())], options)?;

        let has_backup_jobs = BackupJob::all(replica).iter().any(|(id, job)| {
            job.storages().contains(&storage.as_str())
                && job.storage_problem(id, replica, roster).is_none()
        });
        let has_schedule = BackupSchedule::of(replica).is_some_and(|schedule| {
            schedule.storage == storage && schedule.pinned_storage(replica, roster).is_ok()
        });
        Ok(Self {
            directory: text_field(&fields_after_edit(Some(document), &edit), "path"),
            nodes: fields.get("nodes").and_then(|nodes| Vec::deserialize(nodes).ok()),
            has_backup_jobs,
            has_schedule,
            wait: request.wait,
            timeout: request.timeout,
            path,
            storage,
            edit,
            old_directory,
        })
    }

    /// Returns whether the storage already has the directory.
    fn is_repetition(&self) -> bool {
        self.directory == self.old_directory
    }

    /// Returns whether a node may have VMs that must follow, but cannot report them.
    fn is_unchecked(&self, node: &NodeUsage) -> bool {
        node.host.is_among(self.nodes.as_deref())
            && node.vms.as_ref().is_err_and(|error| error.code != ErrorCode::Refused)
    }

    /// Returns the VMs of a node that must follow, each with its name and its first request.
    fn followers(&self, node: NodeUsage) -> ApiResult<Vec<(String, RelocateVm)>> {
        let NodeUsage { host, vms, .. } = node;
        let name = &host.name;
        if !host.is_among(self.nodes.as_deref()) {
            return Ok(Vec::new());
        }
        let vms = match vms {
            Ok(vms) => vms,
            Err(_) if self.is_repetition() => return Ok(Vec::new()),
            // The node does not let peerage manage VMs.
            Err(error) if error.code == ErrorCode::Refused => return Ok(Vec::new()),
            Err(ApiError { message: why, .. }) => {
                let message = format!("it is unknown which VMs of {name} use the storage: {why}");
                return Err(refused_error(message).hint(
                    "repair that node, or leave it out of the storage's `nodes`; after you add it \
                     again, set the same path once more",
                ));
            }
        };

        let mut followers = Vec::new();
        // A replica follows with its next round.
        for vm in vms.into_iter().filter(|vm| !vm.is_replica && self.must_follow(vm)) {
            let Some(uuid) = vm.id else {
                let message = format!("a VM of {name} that you may not see uses the storage");
                return Err(ApiError::new(ErrorCode::Forbidden, message)
                    .hint("a new path needs guest.audit and guest.modify on each of its VMs"));
            };
            let request = RelocateVm {
                node: host.id.clone(),
                uuid,
                storage: self.storage.clone(),
                directory: self.directory.clone(),
                step: RelocationStep::Check,
            };
            followers.push((format!("{name}/{}", vm.name), request));
        }
        Ok(followers)
    }

    /// Returns whether a VM has a file on the storage outside the new directory. A repetition also
    /// catches a VM that still expects another directory or mount point.
    fn must_follow(&self, vm: &VmUsage) -> bool {
        let mut volumes =
            vm.volumes.iter().filter(|volume| volume.storage.as_ref() == Some(&self.storage));
        volumes.any(|volume| {
            let is_elsewhere = match &volume.path {
                Some(file) => !FilePath::new(file).starts_with(&self.directory),
                None => !self.is_repetition(),
            };
            is_elsewhere || (self.is_repetition() && volume.is_outdated)
        })
    }
}

/// The job of a move. It names VMs by their UUIDs, because its readers may not see them all.
struct MoveJob {
    agent: Agent,
    caller: Caller,
    job: JobContext,
    change: PathChange,
    vms: Vec<RelocateVm>,
    /// The nodes that a repetition skips, because restating a path must not fail.
    unchecked_nodes: Vec<String>,
}

impl MoveJob {
    async fn run(self) -> ApiResult<Completion<WriteOutcome>> {
        let PathChange { storage, old_directory, directory, .. } = &self.change;
        for name in &self.unchecked_nodes {
            self.job.report(&warning_line(&format!(
                "the VMs of {name} were not checked: keep any old files, and set the same path \
                 again when that node answers"
            )));
        }

        for vm in &self.vms {
            let compared = self.run_step(vm, RelocationStep::Compare).await;
            compared.map_err(|error| cannot_follow(vm.uuid.as_str(), error))?;
        }

        let Self { agent, caller, .. } = &self;
        let backups = BackupCheck { agent, caller, storage, old_directory, directory };
        let expected_backups = backups.expected().await?;
        self.check_no_new_follower().await?;
        self.check_cancelled()?;
        let outcome = self.write_setting().await?;
        if outcome.changed {
            self.report_suspended_backups();
        }

        let mut failure = None;
        for vm in &self.vms {
            if let Err(error) = self.run_step(vm, RelocationStep::Switch).await {
                let error = cannot_follow(vm.uuid.as_str(), error);
                self.job.report(&error.message);
                failure = Some(error);
            }
        }
        for warning in backups.warnings(expected_backups).await {
            self.job.report(&warning_line(&warning));
        }
        if let Some(error) = failure {
            return Err(error.hint(
                "the storage has its new path, but keep the old files: remove the cause, and set \
                 the same path once more",
            ));
        }
        Ok(Completion::ok(format!("the storage {storage} is now at {directory}"), outcome).stored())
    }

    /// Fails if a VM has begun to use the storage during the comparison, which can take hours.
    async fn check_no_new_follower(&self) -> ApiResult<()> {
        for node in self.agent.cluster_usage(&self.caller).await? {
            for (_, follower) in self.change.followers(node)? {
                if !self.vms.iter().any(|vm| vm.uuid == follower.uuid) {
                    let error = refused_error("it was added during the move")
                        .hint("copy its files too, and set the path again");
                    return Err(cannot_follow(follower.uuid.as_str(), error));
                }
            }
        }
        Ok(())
    }

    /// Starts a VM's task on its node, and waits for its end.
    async fn run_step(&self, vm: &RelocateVm, step: RelocationStep) -> ApiResult<()> {
        let Self { agent, caller, job, .. } = self;
        self.check_cancelled()?;
        let accepted = agent.serve(caller, RelocateVm { step, ..vm.clone() }).await?;
        let id = accepted.task.unwrap_or_default();
        loop {
            let details = agent.serve(caller, FollowTask::until_end(&id)).await?;
            if let Some(outcome) = details.outcome::<IgnoredAny>() {
                let lines_to_skip = 0;
                let whole = agent.serve(caller, FollowTask::after(&id, lines_to_skip)).await?;
                for warning in warnings_in(&whole.record.output) {
                    job.report(&warning_line(&warning));
                }
                return outcome.map(drop);
            }
            if job.is_cancelled() {
                agent.serve(caller, CancelTask { id }).await?;
                return self.check_cancelled();
            }
            if details.record.status != TaskStatus::Running {
                let name = accepted.node;
                let message = format!("{name} does not answer");
                return Err(ApiError::new(ErrorCode::NodeUnreachable, message));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn check_cancelled(&self) -> ApiResult<()> {
        if self.job.is_cancelled() {
            return Err(failed_error("the move was cancelled"));
        }
        Ok(())
    }

    async fn write_setting(&self) -> ApiResult<WriteOutcome> {
        let path = self.change.path.clone();
        let edits: Edits = vec![(path.clone(), self.change.edit.clone())];
        let decide = move |replica: &Replica, _: &Views, visibility: &VisibilityFilter| {
            // The comparison may have taken hours.
            visibility.authorize_indirect_write(&path)?;
            prepare_edits(replica, edits, write_options(visibility))
        };
        let visibility = self.agent.visibility_filter(&self.caller);
        let PathChange { wait, timeout, .. } = self.change;
        let committed = commit_and_wait(&self.agent.node, &visibility, wait, timeout, decide);
        single_write_outcome(committed.await?)
    }

    /// Reports the backups whose pins have not followed, because the caller may not manage them.
    fn report_suspended_backups(&self) {
        let Self { agent, caller, job, change, .. } = self;
        let visibility = agent.visibility_filter(caller);
        let job_access = visibility
            .authorize_backup_jobs()
            .and_then(|()| visibility.authorize_use(change.path.as_str()));
        if change.has_backup_jobs
            && let Err(ApiError { message: why, .. }) = job_access
        {
            job.report(&format!("a backup job is suspended until it is saved again: {why}"));
        }
        if change.has_schedule
            && let Err(ApiError { message: why, .. }) =
                agent.require_everywhere(caller, Privilege::BASE)
        {
            job.report(&format!(
                "the backups of the cluster's configuration are suspended until an administrator \
                 runs `peerage backup-schedule set`: {why}"
            ));
        }
    }
}

/// Returns the options of a write that may change the otherwise immutable path.
fn write_options(visibility: &VisibilityFilter) -> WriteOptions<'_> {
    WriteOptions { revert: RevertScope::OneField, ..WriteOptions::new(visibility) }
}

fn text_field(fields: &Fields, name: &str) -> String {
    fields.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn cannot_follow(vm: &str, error: ApiError) -> ApiError {
    let why = &error.message;
    ApiError { message: format!("the VM {vm} cannot follow the storage: {why}"), ..error }
}
