//! The checks that `peerage doctor` asks a node to run.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation};

/// Checks this node, and its paths to the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckNode {
    /// Check only the path to this member.
    pub peer: Option<String>,
}

impl Operation for CheckNode {
    type Answer = JsonResponse<Vec<Finding>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "doctor";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// How serious a finding is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "FindingLevel")]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// It works, but deserves attention.
    Warning,
    /// Something does not work.
    Failed,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// What was checked, such as `clock`.
    pub check: String,
    /// How serious it is.
    pub level: Level,
    /// What was found.
    pub message: String,
    /// What to do. Null if nothing is wrong.
    pub remedy: Option<String>,
}

impl Finding {
    /// Reports a check that passed.
    pub fn ok(check: &str, message: impl Into<String>) -> Self {
        Self { check: check.to_owned(), level: Level::Ok, message: message.into(), remedy: None }
    }

    /// Reports something that deserves attention.
    pub fn warning(check: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { level: Level::Warning, remedy: Some(remedy.into()), ..Self::ok(check, message) }
    }

    /// Reports something that does not work.
    pub fn failed(check: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { level: Level::Failed, ..Self::warning(check, message, remedy) }
    }
}
