//! QUIC connection ids: a random nonce plus a MAC tag, so that the node recognizes its ids across
//! restarts.
//!
//! A packet with a valid but unused id is answered with that id's stateless-reset token, which
//! could kill a later connection with the same id (RFC 9000, section 21.11). The ids must therefore
//! be unforgeable and too numerous to collect. quinn's `HashedConnectionIdGenerator` has only 2^24
//! ids, and its tag can be forged.

use std::time::Duration;

use aws_lc_rs::hmac;
use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid};

/// Length of an id, the same as quinn's default. The bytes after the nonce are the tag.
const ID_BYTES: usize = 8;
const NONCE_BYTES: usize = 5;

/// The start of the first connection id of a bulk connection. The server must choose its windows
/// before it learns the ALPN protocol. This grants nothing: a caller's limits stay small until its
/// hello is accepted.
const BULK_PREFIX: &[u8; 4] = b"bulk";

/// Returns the random id with which a client opens a bulk connection.
pub(crate) fn initial_bulk_id() -> ConnectionId {
    ConnectionId::new(&[&BULK_PREFIX[..], &rand::random::<[u8; 16]>()].concat())
}

pub(crate) fn is_initial_bulk_id(id: &ConnectionId) -> bool {
    id.starts_with(BULK_PREFIX)
}

/// Generates and validates connection ids. A guessed id is valid with probability 2^-24.
#[derive(Clone)]
pub(super) struct ConnectionIds(hmac::Key);

impl ConnectionIds {
    /// Creates a generator keyed by the node's secret.
    pub(super) fn new(secret: &[u8; 32]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    fn id_for_nonce(&self, nonce: &[u8; NONCE_BYTES]) -> ConnectionId {
        let tag = hmac::sign(&self.0, nonce);
        ConnectionId::new(&[nonce, &tag.as_ref()[..ID_BYTES - NONCE_BYTES]].concat())
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.id_for_nonce(&rand::random())
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let nonce = id.first_chunk().ok_or(InvalidCid)?;
        if self.id_for_nonce(nonce) == *id { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_ids_are_valid_after_a_restart() {
        let later = ConnectionIds::new(&[1; 32]);
        let other = ConnectionIds::new(&[2; 32]);
        assert!(later.validate(&ConnectionIds::new(&[1; 32]).generate_cid()).is_ok());
        let id = later.id_for_nonce(&[7; NONCE_BYTES]);
        assert!(id.len() == later.cid_len() && other.validate(&id).is_err());
        for at in 0..ID_BYTES {
            let mut changed = id;
            changed[at] ^= 1;
            assert!(later.validate(&changed).is_err(), "byte {at} is changed");
            assert!(later.validate(&ConnectionId::new(&id[..at])).is_err(), "{at} bytes");
        }
    }
}
