//! Sealing: how a value is encrypted for its place, and how the key for that is wrapped for a node.
//!
//! Which keys there are, and who gets them, is decided in `peerage_cluster::secrets`. The hidden
//! methods that wrap and unwrap keys are public only for that module and for the replica.

mod envelope;
mod keys;
mod sealed;

pub use envelope::Envelope;
pub use keys::{Keyring, SealingId, SealingKey};
pub use sealed::{EpochId, EpochKey, MARK, Place, epoch_of, is_sealed};
