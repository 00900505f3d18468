//! The logs of guests and agents.

use peerage_access_proto::{Privilege, Resource};
use peerage_inventory::Engine;
pub use peerage_monitor_proto::logs::{LINES_MAX, LogLine, LogPage};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::{JsonResponse, Method, Operation, Since};

/// Reads the log of a guest. It also needs `guest.audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGuestLog {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// The number of last lines: at most 5,000, and 100 by default unless `since` or `after` is given.
    #[serde(default, deserialize_with = "deserialize_tail")]
    pub tail: Option<u32>,
    /// Only lines from this time on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Since")]
    pub since: Option<Since>,
    /// Only lines after this cursor, from the previous page.
    #[serde(default)]
    pub after: Option<String>,
}

impl Operation for GetGuestLog {
    type Answer = JsonResponse<LogPage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/log";
    const PRIVILEGE: Privilege = Privilege::GuestLogs;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// Reads the log of a node's agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetAgentLog {
    /// The name or ID of the node.
    pub node: String,
    /// The number of last lines: at most 5,000, and 100 by default unless `since` or `after` is given.
    #[serde(default, deserialize_with = "deserialize_tail")]
    pub tail: Option<u32>,
    /// Only lines from this time on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Since")]
    pub since: Option<Since>,
    /// Only lines after this cursor, from the previous page.
    #[serde(default)]
    pub after: Option<String>,
}

impl Operation for GetAgentLog {
    type Answer = JsonResponse<LogPage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/log";
    const PRIVILEGE: Privilege = Privilege::NodeLogs;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Accepts a number, or its text from a query string.
fn deserialize_tail<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let text = match Value::deserialize(deserializer)? {
        Value::Null => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    text.parse().map(Some).map_err(|_| serde::de::Error::custom("`tail` must be a number of lines"))
}
