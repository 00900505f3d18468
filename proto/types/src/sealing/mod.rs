//! Sealing: encrypts a value bound to its location, and wraps the encryption key for individual
//! nodes.
//!
//! `peerage_cluster::secrets` decides which keys exist and which nodes get them. The hidden methods
//! that wrap and unwrap keys are public only for that module and for the replica.

mod envelope;
mod keys;
mod sealed;

pub use envelope::Envelope;
pub use keys::{Keyring, SealingId, SealingKey};
pub use sealed::{EpochId, EpochKey, MARK, SecretLocation, epoch_of, is_sealed};
