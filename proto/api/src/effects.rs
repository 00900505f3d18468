//! What settings bring about: whether a document has reached the programs of each node.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Right, Verb};
use peerage_model::{metrics, notify};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Item, Listed, Method, Operation, Whole};

/// Asks each node whether it holds a document, and whether its programs get it. A member that does not answer
/// within two seconds has a row that says so.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListEffects {
    /// The document, such as `storage/nas1`.
    pub path: String,
}

impl Operation for ListEffects {
    type Answer = Listed<Effect>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "effects/{*path}";
    const VERB: Verb = Verb::audit(Area::Settings);
    const ASKS_OTHERS: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// What has become of a document on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Effect {
    /// The name of the node.
    pub name: String,
    /// Its id, in full.
    pub id: String,
    /// Whether the node answered. Where it did not, the rest is not known.
    pub answered: bool,
    /// The stamp of the latest change of the document that the node holds, which may have removed it; `None`
    /// where it knows of none.
    pub stamp: Option<String>,
    /// What gives the document to programs there; empty where nothing does.
    pub uses: Vec<Use>,
}

impl Item for Effect {
    fn right(&self) -> Option<Right<'_>> {
        None
    }
}

/// One way in which programs of a node get a document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Use {
    /// What gives it to them: `mirror`, the path of a hook, a template, a storage or a target, or a word of a newer version.
    pub by: String,
    /// Where they find it: a file, for the mirror without the ending that tells its form; or the command that is
    /// told of it.
    pub at: String,
    /// The stamp of the document as they get it; `None` where they get none.
    pub stamp: Option<String>,
    /// Why they do not get what the node holds.
    pub why: Option<String>,
}

impl Effect {
    /// Whether programs get what the node holds, wherever something gives it to them.
    pub fn is_in_force(&self) -> bool {
        self.uses.iter().all(|one| one.why.is_none() && one.stamp == self.stamp)
    }
}

/// Sends a test notification, or the metrics, from this node to a target now. It fails with the reason where the
/// target does not take it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TestTarget {
    /// The target: a document below `notify/` or `metrics/`.
    #[schemars(example = "notify/ops")]
    pub path: String,
}

impl TestTarget {
    /// How long a target may take. A sender of notifications gives up before the next node takes over.
    pub const PATIENCE: Duration = Duration::from_secs(20);

    /// Whether a document of this path and type is a target.
    pub fn fits(path: &str, of_type: Option<&Value>) -> bool {
        let is_below =
            [metrics::SECTION, notify::SECTION].iter().any(|section| path.starts_with(section));
        is_below && of_type.is_some_and(|name| name != "matcher")
    }
}

impl Operation for TestTarget {
    type Answer = Whole<Tested>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "test/{*path}";
    const VERB: Verb = Verb::modify(Area::Settings);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn patience(&self) -> Duration {
        2 * Self::PATIENCE
    }
}

/// A test that was sent without an error. A target that takes UDP does not confirm anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tested {
    /// The target.
    pub path: String,
    /// The name of the node that sent it.
    pub node: String,
}
