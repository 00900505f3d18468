//! Installs the files of one program together, and reloads the program once.
//!
//! Templates with the same `reload` command, or else the same `check`, form a group. Each holds a
//! read lock on its group from the moment that it is due until it has rendered. It then stages its
//! file and takes the write lock, which waits for the other templates that the same change affects.
//! The first to get the write lock installs everything that is staged.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use peerage_base::task::spawn;
use peerage_crdt::Path;
use peerage_helper::HelperClient;
use peerage_helper_proto::{CommandError, FilesRequest, GeneratedFile, REQUEST_BYTES_MAX, Request};
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock, oneshot};
use tracing::info;

use super::checkpoint::CheckpointStore;
use crate::lock;

/// Maximum size of the files in one request to the helper, in bytes of JSON.
const BATCH_BYTES_MAX: usize = REQUEST_BYTES_MAX as usize - 1024;

/// The groups that have a running template, by command.
#[derive(Debug, Default)]
pub(super) struct FileGroups(Mutex<BTreeMap<String, Weak<FileGroup>>>);

impl FileGroups {
    /// Returns the group for a command, or a group of its own for a template without one.
    pub(super) fn for_command(&self, command: Option<&str>) -> Arc<FileGroup> {
        let Some(command) = command else { return Arc::default() };
        let mut groups = lock(&self.0);
        groups.retain(|_, group| group.strong_count() > 0);
        let group = groups.get(command).and_then(Weak::upgrade).unwrap_or_default();
        groups.insert(command.to_owned(), Arc::downgrade(&group));
        group
    }
}

/// The commands that templates with secrets have named since the agent started. Their output is hidden
/// from everyone who runs them.
#[derive(Debug, Default)]
pub(super) struct SecretCommands(Mutex<BTreeSet<String>>);

impl SecretCommands {
    pub(super) fn add<'c>(&self, commands: impl Iterator<Item = &'c String>) {
        lock(&self.0).extend(commands.cloned());
    }

    pub(super) fn contains(&self, command: &str) -> bool {
        lock(&self.0).contains(command)
    }
}

type ResultSender = oneshot::Sender<Result<(), CommandError>>;

/// The templates of one program.
#[derive(Debug, Default)]
pub(super) struct FileGroup {
    rendering: Arc<RwLock<()>>,
    staged: Mutex<Vec<(StagedFile, ResultSender)>>,
    /// Wakes the templates that wait to retry, since their files may only be valid together with
    /// another one's.
    pub(super) retry: Notify,
    /// Whether any of the files has secrets, which the commands could print even if that file has
    /// not changed.
    pub(super) has_secrets: AtomicBool,
}

/// A rendered file that waits to be installed.
#[derive(Debug)]
pub(super) struct StagedFile {
    pub(super) template: Path,
    pub(super) file: GeneratedFile,
    pub(super) reload: Option<String>,
    /// The template's checkpoint once the file is installed and loaded.
    pub(super) digest: String,
}

impl StagedFile {
    fn needs_reload(&self, must_load: &Result<bool, CommandError>) -> bool {
        self.reload.is_some() && *must_load == Ok(true)
    }
}

/// Keeps a group from being installed while one of its templates is due.
pub(super) struct RenderPermit {
    group: Arc<FileGroup>,
    guard: OwnedRwLockReadGuard<()>,
}

impl FileGroup {
    pub(super) async fn acquire(self: Arc<Self>) -> RenderPermit {
        RenderPermit { guard: self.rendering.clone().read_owned().await, group: self }
    }
}

impl RenderPermit {
    pub(super) fn group_has_secrets(&self) -> bool {
        self.group.has_secrets.load(Relaxed)
    }

    /// Stages a file, and waits until it is installed and loaded.
    pub(super) async fn install(
        self,
        file: StagedFile,
        helper: &HelperClient,
        checkpoints: &CheckpointStore,
    ) -> Result<(), CommandError> {
        let Self { group, guard } = self;
        let (sender, result) = oneshot::channel();
        lock(&group.staged).push((file, sender));
        drop(guard);

        let exclusive = group.rendering.clone().write_owned().await;
        let mut staged = mem::take(&mut *lock(&group.staged));
        staged.retain(|(_, sender)| !sender.is_closed());
        let helper = helper.clone();
        let checkpoints = checkpoints.clone();
        // A task of its own, so that an edit of this template does not interrupt the others' files.
        spawn(async move {
            let (files, senders): (Vec<_>, Vec<_>) = staged.into_iter().unzip();
            let results = install_and_reload(&files, &helper, &checkpoints).await;
            for (sender, result) in senders.into_iter().zip(results) {
                // A template that was edited meanwhile no longer listens.
                let _ = sender.send(result);
            }
            drop(exclusive);
        });
        result.await.map_err(|_| "the agent is stopping".to_owned())?
    }
}

async fn install_and_reload(
    files: &[StagedFile],
    helper: &HelperClient,
    checkpoints: &CheckpointStore,
) -> Vec<Result<(), CommandError>> {
    // For each file: whether the program must load it, or why it was not installed.
    let mut results: Vec<Result<bool, CommandError>> = Vec::new();
    for batch in split_by_size(files) {
        results.extend(install_batch(batch, helper, checkpoints).await);
    }

    // The files of a group have the same command, so it runs once.
    let mut reloaded = Ok(());
    if let Some((staged, _)) =
        files.iter().zip(&results).find(|(file, result)| file.needs_reload(result))
    {
        let run = Request::Run {
            command: staged.reload.clone().unwrap_or_default(),
            input: String::new(),
            has_secrets: files.iter().any(|other| other.file.hides_output),
            loads: Some(staged.file.file.path.clone()),
        };
        reloaded = helper.run(&run).await;
        if reloaded.is_ok() {
            info!(template = %staged.template, command = staged.reload, "reloaded the program");
        }
    }

    let mut outcomes = Vec::new();
    for (file, result) in files.iter().zip(&results) {
        let outcome =
            if file.needs_reload(result) { reloaded.clone() } else { result.clone().map(drop) };
        if outcome.is_ok() {
            checkpoints.save(&file.template, &file.digest).await;
        }
        outcomes.push(outcome);
    }
    outcomes
}

/// Installs files. Returns for each whether it must be loaded.
async fn install_batch(
    files: &[StagedFile],
    helper: &HelperClient,
    checkpoints: &CheckpointStore,
) -> Vec<Result<bool, CommandError>> {
    // Remove the checkpoints first, so that the next run repeats everything if the agent stops
    // before the reload finishes.
    let mut old_digests = Vec::new();
    for file in files {
        old_digests.push(checkpoints.load::<String>(&file.template).await);
        checkpoints.remove(&file.template).await;
    }
    let request =
        FilesRequest::InstallFiles(files.iter().map(|staged| staged.file.clone()).collect());
    let written = match helper.request_files(&request).await {
        // The files may have been written, so their checkpoints stay removed.
        Err(error) => return vec![Err(error.into()); files.len()],
        Ok(Err(refused)) => vec![Err(refused.into()); files.len()],
        Ok(Ok(outcome)) => {
            let rejection = outcome.error();
            let results = outcome.files.into_iter().map(|result| match (result, &rejection) {
                // `Ok(true)` is a file that differed. After a failed check, none of those is installed.
                (Ok(true), Some(why)) => Err(why.clone()),
                (result, _) => result.map_err(|error| error.0.into()),
            });
            results.collect()
        }
    };
    let mut results = Vec::new();
    for ((file, old_digest), result) in files.iter().zip(old_digests).zip(written) {
        if let (Err(_), Some(old_digest)) = (&result, &old_digest) {
            // The file is unchanged, so reverting the setting must cause no reload.
            checkpoints.save(&file.template, old_digest).await;
        }
        // Without a checkpoint, an earlier run could have been interrupted before its reload.
        results.push(result.map(|is_changed| is_changed || old_digest.is_none()));
    }
    results
}

/// Splits files into runs that each fit into one request.
fn split_by_size(files: &[StagedFile]) -> Vec<&[StagedFile]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, staged) in files.iter().enumerate() {
        let size = serde_json::to_vec(&staged.file).map_or(0, |json| json.len() + 1);
        if bytes + size > BATCH_BYTES_MAX && index > start {
            batches.push(&files[start..index]);
            start = index;
            bytes = 0;
        }
        bytes += size;
    }
    if start < files.len() {
        batches.push(&files[start..]);
    }
    batches
}
