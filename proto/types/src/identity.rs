//! Node keys and Ed25519 signatures (RFC 8032).
//!
//! Signatures are domain-separated: each covers a tag for the kind of data, so that it cannot be
//! reused for another kind.

use std::fmt;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

use crate::id::{InviteId, NodeId};

/// The kind of data that a signature covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Domain {
    /// A replica change, signed by the node that wrote it.
    Change,
    /// The terms of an invitation, signed by the node that issued it.
    Invite,
    /// A joining node's proof that it holds the invitation, signed with the invitation's key.
    Joining,
    /// A session ticket, signed by the node on which the user logged in.
    Ticket,
    /// An agent's statement that another agent is running with the same key (duplicate identity).
    Twin,
    /// The leave message of a node whose agent is stopping.
    Goodbye,
    /// Node metadata, signed by the node that it describes.
    Vitals,
    /// A member's acknowledgement of a garbage-collection round.
    Cut,
    /// A node's list of its guests (VMs and containers), signed for the nodes that keep a copy.
    Guests,
    /// The tags, pool and permissions in the backup of a guest, signed by the node that made it.
    GuestBackup,
    /// A node's resource record.
    Resources,
    /// The copy of a node's recent tasks.
    Tasks,
}

impl Domain {
    /// Returns the tag that is prepended to the signed bytes. All tags have the same length, so no
    /// two domains overlap.
    const fn tag(self) -> &'static [u8; 16] {
        match self {
            Self::Change => b"peerage change 1",
            Self::Invite => b"peerage invite 1",
            Self::Joining => b"peerage join   1",
            Self::Ticket => b"peerage ticket 1",
            Self::Twin => b"peerage twin   1",
            Self::Goodbye => b"peerage bye    1",
            Self::Vitals => b"peerage vitals 1",
            Self::Cut => b"peerage cut    1",
            Self::Guests => b"peerage guests 1",
            Self::GuestBackup => b"peerage backup 1",
            Self::Resources => b"peerage usage  1",
            Self::Tasks => b"peerage tasks  1",
        }
    }
}

/// The length of a signature in bytes.
pub const SIGNATURE_LEN: usize = 64;

/// The data was signed with a different key, or was tampered with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the signature does not verify")]
pub struct SignatureError;

/// An Ed25519 key pair. The private key is exposed only through [`Keypair::seed`], and is zeroized
/// on drop.
#[derive(Clone)]
pub struct Keypair {
    key: SigningKey,
}

impl Keypair {
    /// Derives a key pair from 32 random bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self { key: SigningKey::from_bytes(&seed) }
    }

    /// Returns the secret seed that [`Keypair::from_seed`] takes, for the key file, the Join
    /// Information and the TLS stack.
    pub fn seed(&self) -> [u8; 32] {
        self.key.to_bytes()
    }

    /// Returns the public key as a node ID.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.key.verifying_key().to_bytes())
    }

    /// Returns the public key as an invitation ID.
    pub fn invite_id(&self) -> InviteId {
        InviteId(self.key.verifying_key().to_bytes())
    }

    /// Signs `bytes` in the given domain.
    pub fn sign(&self, domain: Domain, bytes: &[u8]) -> [u8; SIGNATURE_LEN] {
        self.key.sign(&with_domain_tag(domain, bytes)).to_bytes()
    }
}

impl fmt::Debug for Keypair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keypair({})", self.node_id().short())
    }
}

impl NodeId {
    /// Verifies that this node signed `bytes` in the given domain.
    ///
    /// # Errors
    /// [`SignatureError`] if it did not, or if the ID is not a curve point or has small order.
    pub fn verify(
        &self,
        domain: Domain,
        bytes: &[u8],
        signature: &[u8; SIGNATURE_LEN],
    ) -> Result<(), SignatureError> {
        verify_signature(&self.0, domain, bytes, signature)
    }
}

impl InviteId {
    /// Verifies that `bytes` were signed in the given domain with this invitation's key.
    pub fn verify(
        &self,
        domain: Domain,
        bytes: &[u8],
        signature: &[u8; SIGNATURE_LEN],
    ) -> Result<(), SignatureError> {
        verify_signature(&self.0, domain, bytes, signature)
    }
}

fn with_domain_tag(domain: Domain, bytes: &[u8]) -> Vec<u8> {
    [domain.tag(), bytes].concat()
}

/// Verifies an Ed25519 signature in strict mode, which rejects malleable signatures, so that all
/// nodes reach the same result.
fn verify_signature(
    public: &[u8; 32],
    domain: Domain,
    bytes: &[u8],
    signature: &[u8; SIGNATURE_LEN],
) -> Result<(), SignatureError> {
    let key = VerifyingKey::from_bytes(public).map_err(|_| SignatureError)?;
    key.verify_strict(&with_domain_tag(domain, bytes), &Signature::from_bytes(signature))
        .map_err(|_| SignatureError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_bound_to_bytes_domain_and_signer() {
        let mine = Keypair::from_seed([1; 32]);
        let other = Keypair::from_seed([2; 32]);
        let signature = mine.sign(Domain::Change, b"nas1");
        assert_eq!(mine.node_id().verify(Domain::Change, b"nas1", &signature), Ok(()));
        assert_eq!(mine.node_id().verify(Domain::Change, b"nas2", &signature), Err(SignatureError));
        assert_eq!(mine.node_id().verify(Domain::Invite, b"nas1", &signature), Err(SignatureError));
        assert_eq!(
            other.node_id().verify(Domain::Change, b"nas1", &signature),
            Err(SignatureError)
        );
    }

    #[test]
    fn debug_output_hides_the_private_key() {
        let key = Keypair::from_seed([3; 32]);
        assert!(!format!("{key:?}").contains("0303"));
        assert_eq!(Keypair::from_seed(key.seed()).node_id(), key.node_id());
    }
}
