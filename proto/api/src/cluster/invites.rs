//! Invitations to the cluster, and the Join Information that carries them.

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
pub use peerage_cluster::invitation::{Progress, progress, without_command};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    JsonResponse, Listed, Method, Named, Operation, READ_TIMEOUT, Recording, Restricted, Span,
    deserialize_flag,
};

/// How many nodes an invitation admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uses {
    /// At most this many nodes.
    AtMost(NonZeroU32),
    /// Any number, as long as the invitation is valid.
    Any,
}

/// Defaults to a single use: a token is exposed in shell history and process lists, so it must be
/// worthless once used.
impl Default for Uses {
    fn default() -> Self {
        Self::AtMost(NonZeroU32::MIN)
    }
}

impl Uses {
    /// Returns the limit, or `None` if unlimited.
    pub fn at_most(self) -> Option<u32> {
        match self {
            Self::AtMost(number) => Some(number.get()),
            Self::Any => None,
        }
    }

    /// Returns whether the token remains valid after its first use.
    pub fn is_reusable(self) -> bool {
        self != Self::default()
    }
}

/// The string is neither `any` nor a positive number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a number of nodes (at least 1) or \"any\", not {0:?}")]
pub struct UsesError(String);

impl FromStr for Uses {
    type Err = UsesError;

    fn from_str(text: &str) -> Result<Self, UsesError> {
        match text {
            "any" => Ok(Self::Any),
            number => match number.parse() {
                Ok(number) => Ok(Self::AtMost(number)),
                Err(_) => Err(UsesError(text.chars().take(40).collect())),
            },
        }
    }
}

impl fmt::Display for Uses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(number) => write!(f, "{number}"),
            Self::Any => f.write_str("any"),
        }
    }
}

/// Serializes as a number or `"any"`.
impl Serialize for Uses {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::AtMost(number) => serializer.serialize_u32(number.get()),
            Self::Any => serializer.serialize_str("any"),
        }
    }
}

/// Accepts a number, a string, or `null` for the default.
impl<'de> Deserialize<'de> for Uses {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Number;
        impl Visitor<'_> for Number {
            type Value = Uses;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number of nodes (at least 1), or \"any\"")
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Uses, E> {
                let fits = u32::try_from(number).ok().and_then(NonZeroU32::new);
                fits.map(Uses::AtMost)
                    .ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(number), &self))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Uses, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_unit<E: de::Error>(self) -> Result<Uses, E> {
                Ok(Uses::default())
            }
        }
        deserializer.deserialize_any(Number)
    }
}

impl JsonSchema for Uses {
    fn schema_name() -> Cow<'static, str> {
        "Uses".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["integer", "string", "null"],
            "pattern": "^(any|[1-9][0-9]{0,8})$",
            "minimum": 1,
            "maximum": u32::MAX,
        })
    }
}

/// Creates an invitation and returns its Join Information.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CreateInvite {
    /// How long the invitation is valid; `None` is one day.
    pub ttl: Option<Span>,
    /// How many nodes the invitation admits; the default is one.
    pub uses: Uses,
    /// A pattern with `*` and `?` that the names of the admitted nodes must match; `None` is any
    /// name.
    pub node_name: Option<String>,
    /// Whether this node must confirm each admission, so that `uses` is enforced even during a
    /// partition.
    #[serde(deserialize_with = "deserialize_flag")]
    pub strict: bool,
    /// Whether to omit the secret from the token and return it separately, as a password.
    #[serde(deserialize_with = "deserialize_flag")]
    pub no_secret: bool,
}

impl Operation for CreateInvite {
    type Answer = JsonResponse<CreatedInvite>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "invites";
    const PRIVILEGE: Privilege = Privilege::MemberInvite;
    const TASK: Recording = Recording::As("invite.create");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A new invitation. Its secret is returned only in this response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedInvite {
    /// The Join Information: the string to paste.
    pub token: String,
    /// The invitation's id, as shown in the list.
    pub id: String,
    /// When the invitation expires, as RFC 3339.
    pub expires: String,
    /// The secret, if the token does not contain it.
    pub password: Option<String>,
    /// The command to paste on the joining host. It includes the token only if that is single-use.
    /// Otherwise it prompts for the token, because other users can see command arguments.
    pub command: String,
    /// How many nodes the invitation admits; `None` is unlimited.
    #[serde(default)]
    pub uses: Option<u32>,
    /// Reasons why joining with this token could fail, for example that some addresses did not fit
    /// into the token, or that it works only on this host.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Lists the invitations, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListInvites {}

impl Operation for ListInvites {
    type Answer = Listed<Invite>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "invites";
    const PRIVILEGE: Privilege = Privilege::MemberAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// An invitation, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Invite {
    /// The invitation's id.
    pub id: String,
    /// The name of the node that created the invitation.
    pub issuer: String,
    /// When the invitation was created, as RFC 3339; `None` if this node has received only records
    /// of its use.
    pub created: Option<String>,
    /// When the invitation expires, as RFC 3339; `None` if this node has received only records of
    /// its use.
    pub expires: Option<String>,
    /// How many nodes the invitation admits; `None` is unlimited.
    pub uses: Option<u32>,
    /// How many nodes the invitation has admitted.
    pub used: u32,
    /// The pattern of allowed node names; `None` allows any.
    pub node_name: Option<String>,
    /// `open`, `expired`, `used up`, `revoked`, or a value from a newer version.
    pub state: String,
}

impl Restricted for Invite {
    fn requirement(&self) -> Option<Requirement<'_>> {
        // The privilege to list invitations covers all of them, so no per-item check is needed.
        None
    }
}

/// Revokes an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeInvite {
    /// The invitation's id, or a unique prefix of it.
    pub id: String,
}

impl Operation for RevokeInvite {
    type Answer = JsonResponse<Invite>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "invites/{id}";
    const PRIVILEGE: Privilege = Privilege::MemberInvite;
    const TASK: Recording = Recording::As("invite.revoke");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Decodes Join Information without using it or contacting another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Inspect {
    /// The Join Information.
    pub token: String,
}

impl Operation for Inspect {
    type Answer = JsonResponse<Inspection>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "inspect";
    const PRIVILEGE: Privilege = Privilege::DataCenterAudit;
    const TASK: Recording = Recording::Never;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    /// Uses the read timeout. The method is POST only to keep the token out of URLs, which end up
    /// in logs.
    fn timeout(&self) -> Duration {
        READ_TIMEOUT
    }
}

/// The decoded contents of Join Information.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Inspection {
    /// The cluster that the invitation is for.
    pub datacenter: Named,
    /// The name of the issuing node, or its id if the name is unknown.
    pub issuer: String,
    /// The members that the joining node will contact, in order.
    pub seeds: Vec<Seed>,
    /// When the invitation expires, as RFC 3339.
    pub expires: String,
    /// How many nodes the invitation admits; `None` is unlimited.
    pub uses: Option<u32>,
    /// The pattern of allowed node names; `None` allows any.
    pub node_name: Option<String>,
    /// Whether the issuer must confirm each admission.
    pub strict: bool,
    /// Whether the token contains its secret. If not, joining also requires the password.
    pub secret: bool,
    /// Whether the token is usable, as far as this node can determine locally.
    pub valid: bool,
    /// Why the token cannot be used.
    pub message: Option<String>,
    /// Whether this node is already a member of that cluster. If so, a join only reconnects to the
    /// seeds (like `reconnect`), and the invitation need not be valid any more.
    #[serde(default)]
    pub already: bool,
}

/// A member that a joining node can ask for admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Seed {
    /// The member's full id.
    pub id: String,
    /// The member's addresses.
    pub addresses: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn uses_parses_number_or_any_and_defaults_to_one() {
        let read = |body| serde_json::from_value::<CreateInvite>(body).map(|i| i.uses.at_most());
        for (body, uses) in [
            (json!({}), Some(1)),
            (json!({"uses": null}), Some(1)),
            (json!({"uses": 4_294_967_295_u32}), Some(u32::MAX)),
            (json!({"uses": "7"}), Some(7)),
            (json!({"uses": "any"}), None),
        ] {
            assert_eq!(read(body.clone()).unwrap(), uses, "{body}");
        }
        for invalid in [json!(0), json!("0"), json!("all"), json!(-1), json!(4_294_967_296_u64)] {
            let error = read(json!({ "uses": invalid })).unwrap_err().to_string();
            assert!(error.contains("a number of nodes (at least 1)"), "{error}");
        }
        for uses in [Uses::Any, Uses::default()] {
            assert_eq!(uses.to_string().parse(), Ok(uses));
            assert_eq!(serde_json::from_value::<Uses>(json!(uses)).unwrap(), uses);
        }
    }
}
