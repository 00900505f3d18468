//! Signed proof that two agents with the same key are running at once (duplicate identity).
//!
//! A node that receives such a proof stands down, so only a signature by its own key counts. The
//! proof includes the random number that the receiver chose at startup, so an earlier run on the
//! same host cannot have signed it.

use peerage_types::codec;
use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

/// Identifies one run of an agent. If two agents with the same key run at once, the later one must
/// stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootId {
    /// The boot counter.
    pub boot: u64,
    /// A random tie-breaker between equal boot counters.
    pub instance: u64,
}

/// Maximum size of an encoded [`DuplicateIdentityProof`], in bytes.
const BYTES_MAX: usize = 256;

/// A statement that a running agent signs for another agent with the same key, to prove that both
/// are alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicateIdentityProof {
    #[serde(rename = "o")]
    signer: BootId,
    #[serde(rename = "s")]
    signature: ByteArray<SIGNATURE_LEN>,
}

impl DuplicateIdentityProof {
    /// Signs a proof that the agent process `own` is running, addressed to the agent process
    /// `other`.
    pub fn sign(key: &Keypair, own: BootId, other: BootId) -> Self {
        let signature = ByteArray::new(key.sign(Domain::Twin, &codec::encode(&(own, other))));
        Self { signer: own, signature }
    }

    /// Whether this proof shows that another agent with the key of `node` started earlier and is
    /// still running. `own` identifies the agent process that received the proof.
    pub fn proves_earlier_duplicate(&self, node: NodeId, own: BootId) -> bool {
        let payload = codec::encode(&(self.signer, own));
        self.signer < own && node.verify(Domain::Twin, &payload, &self.signature).is_ok()
    }

    /// Encodes the proof, for use as evidence in a refusal.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a proof. Returns `None` if the input is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes, BYTES_MAX).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot_id(boot: u64, instance: u64) -> BootId {
        BootId { boot, instance }
    }

    #[test]
    fn only_fresh_proof_from_earlier_process_is_valid() {
        let key = Keypair::from_seed([1; 32]);
        let other = Keypair::from_seed([2; 32]);
        let node = key.node_id();
        let own = boot_id(7, 99);
        let proof = DuplicateIdentityProof::sign(&key, boot_id(6, 5), own);
        assert_eq!(DuplicateIdentityProof::decode(&proof.encode()), Some(proof.clone()));
        assert!(proof.proves_earlier_duplicate(node, own));

        // A replayed proof from before the node's last restart.
        assert!(!proof.proves_earlier_duplicate(node, boot_id(7, 100)));
        assert!(
            !DuplicateIdentityProof::sign(&other, boot_id(6, 5), own)
                .proves_earlier_duplicate(node, own)
        );
        // Any peer can get a node to sign a proof addressed to the node itself, so such a proof
        // must not count.
        assert!(!DuplicateIdentityProof::sign(&key, own, own).proves_earlier_duplicate(node, own));
        assert!(
            !DuplicateIdentityProof::sign(&key, boot_id(8, 1), own)
                .proves_earlier_duplicate(node, own)
        );
        let forged = DuplicateIdentityProof { signer: boot_id(5, 5), ..proof };
        assert!(!forged.proves_earlier_duplicate(node, own));
    }
}
