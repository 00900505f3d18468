//! Validation of node and cluster names.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Maximum length of a node name, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 63;

/// Maximum length of a cluster name, in characters.
pub const DATACENTER_NAME_CHARS_MAX: usize = 64;

/// An invalid node or cluster name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Not a valid node name.
    #[error(
        "{0:?} cannot name a node: use 1 to 63 letters, digits, '-', '_' or '.', the first a \
         letter or digit, without a '.' at the end or two in a row"
    )]
    Node(String),
    /// A loopback name such as `localhost`.
    #[error(
        "{0:?} is not a valid node name, because every host uses it for itself: choose a unique \
         name"
    )]
    OfEveryHost(String),
    /// An IP address, or a string that programs parse as one.
    #[error(
        "{0:?} is not a valid node name, because it looks like an address: choose a name that \
         contains a letter"
    )]
    Address(String),
    /// Not a valid cluster name.
    #[error(
        "{0:?} is not a valid cluster name: use 1 to 64 characters, without control characters"
    )]
    DataCenter(String),
}

/// Loopback host names. Compared case-insensitively with the first label, so
/// `localhost.localdomain` matches too.
const LOOPBACK_NAMES: [&str; 5] =
    ["localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"];

/// A node's name: unique in its cluster, and changeable. Case is preserved but ignored in
/// comparisons ([`is_same_name`]), as in DNS (RFC 4343). It may have several labels
/// (`web1.example.org`) and underscores, which hosts use although RFC 1123 forbids them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(String);

impl NodeName {
    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.parse::<IpAddr>().is_ok() || is_number(text) {
            return Err(NameError::Address(truncate_for_error(text)));
        }
        let fits = text.len() <= NODE_NAME_BYTES_MAX
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && !text.ends_with('.')
            && !text.contains("..");
        if !fits {
            return Err(NameError::Node(truncate_for_error(text)));
        }
        let label = text.split('.').next().unwrap_or_default();
        if LOOPBACK_NAMES.iter().any(|name| is_same_name(name, label)) {
            return Err(NameError::OfEveryHost(text.to_owned()));
        }
        Ok(Self(text.to_owned()))
    }
}

/// Whether `text` has only digits and dots. `ping 10` targets 0.0.0.10, and browsers parse URL
/// hosts the same way.
fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || c == '.')
}

/// Compares two names, ignoring ASCII case.
pub fn is_same_name(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}

impl TryFrom<String> for NodeName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> Self {
        name.0
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Trims and validates a cluster name.
pub fn datacenter_name(text: &str) -> Result<String, NameError> {
    let name = text.trim();
    let fits = !name.is_empty()
        && name.chars().count() <= DATACENTER_NAME_CHARS_MAX
        && !name.chars().any(char::is_control);
    if fits { Ok(name.to_owned()) } else { Err(NameError::DataCenter(truncate_for_error(text))) }
}

/// Truncates a string for use in an error message.
pub(super) fn truncate_for_error(text: &str) -> String {
    text.chars().take(80).collect()
}
