//! The terms of an invitation, signed by its issuer.

use std::sync::Arc;

use peerage_types::address::{self, Address};
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{DataCenterId, InviteId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};

use super::TokenError;

/// Maximum size in bytes of the encoded terms, and of a short-format token's content.
pub const TERMS_BYTES_MAX: usize = 4 * 1024;

/// Maximum number of seeds (members that a joining node can contact) listed in an invitation.
pub const SEEDS_MAX: usize = 5;

/// An existing member that a joining node can contact to be admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// This member's public key. The node that answers at `addresses` must prove that it holds the
    /// private key.
    pub node: NodeId,
    /// This member's addresses when the invitation was issued.
    #[serde(deserialize_with = "address::deserialize_known_addresses")]
    pub addresses: Vec<Address>,
}

/// The signed content of an invitation: the cluster, the members to contact, and the limits on its
/// use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The cluster ID.
    pub datacenter: DataCenterId,
    /// The cluster name when the invitation was issued.
    pub datacenter_name: String,
    /// The member that issued the invitation.
    pub issuer: NodeId,
    /// The issuer's name.
    pub issuer_name: String,
    /// The invitation ID: the public half of the key derived from its secret.
    pub invite: InviteId,
    /// The members that a joining node can contact.
    pub seeds: Vec<Seed>,
    /// Start of validity, in milliseconds since the Unix epoch.
    pub issued_ms: u64,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Maximum number of nodes admitted, or `None` for unlimited.
    #[serde(default)]
    pub uses: Option<u32>,
    /// A pattern with `*` and `?` that the joiner's name must match.
    #[serde(default)]
    pub node_name: Option<String>,
    /// Whether the issuer must confirm each admission.
    #[serde(default)]
    pub strict: bool,
}

impl Terms {
    /// Returns whether the encoded terms fit in [`TERMS_BYTES_MAX`]. No node accepts longer ones.
    pub fn fit(&self) -> bool {
        codec::encode(self).len() <= TERMS_BYTES_MAX
    }

    /// Returns whether `member` must query other members before it admits a node with this
    /// invitation. It must if the invitation has a use limit, or is strict and was issued by
    /// another node. The query precedes each admission, so such admissions are not batched.
    pub fn needs_usage_query(&self, member: NodeId) -> bool {
        self.uses.is_some() || (self.strict && self.issuer != member)
    }
}

/// Terms with their issuer's signature: what the joiner presents, without the secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    pub(super) terms: Terms,
    pub(super) body: Arc<[u8]>,
    pub(super) signature: [u8; SIGNATURE_LEN],
}

impl Invitation {
    /// Signs `terms` with their issuer's key.
    pub fn issue(terms: Terms, issuer: &Keypair) -> Self {
        debug_assert_eq!(terms.issuer, issuer.node_id());
        let body = codec::encode(&terms);
        let signature = issuer.sign(Domain::Invite, &body);
        Self { terms, body: body.into(), signature }
    }

    /// Decodes terms and verifies their issuer's signature.
    ///
    /// # Errors
    /// [`TokenError::Damaged`] if they are malformed, [`TokenError::Forged`] if the signature does
    /// not match.
    pub fn verify(body: &[u8], signature: &[u8; SIGNATURE_LEN]) -> Result<Self, TokenError> {
        let terms: Terms = codec::decode(body, TERMS_BYTES_MAX).map_err(|error| match error {
            DecodeError::Unknown(_) => TokenError::Version,
            _ => TokenError::Damaged,
        })?;
        if terms.seeds.len() > SEEDS_MAX {
            return Err(TokenError::Damaged);
        }
        let checked = terms.issuer.verify(Domain::Invite, body, signature);
        checked.map_err(|_| TokenError::Forged)?;
        Ok(Self { terms, body: body.into(), signature: *signature })
    }

    /// The terms.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The bytes that the issuer signed.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The issuer's signature.
    pub fn signature(&self) -> &[u8; SIGNATURE_LEN] {
        &self.signature
    }
}
