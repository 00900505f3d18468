//! Restores a replica from what is stored on disk.

use std::sync::Arc;

use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;

use crate::{GcWatermark, Limits, Replica, SignedChange, SignedHead, VersionVector};

impl Replica {
    /// Restores a replica from disk: its changes in any order, the stored version vector and the GC
    /// watermark. Changes from another cluster are ignored.
    pub fn load(
        datacenter: DataCenterId,
        key: Keypair,
        limits: Limits,
        changes: impl IntoIterator<Item = SignedChange>,
        seen: VersionVector,
        watermark: GcWatermark,
        now: Now,
    ) -> Self {
        let mut replica = Self::new(datacenter, key, limits);
        replica.watermark = Arc::new(watermark);
        replica.stored_watermark = replica.watermark.clone();
        for change in changes.into_iter().filter(|change| change.datacenter == datacenter) {
            replica.clock.observe(change.at, now);
            replica.trials.track(&change, now);
            // The changes can be loaded in any order, because each is checked against the causal
            // references of all the others.
            replica.insert_change(change, |document, change, _| {
                document.merge_without_refresh(change, &|_| 0).evictable
            });
        }

        // Rebuild the version vector from its stored entries and from the log.
        for (writer, seq) in seen.iter() {
            replica.advance_vector(*writer, *seq);
        }
        for writer in Vec::from_iter(replica.log.keys().copied()) {
            replica.advance_vector(writer, 0);
        }
        replica.retire_closed_writers();

        // Derive the documents' state, which needs the complete vector.
        replica.resolve_references();
        for (path, document) in &mut replica.documents {
            document.refresh_all_fields();
            if document.has_conflicts() {
                replica.conflicted.insert(path.clone());
            }
            if !path.is_reserved() && !document.exists() {
                replica.removed.insert(path.clone());
            }
        }
        // Trials whose deadline passed before the load expire without being reported.
        let _ = replica.end_trials(now);
        replica.trim_stable_state();
        replica.stored_seen = seen;
        replica.durable = replica.vector.clone();
        replica.hold_incomplete_commits(now);
        replica
    }

    /// Adds the signed heads loaded from disk. A signed head is the signed hash that is kept when a
    /// writer's latest change is evicted.
    #[must_use]
    pub fn with_signed_heads(mut self, heads: impl IntoIterator<Item = SignedHead>) -> Self {
        for head in heads {
            self.record_signed_head(Arc::new(head));
        }
        self
    }
}
