//! Bulk apply: writes the documents of a file in one commit.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Document, Fields, write_timeout};
use crate::{
    JsonResponse, Method, Operation, Recording, Span, Wait, WaitOutcome, deserialize_flag,
};

/// Maximum size of one request's JSON, in bytes.
pub const APPLY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Atomically sets the given fields in several documents, where they differ. The changes form one
/// commit, persisted with a single sync. Other nodes notify their watchers only once they have the
/// whole commit. Fields and documents that are not named are unchanged, unless they are pruned.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyDocuments {
    /// The documents, each at most once, in the format returned by
    /// [`super::ListDocuments`]. `meta`, which records who wrote each field, is ignored.
    pub documents: Vec<Document>,
    /// Removes the documents at or below this path that are not in the request. The others there lose
    /// the fields that the request lacks, except for secrets, unless it names them without any field.
    pub prune: Option<String>,
    /// Like `prune`, but only for the fields.
    pub prune_fields: Option<String>,
    /// Whether to only report the changes, without writing them.
    #[serde(deserialize_with = "deserialize_flag")]
    pub dry_run: bool,
    /// How many nodes must have the commit before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes to store the commit; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for ApplyDocuments {
    type Answer = JsonResponse<Applied>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "apply";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.apply");
    const QUERY: &'static [&'static str] = &["prune", "prune_fields", "dry_run", "wait", "timeout"];
    const BODY_BYTES_MAX: usize = APPLY_BYTES_MAX;
    const IS_ON_ITS_WAY: Option<fn(&Applied) -> bool> =
        Some(|applied| !applied.wait.met && !applied.dry_run);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        let named = self.documents.iter().map(|document| document.path.as_str());
        named.chain(self.prune.as_deref()).map(Resource::Setting).collect()
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// A change to one document that a dry run has planned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedChange {
    /// The document's path.
    pub path: String,
    /// The fields to be set.
    #[serde(default)]
    pub set: Fields,
    /// The fields to be removed.
    #[serde(default)]
    pub unset: Vec<String>,
    /// Whether the whole document would be removed.
    #[serde(default)]
    pub removed: bool,
    /// The current values of the fields that would be set or removed.
    #[serde(default)]
    pub was: Fields,
}

/// The result of a bulk apply or of its dry run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    /// How many documents were changed or created.
    pub changed: usize,
    /// How many documents had all the given fields already.
    pub unchanged: usize,
    /// How many documents were removed.
    pub removed: usize,
    /// The paths of the documents that were changed, created or removed.
    pub paths: Vec<String>,
    /// The planned changes, for a dry run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<PlannedChange>,
    /// Whether this was a dry run, so that nothing was written.
    pub dry_run: bool,
    /// How many nodes have the commit.
    pub wait: WaitOutcome,
}
