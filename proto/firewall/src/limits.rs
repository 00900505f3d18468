//! The kinds of list, and how long each may be.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of services, and of peers, in one rule.
pub(crate) const ENTRIES_MAX: usize = 64;

pub(crate) const COMMENT_BYTES_MAX: usize = 200;

/// Maximum number of rules in one list.
pub(crate) const RULES_MAX: usize = 500;

/// A kind of thing that rules refer to by name.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FirewallDefinitionKind")]
pub enum DefinitionKind {
    /// A list of rules.
    Group,
    /// A list of addresses and networks.
    Set,
    /// A list of ports.
    Service,
}

impl DefinitionKind {
    pub(crate) fn entries_max(self) -> usize {
        match self {
            Self::Group => RULES_MAX,
            Self::Set => 20_000,
            Self::Service => 256,
        }
    }
}

impl fmt::Display for DefinitionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Group => "group",
            Self::Set => "set",
            Self::Service => "service",
        })
    }
}
