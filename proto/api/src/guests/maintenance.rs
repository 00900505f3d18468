//! The maintenance of a node.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use peerage_model::guests::{Engine, Maintenance};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Method, Operation, Span, Whole};

/// How long a caller waits for all guests of a node. The node goes on without it.
const PATIENCE: Duration = Duration::from_secs(24 * 3600);

/// Marks a node as in maintenance, and stops its guests one after the other. It needs `guest.power` on each of them. The
/// node goes on when the caller hangs up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// Which node.
    pub node: String,
    /// Whether only to tell what would be done.
    #[serde(default)]
    pub dry_run: bool,
    /// Why, for those who see the node in maintenance.
    #[serde(default)]
    pub reason: String,
    /// How long each guest is given, as for one guest alone.
    #[serde(default)]
    pub timeout: Option<Span>,
    /// Whether to answer with the plan at once, and not with the result.
    #[serde(default)]
    pub detach: bool,
    /// Whether only to mark the node, and stop nothing. The node need not answer for that.
    #[serde(default)]
    pub mark_only: bool,
}

impl Operation for DrainNode {
    type Answer = Whole<DrainReport>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "members/{node}/drain";
    const VERB: Verb = Verb::modify(Area::Node);

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn patience(&self) -> Duration {
        PATIENCE
    }
}

/// Starts the guests that a drain has stopped, in the opposite order, and ends the maintenance once all of them run. A
/// drain that is under way ends after its present guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeNode {
    /// Which node.
    pub node: String,
    /// Whether only to tell what would be done.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to answer with the plan at once, and not with the result.
    #[serde(default)]
    pub detach: bool,
    /// Whether only to end the maintenance, and start nothing. The node need not answer for that.
    #[serde(default)]
    pub mark_only: bool,
}

impl Operation for ResumeNode {
    type Answer = Whole<DrainReport>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "members/{node}/resume";
    const VERB: Verb = Verb::modify(Area::Node);

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn patience(&self) -> Duration {
        PATIENCE
    }
}

/// What a drain or a resume does, or has done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainReport {
    /// The name of the node.
    pub node: String,
    /// Its maintenance now.
    pub maintenance: Option<Maintenance>,
    /// The guests, in their order.
    pub steps: Vec<DrainStep>,
    /// Why guests may run that no step names. A drain is not complete then.
    pub unseen: Vec<String>,
}

impl DrainReport {
    /// Whether nothing has failed, and no guest may have been missed.
    pub fn is_complete(&self) -> bool {
        self.unseen.is_empty() && self.steps.iter().all(|it| it.outcome != StepOutcome::Failed)
    }
}

/// One guest in a drain or a resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainStep {
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub outcome: StepOutcome,
    /// The same in words.
    pub message: String,
}

/// What becomes of a guest in a drain or a resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StepOutcome {
    /// It is to be stopped, or started.
    Planned,
    /// It was.
    Done,
    /// It is left as it is.
    Left,
    /// It could not be stopped, or started.
    #[serde(other)]
    Failed,
}

impl StepOutcome {
    /// Its word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Done => "done",
            Self::Left => "left",
            Self::Failed => "failed",
        }
    }
}
