//! Write concern: how many nodes a write waits for, and how many it reached.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::deserializers::parse_text_or_number;

/// How many nodes must have a write before it returns. This node always counts as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Wait {
    /// Waits only until the write is on this node's disk.
    #[default]
    Local,
    /// Waits for more than half of the members that are not removed.
    Majority,
    /// Waits for all members that are not removed.
    All,
    /// Waits for this many nodes.
    Nodes(u32),
}

impl Wait {
    /// Returns how many nodes must have the write in a cluster of the given size; at least one. If
    /// the result exceeds the cluster size, the wait cannot succeed.
    pub fn needed(self, member_count: u32) -> u32 {
        match self {
            Self::Local => 1,
            Self::Majority => member_count / 2 + 1,
            Self::All => member_count.max(1),
            Self::Nodes(n) => n.max(1),
        }
    }
}

/// The string is not `local`, `majority`, `all` or a positive number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected local, majority, all or a number of nodes, not {0:?}")]
pub struct WaitError(String);

impl FromStr for Wait {
    type Err = WaitError;

    fn from_str(text: &str) -> Result<Self, WaitError> {
        match text {
            "local" => Ok(Self::Local),
            "majority" => Ok(Self::Majority),
            "all" => Ok(Self::All),
            number => match number.parse() {
                Ok(n) if n > 0 => Ok(Self::Nodes(n)),
                _ => Err(WaitError(text.chars().take(40).collect())),
            },
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::Majority => f.write_str("majority"),
            Self::All => f.write_str("all"),
            Self::Nodes(n) => write!(f, "{n}"),
        }
    }
}

impl Serialize for Wait {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Wait {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_text_or_number(deserializer, "\"local\", \"majority\", \"all\" or a number of nodes")
    }
}

impl JsonSchema for Wait {
    fn schema_name() -> Cow<'static, str> {
        "Wait".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["string", "integer"],
            "pattern": "^(local|majority|all|[1-9][0-9]{0,8})$",
            "minimum": 1,
            "maximum": u32::MAX,
            "examples": ["majority"],
        })
    }
}

/// How many nodes a write reached while its caller waited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitOutcome {
    /// The requested number of nodes.
    pub wanted: Wait,
    /// How many nodes are known to have the write, including this one.
    pub reached: u32,
    /// The number of members that are not removed, including this one.
    pub of: u32,
    /// Whether `reached` satisfies the request.
    pub met: bool,
    /// The names of the members that have not acknowledged the write yet.
    pub missing: Vec<String>,
    /// Why members have not acknowledged the write, if known. Each entry has the member's name and
    /// what the operator can do.
    #[serde(default)]
    pub reasons: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_more_than_half() {
        assert_eq!([1, 2, 3, 4, 5].map(|total| Wait::Majority.needed(total)), [1, 2, 2, 3, 3]);
    }

    #[test]
    fn wait_needs_at_least_one_node() {
        for wait in [Wait::Local, Wait::Majority, Wait::All, Wait::Nodes(1)] {
            assert_eq!(wait.needed(0).max(1), wait.needed(0), "{wait}");
        }
    }

    #[test]
    fn wait_round_trips_through_string() {
        for wait in [Wait::Local, Wait::Majority, Wait::All, Wait::Nodes(7)] {
            assert_eq!(wait.to_string().parse(), Ok(wait));
        }
        for text in ["", "0", "-1", "some", "ALL"] {
            assert!(text.parse::<Wait>().is_err(), "{text:?}");
        }
        assert_eq!(serde_json::from_str::<Wait>("3").unwrap(), Wait::Nodes(3));
    }
}
