//! Gives the hardware values their form as text.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::ValueError;

/// How a list without entries is written.
pub(super) const NONE: &str = "none";

/// Parses the name that a variant of an enum has in JSON.
pub(super) fn parse_variant<T: DeserializeOwned>(text: &str) -> Result<T, ValueError> {
    serde_json::from_value(Value::from(text)).map_err(|_| ValueError::Choice(shorten(text)))
}

/// Returns the name that a variant of an enum has in JSON.
pub(super) fn variant_name(variant: impl Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(Value::String(name)) => name,
        _ => String::new(),
    }
}

/// Returns as much of a user's text as an error repeats.
pub(super) fn shorten(text: &str) -> String {
    format!("{text:.40}")
}

/// Returns the entries of a list. Proxmox VE separates CPU flags with semicolons.
pub(super) fn split_list(text: &str) -> Vec<&str> {
    if text.trim() == NONE {
        return Vec::new();
    }
    text.split([',', ';']).map(str::trim).collect()
}

pub(super) fn join_list(entries: impl IntoIterator<Item = String>) -> String {
    let entries: Vec<String> = entries.into_iter().collect();
    if entries.is_empty() { NONE.to_owned() } else { entries.join(",") }
}

/// Implements `FromStr` and `Display` for enums, with the names that their variants have in JSON.
macro_rules! text_from_json {
    ($($name:ty),* $(,)?) => {$(
        impl std::str::FromStr for $name {
            type Err = super::error::ValueError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                super::text::parse_variant(text)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&super::text::variant_name(self))
            }
        }
    )*};
}

/// Makes types a string in JSON, which their `FromStr` and `Display` convert.
macro_rules! json_from_text {
    ($($name:ty),* $(,)?) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(input)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }

        impl schemars::JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                <String as schemars::JsonSchema>::json_schema(generator)
            }
        }
    )*};
}

pub(super) use {json_from_text, text_from_json};
