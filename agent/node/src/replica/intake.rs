//! Verifies what peers bring, so that no peer holds up this node by it: what is on disk already is not
//! verified again, long work is done beside this node's own thread, and each peer has an allowance. A
//! peer that goes beyond it is read more slowly.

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

/// How many changes a peer may bring. To verify as many in a second as this allows in the long run
/// takes a quarter of a processor.
const ALLOWANCE: Allowance = Allowance { per_second: 5_000.0, burst: 200_000.0 };

/// How many changes are verified at once: that takes some 10 ms where each is signed alone.
const CHUNK_MAX: usize = 256;

/// A peer that has used up more than this share of its allowance has all its changes looked up first.
const SPARING: f64 = 0.1;

/// What peers may still bring, and the place where their changes are verified.
pub(super) struct Intake {
    clock: Clock,
    /// What is left of each peer's allowance. Whoever verifies for a peer holds it, so that no peer
    /// waits for more than one chunk of each other one. Bounded by the roster.
    peers: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Bucket>>>>,
    place: Semaphore,
    /// The signatures of the latest small frames, whichever peer brought them.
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

    /// Waits until time has brought what the peer owes, and takes `count` more. Answers whether the
    /// peer has used little of its allowance.
    pub(super) async fn admit(&self, bucket: &mut Bucket, count: usize) -> bool {
        bucket.refill(ALLOWANCE, self.now());
        while !bucket.has_one() {
            sleep(bucket.wait(ALLOWANCE)).await;
            bucket.refill(ALLOWANCE, self.now());
        }
        bucket.owe(count);
        bucket.share(ALLOWANCE) > 1.0 - SPARING
    }

    /// Verifies changes beside this node's own thread, a chunk at a time.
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
                // A second thread would make each run of a simulation another one.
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

    /// Changes by a node of its own; `x` goes into each.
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

    /// A member that sent the same 6,000 changes again and again had each of them verified each time,
    /// in the agent's one thread: it stood still for a second, and an honest node was called down.
    #[tokio::test]
    async fn what_is_known_is_not_verified_again_and_another_change_of_that_number_is() {
        let here = serve(Clock::start());
        let changes = written(FEW + 1, 1);
        let first = here.look_through(peer(3), bytes(&changes)).await.expect("they hold");
        assert_eq!(first.new.len(), FEW + 1);
        assert!(here.merge(first.new, false).await.expect("the disk takes them"));

        // The last byte of a body is of the actor; with it altered no signature holds.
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
