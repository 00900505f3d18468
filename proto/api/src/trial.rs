//! Trials: changes of the settings that take themselves back unless somebody confirms them.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use super::settings::Tried;
use super::settings::{WriteOutcome, waiting};
use super::{Method, Operation, Span, Wait, Whole};

/// Makes what is tried in a document stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConfirmTrial {
    /// Where the document is.
    #[schemars(example = "network/zone/lan")]
    pub path: String,
    /// Only if the document's `etag` still is this one: what was tried since then would stay, too.
    pub if_match: Option<String>,
    /// On how many nodes the change must be before the answer.
    pub wait: Wait,
    /// How long to wait for that; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for ConfirmTrial {
    type Answer = Whole<WriteOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "confirm/{*path}";
    const VERB: Verb = Verb::modify(Area::Settings);
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn patience(&self) -> Duration {
        waiting(self.wait, self.timeout)
    }
}
