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

use super::Start;

/// Maximum size of an encoded [`TwinWord`], in bytes.
const BYTES_MAX: usize = 256;

/// A statement that a running agent signs for another agent with the same key, to prove that both
/// are alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinWord {
    #[serde(rename = "o")]
    own: Start,
    #[serde(rename = "s")]
    signature: ByteArray<SIGNATURE_LEN>,
}

impl TwinWord {
    /// Signs a proof from the run `own` to the run `other`.
    pub fn sign(key: &Keypair, own: Start, other: Start) -> Self {
        let signature = ByteArray::new(key.sign(Domain::Twin, &codec::encode(&(own, other))));
        Self { own, signature }
    }

    /// Whether this proves to the run `own` of `node` that an earlier-started agent with its key is
    /// still alive.
    pub fn puts_aside(&self, node: NodeId, own: Start) -> bool {
        let said = codec::encode(&(self.own, own));
        self.own < own && node.verify(Domain::Twin, &said, &self.signature).is_ok()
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

    fn start(boot: u64, instance: u64) -> Start {
        Start { boot, instance }
    }

    #[test]
    fn only_an_earlier_start_with_the_key_that_knows_this_one_puts_it_aside() {
        let (key, other) = (Keypair::from_seed([1; 32]), Keypair::from_seed([2; 32]));
        let (node, own) = (key.node_id(), start(7, 99));
        let word = TwinWord::sign(&key, start(6, 5), own);
        assert_eq!(TwinWord::decode(&word.encode()), Some(word.clone()));
        assert!(word.puts_aside(node, own));

        // A replayed proof from before the node's last restart.
        assert!(!word.puts_aside(node, start(7, 100)));
        assert!(!TwinWord::sign(&other, start(6, 5), own).puts_aside(node, own));
        // Anyone can ask a node to sign a proof for any boot ID, including its own.
        assert!(!TwinWord::sign(&key, own, own).puts_aside(node, own));
        assert!(!TwinWord::sign(&key, start(8, 1), own).puts_aside(node, own));
        let forged = TwinWord { own: start(5, 5), ..word };
        assert!(!forged.puts_aside(node, own));
    }
}
