//! The effects on VMs that an operation on a node or on tags reports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of an operation, with its effects on VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}")]
pub struct WithVmWarnings<T> {
    /// The result.
    #[serde(flatten)]
    pub result: T,
    /// The VMs, backup jobs and permissions that the operation has affected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vm_warnings: Vec<String>,
}
