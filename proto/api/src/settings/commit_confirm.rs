//! Confirmed commit for settings: trial changes are reverted automatically unless they are
//! confirmed.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use super::UnconfirmedChange;
use super::{WriteOutcome, write_timeout};
use crate::{JsonResponse, Method, Operation, Recording, Span, Wait};

/// Confirms the trial changes of a document, making them permanent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConfirmTrial {
    /// The document's path.
    #[schemars(example = "network/zone/lan")]
    pub path: String,
    /// Confirms only if the document still has this `etag`. Otherwise newer trial changes would be
    /// confirmed too.
    pub if_match: Option<String>,
    /// How many nodes must have the change before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for ConfirmTrial {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "confirm/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.confirm");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}
