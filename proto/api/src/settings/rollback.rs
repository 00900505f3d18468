//! Point-in-time rollback of the settings, and signature verification of their history.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::audit::{LostField, RevertedDocument};
use super::write_timeout;
use crate::{
    JsonResponse, Method, Operation, Recording, Since, Span, Wait, WaitOutcome, deserialize_flag,
};

/// Rolls all settings back to a point in time. Documents created since then are removed. The
/// rollback consists of ordinary changes, so it can be reverted too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevertSettings {
    /// The point in time to roll back to.
    pub at: Since,
    /// Only the settings at or below this path.
    #[serde(default)]
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
    /// Whether to only report the changes, without writing them.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub dry_run: bool,
    /// How many nodes must have the rollback before the response is sent.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for RevertSettings {
    type Answer = JsonResponse<RollbackOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "revert";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.revert");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&RollbackOutcome) -> bool> =
        Some(|outcome| !outcome.wait.met && !outcome.dry_run);

    /// Names no single resource, because the privilege is checked on each document that the
    /// rollback writes.
    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        self.path.as_deref().map(Resource::Setting).into_iter().collect()
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// The result of a rollback, or of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WentBack")]
pub struct RollbackOutcome {
    /// The documents that are changed.
    pub documents: Vec<RevertedDocument>,
    /// The fields that are left unchanged, because their earlier values are no longer stored.
    pub lost: Vec<LostField>,
    /// The number of commits needed. A commit holds at most 16,384 documents.
    pub commits: usize,
    /// Whether this was a dry run, so that nothing was written.
    pub dry_run: bool,
    /// How many nodes have the rollback.
    pub wait: WaitOutcome,
}

/// Verifies the signature of every change stored on this node, both settings and the cluster's
/// internal records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyHistory {}

impl Operation for VerifyHistory {
    type Answer = JsonResponse<Verified>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "verify";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        // The timeout is long because a history of 100 MB can hold about 200,000 signatures to
        // verify.
        Duration::from_secs(120)
    }
}

/// The result of verifying the history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verified {
    /// How many changes were checked.
    pub changes: usize,
    /// How many distinct nodes signed the checked changes.
    pub nodes: usize,
    /// The changes that failed verification, earliest first; at most 100.
    pub wrong: Vec<WrongChange>,
}

/// A change that failed verification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WrongChange {
    /// The document.
    pub path: String,
    /// The change's stamp: a timestamp that also serves as its id.
    pub stamp: String,
    /// The node that the change claims as its writer.
    pub writer: String,
    /// Why verification failed.
    pub why: String,
}
