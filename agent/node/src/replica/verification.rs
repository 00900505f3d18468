//! Verifies the signatures of changes from a peer, within the rate limits of [`intake`](super::intake).

use std::sync::PoisonError;

use peerage_crdt::sync::verified_after;
use peerage_crdt::{Dot, Glance, Replica, SignedChange};
use peerage_types::id::NodeId;
use serde_bytes::ByteBuf;

use super::error::SyncError;
use super::handle::ReplicaHandle;

/// Maximum number of changes verified inline. The changes of one commit share a signature, so this
/// is faster than a handoff to another thread.
pub(super) const FEW: usize = 64;

/// The changes received from a peer, after verification.
#[derive(Debug, Default)]
pub(super) struct Brought {
    /// The dots of all received changes.
    pub(super) dots: Vec<Dot>,
    /// The verified changes that were not already on disk.
    pub(super) new: Vec<SignedChange>,
}

impl ReplicaHandle {
    /// Verifies changes from a peer, skipping those that are already on disk.
    ///
    /// # Errors
    /// [`SyncError`] if the peer is faulty or malicious. None of the changes is accepted.
    pub(super) async fn look_through(
        &self,
        peer: NodeId,
        changes: Vec<ByteBuf>,
    ) -> Result<Brought, SyncError> {
        let bucket = self.intake.of(peer);
        let mut bucket = bucket.lock().await;
        let is_sparing = self.intake.admit(&mut bucket, changes.len()).await;
        if is_sparing && changes.len() <= FEW {
            let mut checked = self.intake.checked.lock().unwrap_or_else(PoisonError::into_inner);
            let new = verified_after(&changes, &mut checked)?;
            return Ok(Brought { dots: new.iter().map(|change| change.dot).collect(), new });
        }
        let look_up = move |replica: &Replica| {
            let stored = |bytes: &ByteBuf| Glance::at(bytes).filter(|it| replica.has_stored(it));
            // An honest peer sends changes in order. If the first and last are new, looking up the
            // rest is not worthwhile.
            let mut ends = changes.first().into_iter().chain(changes.last());
            if is_sparing && ends.all(|bytes| stored(bytes).is_none()) {
                return (Vec::new(), changes);
            }
            let (mut known, mut rest) = (Vec::new(), Vec::new());
            for bytes in changes {
                match stored(&bytes) {
                    Some(glance) => known.push(glance.dot),
                    None => rest.push(bytes),
                }
            }
            (known, rest)
        };
        let (mut dots, rest) = self.read_stored(look_up).await?;
        let new = self.intake.verify(rest).await?;
        dots.extend(new.iter().map(|change| change.dot));
        Ok(Brought { dots, new })
    }

    /// Verifies all changes from a peer.
    ///
    /// # Errors
    /// As for [`look_through`](Self::look_through).
    pub(super) async fn verify(
        &self,
        peer: NodeId,
        changes: Vec<ByteBuf>,
    ) -> Result<Vec<SignedChange>, SyncError> {
        let bucket = self.intake.of(peer);
        let mut bucket = bucket.lock().await;
        let _ = self.intake.admit(&mut bucket, changes.len()).await;
        self.intake.verify(changes).await
    }
}
