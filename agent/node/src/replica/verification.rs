//! Verifies the signatures of changes from a peer, within the rate limits of
//! [`ChangeVerifier`](super::verify::ChangeVerifier).

use std::sync::PoisonError;

use peerage_crdt::sync::verify_changes_cached;
use peerage_crdt::{Dot, Replica, SignedChange, UnverifiedHeader};
use peerage_types::id::NodeId;
use serde_bytes::ByteBuf;

use super::error::SyncError;
use super::handle::ReplicaHandle;

/// Maximum number of changes verified on the calling thread. The changes of one commit share a
/// signature, so for this many it is faster than a handoff to another thread.
pub(super) const INLINE_VERIFY_MAX: usize = 64;

/// The changes received from a peer, after verification.
#[derive(Debug, Default)]
pub(super) struct VerifiedChanges {
    /// The ids of all received changes, including those already on disk.
    pub(super) dots: Vec<Dot>,
    /// The verified changes that were not already on disk.
    pub(super) new: Vec<SignedChange>,
}

impl ReplicaHandle {
    /// Verifies changes from a peer, skipping those that are already on disk.
    ///
    /// # Errors
    /// [`SyncError`] if the peer is faulty or malicious. None of the changes is accepted.
    pub(super) async fn verify_new_changes(
        &self,
        peer: NodeId,
        changes: Vec<ByteBuf>,
    ) -> Result<VerifiedChanges, SyncError> {
        let bucket = self.verifier.bucket_for(peer);
        let mut bucket = bucket.lock().await;
        let is_light_sender = self.verifier.acquire_tokens(&mut bucket, changes.len()).await;
        if is_light_sender && changes.len() <= INLINE_VERIFY_MAX {
            let mut signature_cache =
                self.verifier.signature_cache.lock().unwrap_or_else(PoisonError::into_inner);
            let new = verify_changes_cached(&changes, &mut signature_cache)?;
            return Ok(VerifiedChanges {
                dots: new.iter().map(|change| change.dot).collect(),
                new,
            });
        }

        let lookup = self.query_durable_state(move |replica| {
            // An honest peer sends changes in order. If the first and last are new, so are the
            // rest, and the duplicate lookup can be skipped.
            let mut ends = changes.first().into_iter().chain(changes.last());
            if is_light_sender && ends.all(|bytes| stored_header(replica, bytes).is_none()) {
                return (Vec::new(), changes);
            }
            let mut known = Vec::new();
            let mut rest = Vec::new();
            for bytes in changes {
                match stored_header(replica, &bytes) {
                    Some(header) => known.push(header.dot),
                    None => rest.push(bytes),
                }
            }
            (known, rest)
        });
        let (mut dots, rest) = lookup.await?;
        let new = self.verifier.verify_in_chunks(rest).await?;
        dots.extend(new.iter().map(|change| change.dot));
        Ok(VerifiedChanges { dots, new })
    }

    /// Verifies all changes from a peer.
    ///
    /// # Errors
    /// As for [`verify_new_changes`](Self::verify_new_changes).
    pub(super) async fn verify_all_changes(
        &self,
        peer: NodeId,
        changes: Vec<ByteBuf>,
    ) -> Result<Vec<SignedChange>, SyncError> {
        let bucket = self.verifier.bucket_for(peer);
        let mut bucket = bucket.lock().await;
        let _ = self.verifier.acquire_tokens(&mut bucket, changes.len()).await;
        self.verifier.verify_in_chunks(changes).await
    }
}

/// Returns the header of an encoded change, if the replica has stored that change.
fn stored_header(replica: &Replica, bytes: &[u8]) -> Option<UnverifiedHeader> {
    UnverifiedHeader::peek(bytes).filter(|header| replica.has_stored(header))
}
