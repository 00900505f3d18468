//! Verifies changes from peers without letting a peer stall this node. Changes that are already on
//! disk are not verified again, large batches run on a blocking thread, and each peer has a token
//! bucket. A peer that exceeds its rate is read more slowly.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_crdt::sync::verify_changes;
use peerage_crdt::{SignatureCache, SignedChange};
use peerage_host::clock::Clock;
use peerage_types::id::NodeId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::error::{SyncError, WriteFailure};

/// Per-peer rate limit, in changes. Verifying at the sustained rate takes a quarter of a CPU core.
const RATE_LIMIT: RateLimit = RateLimit { per_second: 5_000.0, burst: 200_000.0 };

/// Maximum number of changes verified per chunk. A chunk takes about 10 ms if each change is signed
/// separately.
const CHUNK_MAX: usize = 256;

/// Fraction of its token bucket that a peer can use up before it counts as a heavy sender. Each
/// change from a heavy sender is checked for being a duplicate before it is verified.
const DEDUP_THRESHOLD: f64 = 0.1;

/// Verifies changes from peers, with a rate limit per peer.
pub(super) struct ChangeVerifier {
    clock: Clock,
    /// Each peer's token bucket. Its lock is held during verification, so a peer waits for at most
    /// one chunk of each other peer. Bounded by the roster.
    peers: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<TokenBucket>>>>,
    permit: Semaphore,
    /// Cache of the verified signatures of recent small frames, from any peer.
    pub(super) signature_cache: Mutex<SignatureCache>,
}

impl ChangeVerifier {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            clock,
            peers: Mutex::default(),
            permit: Semaphore::new(1),
            signature_cache: Mutex::default(),
        }
    }

    pub(super) fn bucket_for(&self, peer: NodeId) -> Arc<tokio::sync::Mutex<TokenBucket>> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let bucket = peers.entry(peer).or_insert_with(|| {
            Arc::new(tokio::sync::Mutex::new(TokenBucket::full(RATE_LIMIT, self.now())))
        });
        bucket.clone()
    }

    fn now(&self) -> Duration {
        self.clock.now().mono
    }

    /// Waits until the peer's token bucket has a token, then takes `count` tokens, going into debt
    /// if necessary. Returns whether the bucket is still nearly full.
    pub(super) async fn acquire_tokens(&self, bucket: &mut TokenBucket, count: usize) -> bool {
        bucket.refill(RATE_LIMIT, self.now());
        while !bucket.has_one() {
            sleep(bucket.wait(RATE_LIMIT)).await;
            bucket.refill(RATE_LIMIT, self.now());
        }
        bucket.take_with_debt(count);
        bucket.fill_ratio(RATE_LIMIT) > 1.0 - DEDUP_THRESHOLD
    }

    /// Verifies changes on a blocking thread, one chunk at a time.
    pub(super) async fn verify_in_chunks(
        &self,
        changes: Vec<ByteBuf>,
    ) -> Result<Vec<SignedChange>, SyncError> {
        let mut verified = Vec::with_capacity(changes.len());
        let mut changes = changes.into_iter();
        loop {
            let chunk: Vec<ByteBuf> = changes.by_ref().take(CHUNK_MAX).collect();
            if chunk.is_empty() {
                return Ok(verified);
            }
            let _permit = self.permit.acquire().await;
            if self.clock.is_simulated() {
                // Verify inline in a simulation, because a second thread would make it
                // nondeterministic.
                verified.extend(verify_changes(chunk)?);
                yield_now().await;
                continue;
            }
            match spawn_blocking(move || verify_changes(chunk)).await {
                Ok(chunk) => verified.extend(chunk?),
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                Err(_) => return Err(WriteFailure::Stopping.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Actor, Dot, Edit, Limits, Replica};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use tokio::time::Instant;

    use super::*;
    use crate::replica::verification::INLINE_VERIFY_MAX;
    use crate::replica::{ReplicaHandle, memory};

    /// Returns `count` changes from another node, each of which sets a field to `x`.
    fn signed_changes(count: usize, x: i64) -> Vec<SignedChange> {
        let key = Keypair::from_seed([2; 32]);
        let mut replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
        let changes = (0..count).map(|n| {
            let path = format!("x/{n}").parse().expect("a path");
            let set = [("f".parse().expect("a field"), x.into())].into();
            let edit = Edit { set, ..Edit::default() };
            let now = Clock::start().now();
            let actor = Actor { who: "root".into(), via: "test".into() };
            let written = replica.write(&path, edit, actor, 1, now);
            written.expect("the write is in bounds").0.change.expect("it says something new")
        });
        changes.collect()
    }

    fn encode_changes(changes: &[SignedChange]) -> Vec<ByteBuf> {
        changes.iter().map(|change| ByteBuf::from(change.bytes().to_vec())).collect()
    }

    fn spawn_replica(clock: Clock) -> ReplicaHandle {
        let id = DataCenterId([1; 16]);
        let key = Keypair::from_seed([1; 32]);
        memory::spawn_in_memory_replica(Replica::new(id, key, Limits::default()), clock)
    }

    fn peer_id(n: u8) -> NodeId {
        Keypair::from_seed([n; 32]).node_id()
    }

    /// Verifying 6,000 resent changes again would block the agent's only thread for a second, long
    /// enough for a healthy node to be declared dead.
    #[tokio::test]
    async fn known_changes_skip_verification_but_conflicting_ones_do_not() {
        let here = spawn_replica(Clock::start());
        let changes = signed_changes(INLINE_VERIFY_MAX + 1, 1);
        let first =
            here.verify_new_changes(peer_id(3), encode_changes(&changes)).await.expect("they hold");
        assert_eq!(first.new.len(), INLINE_VERIFY_MAX + 1);
        assert!(here.merge(first.new, false).await.expect("the disk takes them"));

        // The last byte of a body belongs to the actor; altering it invalidates the signature.
        let mut again = encode_changes(&changes);
        for bytes in &mut again {
            *bytes.last_mut().expect("a change has bytes") ^= 1;
        }
        let again =
            here.verify_new_changes(peer_id(3), again).await.expect("nothing of it is verified");
        assert!(again.new.is_empty());
        let dots: Vec<Dot> = changes.iter().map(|change| change.dot).collect();
        assert_eq!(again.dots, dots, "its writer may wait for receipts");

        let others = here
            .verify_new_changes(
                peer_id(3),
                encode_changes(&signed_changes(INLINE_VERIFY_MAX + 1, 2)),
            )
            .await;
        assert_eq!(others.expect("they are signed").new.len(), INLINE_VERIFY_MAX + 1);
    }

    #[tokio::test]
    async fn verifying_many_changes_does_not_block_the_runtime() {
        let here = spawn_replica(Clock::start());
        let verified =
            here.verify_new_changes(peer_id(3), encode_changes(&signed_changes(2_000, 1)));
        tokio::pin!(verified);
        let mut turns = 0;
        let verified = loop {
            tokio::select! {
                biased;
                verified = &mut verified => break verified,
                () = yield_now() => turns += 1,
            }
        };
        assert_eq!(verified.expect("they hold").new.len(), 2_000);
        assert!(turns >= 2_000 / CHUNK_MAX, "{turns}");
    }

    #[tokio::test(start_paused = true)]
    async fn verification_rate_limit_is_per_peer() {
        let here = spawn_replica(Clock::start_at(0));
        let intake = &here.verifier;
        let flood = intake.bucket_for(peer_id(3));
        let mut flood = flood.lock().await;
        let begun = Instant::now();
        let burst = RATE_LIMIT.burst as usize;
        assert!(!intake.acquire_tokens(&mut flood, burst + 10_000).await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        let _ = intake.acquire_tokens(&mut flood, 1).await;
        assert!(begun.elapsed() >= Duration::from_secs(2), "{:?}", begun.elapsed());

        let since = Instant::now();
        let other =
            here.verify_new_changes(peer_id(4), encode_changes(&signed_changes(1, 1))).await;
        assert_eq!(other.expect("it holds").new.len(), 1);
        assert_eq!(since.elapsed(), Duration::ZERO);
    }
}
