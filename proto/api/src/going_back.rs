//! All settings as they were at a time; and the proof that nobody has altered their history.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::deeds::{DocumentBack, LostField};
use super::settings::waiting;
use super::{Method, Operation, Since, Span, Wait, WaitOutcome, Whole, flag};

/// Makes all settings what they were at a time. Documents that came since then are removed. These are
/// changes as any other, so they can be reverted, too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevertSettings {
    /// The time.
    pub at: Since,
    /// Only the settings at or below this path.
    #[serde(default)]
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
    /// Whether to write nothing, and only tell what would be done.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// On how many nodes it must be before the answer.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for that; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for RevertSettings {
    type Answer = Whole<WentBack>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "revert";
    const VERB: Verb = Verb::modify(Area::Settings);
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WentBack) -> bool> =
        Some(|went| !went.wait.met && !went.dry_run);

    /// The right is checked on each document that is written.
    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        self.path.as_deref().map(Resource::Setting).into_iter().collect()
    }

    fn patience(&self) -> Duration {
        waiting(self.wait, self.timeout)
    }
}

/// What is as it was, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WentBack {
    /// The documents that are changed.
    pub documents: Vec<DocumentBack>,
    /// The fields that stay as they are, since it is not known any more how they stood.
    pub lost: Vec<LostField>,
    /// How many commits it took. A commit holds 16,384 documents at most.
    pub commits: usize,
    /// Whether nothing was written, since the request asked only what would be done.
    pub dry_run: bool,
    /// On how many nodes it is.
    pub wait: WaitOutcome,
}

/// Checks the signature of every change that this node keeps, of the settings and of the Data Center's
/// own records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyHistory {}

impl Operation for VerifyHistory {
    type Answer = Whole<Verified>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "verify";
    const VERB: Verb = Verb::audit(Area::Settings);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn patience(&self) -> Duration {
        // 100 MB of small changes are some 200,000 signatures.
        Duration::from_secs(120)
    }
}

/// What the signatures say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verified {
    /// How many changes were checked.
    pub changes: usize,
    /// How many nodes have signed them.
    pub nodes: usize,
    /// The changes that do not prove what they say, the earliest first; at most a hundred.
    pub wrong: Vec<WrongChange>,
}

/// A change that does not prove what it says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WrongChange {
    /// The document.
    pub path: String,
    /// Its stamp.
    pub stamp: String,
    /// The node that it names as its writer.
    pub writer: String,
    /// What is wrong.
    pub why: String,
}
