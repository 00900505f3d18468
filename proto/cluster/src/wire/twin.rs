//! The word by which a start of an agent shows another one with its key that both are alive.
//!
//! A node that is told so puts itself aside, so nobody else's word counts. The start that is told
//! drew a number at random when it began, and the word names it: a former start of the same host,
//! which ended before that, cannot have signed it.

use peerage_types::codec;
use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use super::Start;

/// How long an encoded [`TwinWord`] may be.
const BYTES_MAX: usize = 256;

/// What a start of an agent signs to show that it lives beside another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinWord {
    #[serde(rename = "o")]
    own: Start,
    #[serde(rename = "s")]
    signature: ByteArray<SIGNATURE_LEN>,
}

impl TwinWord {
    /// The word of the start `own` to the start `other` of an agent with the same key.
    pub fn sign(key: &Keypair, own: Start, other: Start) -> Self {
        let signature = ByteArray::new(key.sign(Domain::Twin, &codec::encode(&(own, other))));
        Self { own, signature }
    }

    /// Whether it shows the start `own` of `node` that another one, which began before it, is alive.
    pub fn puts_aside(&self, node: NodeId, own: Start) -> bool {
        let said = codec::encode(&(self.own, own));
        self.own < own && node.verify(Domain::Twin, &said, &self.signature).is_ok()
    }

    /// The binary form, as evidence of a refusal.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form; `None` for other bytes.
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

        // What the node itself said before its last start, passed on by somebody else.
        assert!(!word.puts_aside(node, start(7, 100)));
        assert!(!TwinWord::sign(&other, start(6, 5), own).puts_aside(node, own));
        // Anybody may ask a node for its word to any start, also to its own.
        assert!(!TwinWord::sign(&key, own, own).puts_aside(node, own));
        assert!(!TwinWord::sign(&key, start(8, 1), own).puts_aside(node, own));
        let forged = TwinWord { own: start(5, 5), ..word };
        assert!(!forged.puts_aside(node, own));
    }
}
