//! The name by which rules refer to a definition.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::FirewallError;

const NAME_BYTES_MAX: usize = 64;

/// Implements the conversions with which serde stores a type as its text.
macro_rules! convert_as_text {
    ($($name:ty),*) => {$(
        impl TryFrom<String> for $name {
            type Error = FirewallError;

            fn try_from(text: String) -> Result<Self, FirewallError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}
pub(crate) use convert_as_text;

convert_as_text!(Name);

/// The name of a group, a set or a service, in lowercase.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(rename = "FirewallName", with = "String")]
pub struct Name(String);

impl Name {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = FirewallError;

    fn from_str(text: &str) -> Result<Self, FirewallError> {
        let is_valid = text.len() <= NAME_BYTES_MAX
            && text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if !is_valid {
            return Err(FirewallError::Name(text.to_owned()));
        }
        Ok(Self(text.to_ascii_lowercase()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
