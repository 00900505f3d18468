//! Hooks: commands that receive the paths of changed settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use peerage_crdt::{Path, Stamp};
use peerage_helper_proto::Request;
use peerage_monitor_proto::tasks::TaskRecord;
use peerage_node::command_output::mask_secrets;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::queue::query_replica;
use crate::lock;

/// Maximum number of document paths passed to one run of a hook. It is capped so that they fit into
/// one request to the privileged helper.
const PATHS_PER_RUN_MAX: usize = 10_000;

/// Number of documents read per replica query. Each is cheap to read.
const READ_BATCH: usize = 256;

/// The content tag (like an ETag) and the latest change stamp of each document, by path.
type DocumentTags = BTreeMap<String, (String, Option<Stamp>)>;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct HookSpec {
    run: String,
    #[serde(default)]
    paths: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Hook {
    /// The name of a command in the node's allowlist.
    run: String,
    /// The watched paths, each including everything below it. Empty means all documents.
    paths: Vec<Path>,
    last_error: Arc<Mutex<Option<String>>>,
}

/// A hook's checkpoint: the content tag of each document as last passed to the command.
#[derive(Debug, Default, Serialize, Deserialize)]
struct HookCheckpoint {
    command: String,
    tags: BTreeMap<String, String>,
}

impl Hook {
    pub(super) fn new(spec: HookSpec) -> Self {
        let paths = spec.paths.iter().filter_map(|path| Path::setting(path).ok());
        Self { run: spec.run, paths: paths.collect(), last_error: Arc::default() }
    }

    pub(super) fn watches(&self, path: &Path) -> bool {
        !path.is_reserved()
            && (self.paths.is_empty()
                || self.paths.iter().any(|watched_path| path.is_at_or_below(watched_path)))
    }

    /// Returns the name of the command.
    pub(super) fn destination(&self) -> &str {
        &self.run
    }

    /// Runs the command with the paths that changed since its last run. Returns the stamp of the
    /// latest change that the run covers.
    pub(super) async fn run_for_changed_paths(
        &self,
        hook_path: &Path,
        context: &ApplyContext,
    ) -> Result<Option<Stamp>, ApplyError> {
        let (current, latest) = self.read_document_tags(context).await?;
        let mut checkpoint: HookCheckpoint =
            context.checkpoints.load(hook_path).await.unwrap_or_default();
        if checkpoint.command != self.run {
            checkpoint = HookCheckpoint { command: self.run.clone(), ..HookCheckpoint::default() };
        }
        // Drop the checkpoint entries of documents that the hook no longer watches.
        checkpoint.tags.retain(|path, _| Path::setting(path).is_ok_and(|path| self.watches(&path)));
        let changed: BTreeSet<String> = current
            .keys()
            .chain(checkpoint.tags.keys())
            .filter(|path| current.get(*path).map(|(tag, _)| tag) != checkpoint.tags.get(*path))
            .cloned()
            .collect();

        for batch in Vec::from_iter(changed).chunks(PATHS_PER_RUN_MAX) {
            if let Some(mirror) = &context.mirror {
                // Wait for the mirror, so that the command finds the changes in its files.
                let stamps = batch.iter().filter_map(|path| {
                    let stamp = current.get(path).and_then(|(_, stamp)| *stamp);
                    Some((Path::setting(path).ok()?, stamp))
                });
                mirror.wait_for_files(&stamps.collect()).await;
            }
            // Record new documents in the checkpoint before the run. Even a failed run could
            // process one, and the hook must then be notified when it is removed. The empty tag
            // matches no document, so these paths still count as changed.
            if batch.iter().any(|path| !checkpoint.tags.contains_key(path)) {
                checkpoint.tags.extend(batch.iter().map(|path| (path.clone(), String::new())));
                context.checkpoints.save(hook_path, &checkpoint).await;
            }
            self.run_command(hook_path, batch, context).await?;

            for path in batch {
                match current.get(path) {
                    Some((tag, _)) => drop(checkpoint.tags.insert(path.clone(), tag.clone())),
                    None => drop(checkpoint.tags.remove(path)),
                }
            }
            context.checkpoints.save(hook_path, &checkpoint).await;
        }
        Ok(latest)
    }

    /// Runs the command once with these paths as its input, and records the run as a task.
    async fn run_command(
        &self,
        hook_path: &Path,
        paths: &[String],
        context: &ApplyContext,
    ) -> Result<(), ApplyError> {
        let input: String = paths.iter().map(|path| format!("{path}\n")).collect();
        let command = self.run.clone();
        let has_secrets = context.secret_commands.contains(&self.run);
        let record =
            TaskRecord::new("hook.run", hook_path.as_str(), format!("settings/{hook_path}"));
        let is_retry = lock(&self.last_error).is_some();
        let mut task = if is_retry {
            context.tasks.begin_unlisted(record)
        } else {
            info!(hook = %hook_path, command, documents = paths.len(), "running the hook");
            context.tasks.begin(record)
        };
        task.report(&format!("command: {command}; changed documents: {}", paths.len()));

        let request = Request::Run { command, input, has_secrets, loads: None };
        let result = context.helper.run(&request).await;
        let result = mask_secrets(&context.membership, result).await;

        // The retries of a failure are not recorded again.
        let error = result.as_ref().err().map(ToString::to_string);
        let is_repeat = error.is_some() && error == *lock(&self.last_error);
        *lock(&self.last_error) = error;
        if is_repeat {
            task.discard()
        } else {
            task.end_with(&result)
        }
        result.map_err(ApplyError::Command)?;
        info!(hook = %hook_path, "the hook is done");
        Ok(())
    }

    /// Returns the watched documents with their tags and stamps, and the latest stamp including
    /// removed documents. Reads in batches, because the agent does nothing else during a query.
    async fn read_document_tags(
        &self,
        context: &ApplyContext,
    ) -> Result<(DocumentTags, Option<Stamp>), ApplyError> {
        let hook = self.clone();
        let paths = query_replica(&context.membership, move |replica| {
            let watched = replica.stored_documents("").filter(|(path, _)| hook.watches(path));
            watched.map(|(path, _)| path.clone()).collect::<Vec<_>>()
        })
        .await
        .ok_or(DocumentError::Stopping)?;
        let mut current = DocumentTags::new();
        let mut latest = None;
        for batch in paths.chunks(READ_BATCH) {
            let batch = batch.to_vec();
            let tagged = query_replica(&context.membership, move |replica| {
                let documents =
                    batch.iter().filter_map(|path| Some((path, replica.document(path)?)));
                let tagged = documents.map(|(path, document)| {
                    let tag = document.exists().then(|| document.tag());
                    (path.to_string(), tag, document.stamp())
                });
                tagged.collect::<Vec<_>>()
            });
            for (path, tag, stamp) in tagged.await.ok_or(DocumentError::Stopping)? {
                latest = latest.max(stamp);
                current.extend(tag.map(|tag| (path, (tag, stamp))));
            }
        }
        Ok((current, latest))
    }
}
