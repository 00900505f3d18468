//! Newtypes for byte-array IDs, so that one kind of ID cannot be passed as another.
//!
//! All IDs print as lowercase hex: in full with `Display`, and as their first eight digits with
//! `short()`. They serialize as hex in JSON and as bytes in MessagePack.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use sha2::{Digest, Sha256};

/// A string is not a valid ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an ID of {expected} hex digits, not {found:?}")]
pub struct IdError {
    /// The expected number of hex digits.
    pub expected: usize,
    /// The input, truncated to 80 characters.
    pub found: String,
}

macro_rules! byte_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// The length of the ID in bytes.
            pub const LEN: usize = $len;

            /// Returns the first eight hex digits, for display only. They are too short to identify
            /// an ID reliably.
            pub fn short(&self) -> String {
                data_encoding::HEXLOWER.encode(&self.0[..4])
            }

            /// Returns the ID's bytes.
            pub const fn as_bytes(&self) -> &[u8; $len] {
                &self.0
            }
        }

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare_ids(&self.0, &other.0)
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.short())
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();
                let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
                bytes.map(Self).ok_or_else(|| IdError {
                    expected: $len * 2,
                    found: text.chars().take(80).collect(),
                })
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Id;
                impl Visitor<'_> for Id {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        write!(f, "{} bytes, or twice as many hex digits", $len)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(E::custom)
                    }

                    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<$name, E> {
                        bytes
                            .try_into()
                            .map($name)
                            .map_err(|_| E::invalid_length(bytes.len(), &self))
                    }
                }
                if deserializer.is_human_readable() {
                    deserializer.deserialize_str(Id)
                } else {
                    deserializer.deserialize_bytes(Id)
                }
            }
        }
    };
}

byte_id!(
    /// The ID of a node: its Ed25519 public key (RFC 8032). Unlike the node's name, it stays the
    /// same for as long as the node keeps its identity.
    NodeId,
    32
);

byte_id!(
    /// The ID of a cluster. Nodes compare this rather than the name, which can change and need not
    /// be unique.
    DataCenterId,
    16
);

impl DataCenterId {
    /// Derives the ID of the cluster that `founder` creates at `at_ms` (milliseconds since the Unix
    /// epoch). The cluster ID is a hash that includes the creator's ID, so no other node can claim
    /// to have created the cluster.
    pub fn founded(founder: &NodeId, at_ms: u64) -> Self {
        let hash =
            Sha256::new().chain_update(founder.0).chain_update(at_ms.to_be_bytes()).finalize();
        Self(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
    }
}

byte_id!(
    /// The random ID of a user. Permissions refer to users by ID, because names can change.
    UserId,
    16
);

byte_id!(
    /// The random ID of a user group.
    GroupId,
    16
);

byte_id!(
    /// The random ID of a pool of guests.
    PoolId,
    16
);

byte_id!(
    /// The random ID of a custom role.
    RoleId,
    16
);

byte_id!(
    /// The random ID of a permission entry.
    GrantId,
    16
);

byte_id!(
    /// The random ID of an API token. It is part of the token string, and is not secret.
    TokenId,
    16
);

byte_id!(
    /// The random ID of a login session.
    SessionId,
    16
);

byte_id!(
    /// The ID of an invitation: the public key that is derived from the secret in its join token.
    InviteId,
    32
);

/// Compares IDs bytewise. Checks the first byte and then equality, which avoids calling `memcmp` in
/// the common cases. This is a hot path, because most map keys contain IDs.
#[inline]
fn compare_ids<const LEN: usize>(one: &[u8; LEN], other: &[u8; LEN]) -> Ordering {
    one[0].cmp(&other[0]).then_with(|| if one == other { Ordering::Equal } else { one.cmp(other) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_as_text_json_and_bytes() {
        let id = NodeId([7; 32]);
        assert_eq!(id.to_string().parse::<NodeId>().unwrap(), id);
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!(json.len(), 66);
        assert_eq!(serde_json::from_str::<NodeId>(&json).unwrap(), id);
        let bytes = rmp_serde::to_vec_named(&id).unwrap();
        assert_eq!(bytes.len(), 34);
        assert_eq!(rmp_serde::from_slice::<NodeId>(&bytes).unwrap(), id);
    }

    #[test]
    fn wrong_length_is_reported() {
        let error = "abcd".parse::<DataCenterId>().unwrap_err();
        assert_eq!(error.to_string(), "expected an ID of 32 hex digits, not \"abcd\"");
        assert!(rmp_serde::from_slice::<NodeId>(&[0xc4, 2, 1, 2]).is_err());
    }
}
