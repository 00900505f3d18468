//! Verifies changes from peers without letting a peer stall this node. Changes that are already on
//! disk are not verified again, large batches run on a blocking thread, and each peer has a token
//! bucket. A peer that exceeds its rate is read more slowly.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_crdt::sync::verified;
use peerage_crdt::{Checked, SignedChange};
use peerage_host::clock::Clock;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::id::NodeId;
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::sleep;

use super::error::{SyncError, WriteFailure};

/// Per-peer rate limit, in changes. Verifying at the sustained rate takes a quarter of a CPU core.
const ALLOWANCE: Allowance = Allowance { per_second: 5_000.0, burst: 200_000.0 };

/// Maximum number of changes verified per chunk. A chunk takes about 10 ms if each change is signed
/// separately.
const CHUNK_MAX: usize = 256;

/// Fraction of its token bucket that a peer may use before all its changes are checked for
/// duplicates first.
const SPARING: f64 = 0.1;

/// Verifies changes from peers, with a rate limit per peer.
pub(super) struct Intake {
    clock: Clock,
    /// Each peer's token bucket. Its lock is held during verification, so a peer waits for at most
    /// one chunk of each other peer. Bounded by the roster.
    peers: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Bucket>>>>,
    place: Semaphore,
    /// Cache of the verified signatures of recent small frames, from any peer.
    pub(super) checked: Mutex<Checked>,
}

impl Intake {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, peers: Mutex::default(), place: Semaphore::new(1), checked: Mutex::default() }
    }

    pub(super) fn of(&self, peer: NodeId) -> Arc<tokio::sync::Mutex<Bucket>> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let full = || Arc::new(tokio::sync::Mutex::new(Bucket::full(ALLOWANCE, self.now())));
        peers.entry(peer).or_insert_with(full).clone()
    }

    fn now(&self) -> Duration {
        self.clock.now().mono
    }

    /// Waits until the peer's bucket is out of debt, then takes `count` tokens. Returns whether the
    /// bucket is still nearly full.
    pub(super) async fn admit(&self, bucket: &mut Bucket, count: usize) -> bool {
        bucket.refill(ALLOWANCE, self.now());
        while !bucket.has_one() {
            sleep(bucket.wait(ALLOWANCE)).await;
            bucket.refill(ALLOWANCE, self.now());
        }
        bucket.owe(count);
        bucket.share(ALLOWANCE) > 1.0 - SPARING
    }

    /// Verifies changes on a blocking thread, one chunk at a time.
    pub(super) async fn verify(
        &self,
        changes: Vec<ByteBuf>,
    ) -> Result<Vec<SignedChange>, SyncError> {
        let (mut all, mut changes) = (Vec::with_capacity(changes.len()), changes.into_iter());
        loop {
            let chunk: Vec<ByteBuf> = changes.by_ref().take(CHUNK_MAX).collect();
            if chunk.is_empty() {
                return Ok(all);
            }
            let _place = self.place.acquire().await;
            if self.clock.is_simulated() {
                // A second thread would make the simulation nondeterministic.
                all.extend(verified(chunk)?);
                yield_now().await;
                continue;
            }
            match spawn_blocking(move || verified(chunk)).await {
                Ok(chunk) => all.extend(chunk?),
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
    use crate::replica::verification::FEW;
    use crate::replica::{ReplicaHandle, memory};

    /// Returns `count` changes from another node, each of which sets a field to `x`.
    fn written(count: usize, x: i64) -> Vec<SignedChange> {
        let key = Keypair::from_seed([2; 32]);
        let mut replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
        let write = |n| {
            let path = format!("x/{n}").parse().expect("a path");
            let set = [("f".parse().expect("a field"), x.into())].into();
            let (edit, now) = (Edit { set, ..Edit::default() }, Clock::start().now());
            let actor = Actor { who: "root".into(), via: "test".into() };
            let written = replica.write(&path, edit, actor, 1, now);
            written.expect("the write is in bounds").0.change.expect("it says something new")
        };
        (0..count).map(write).collect()
    }

    fn bytes(changes: &[SignedChange]) -> Vec<ByteBuf> {
        changes.iter().map(|change| ByteBuf::from(change.bytes().to_vec())).collect()
    }

    fn serve(clock: Clock) -> ReplicaHandle {
        let (id, key) = (DataCenterId([1; 16]), Keypair::from_seed([1; 32]));
        memory::serve(Replica::new(id, key, Limits::default()), clock)
    }

    fn peer(n: u8) -> NodeId {
        Keypair::from_seed([n; 32]).node_id()
    }

    /// Verifying 6,000 resent changes again would block the agent's only thread for a second, long
    /// enough for a healthy node to be declared dead.
    #[tokio::test]
    async fn what_is_known_is_not_verified_again_and_another_change_of_that_number_is() {
        let here = serve(Clock::start());
        let changes = written(FEW + 1, 1);
        let first = here.look_through(peer(3), bytes(&changes)).await.expect("they hold");
        assert_eq!(first.new.len(), FEW + 1);
        assert!(here.merge(first.new, false).await.expect("the disk takes them"));

        // The last byte of a body belongs to the actor; altering it invalidates the signature.
        let altered = |bytes: ByteBuf| {
            let mut bytes = bytes.into_vec();
            *bytes.last_mut().expect("a change has bytes") ^= 1;
            ByteBuf::from(bytes)
        };
        let again = bytes(&changes).into_iter().map(altered).collect();
        let again = here.look_through(peer(3), again).await.expect("nothing of it is verified");
        assert!(again.new.is_empty());
        let dots: Vec<Dot> = changes.iter().map(|change| change.dot).collect();
        assert_eq!(again.dots, dots, "its writer may wait for receipts");

        let others = here.look_through(peer(3), bytes(&written(FEW + 1, 2))).await;
        assert_eq!(others.expect("they are signed").new.len(), FEW + 1);
    }

    #[tokio::test]
    async fn this_nodes_thread_goes_on_while_many_changes_are_verified() {
        let here = serve(Clock::start());
        let brought = here.look_through(peer(3), bytes(&written(2_000, 1)));
        tokio::pin!(brought);
        let mut turns = 0;
        let brought = loop {
            tokio::select! {
                biased;
                brought = &mut brought => break brought,
                () = yield_now() => turns += 1,
            }
        };
        assert_eq!(brought.expect("they hold").new.len(), 2_000);
        assert!(turns >= 2_000 / CHUNK_MAX, "{turns}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_beyond_its_allowance_waits_and_no_other_peer_does() {
        let here = serve(Clock::start_at(0));
        let intake = &here.intake;
        let flood = intake.of(peer(3));
        let mut flood = flood.lock().await;
        let begun = Instant::now();
        let burst = ALLOWANCE.burst as usize;
        assert!(!intake.admit(&mut flood, burst + 10_000).await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        let _ = intake.admit(&mut flood, 1).await;
        assert!(begun.elapsed() >= Duration::from_secs(2), "{:?}", begun.elapsed());

        let since = Instant::now();
        let other = here.look_through(peer(4), bytes(&written(1, 1))).await;
        assert_eq!(other.expect("it holds").new.len(), 1);
        assert_eq!(since.elapsed(), Duration::ZERO);
    }
}
