//! Limits concurrent unauthenticated connections, like sshd's `MaxStartups`. The policy is in
//! `peerage_cluster::preauth`.
//!
//! Until a caller authenticates with a hello or an invitation, it can be evicted from its slot in
//! favour of another caller.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_cluster::preauth::{HandshakeLimiter, PreauthPool, PreauthSlots, Source};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Number of slots for handshakes and hellos in progress.
const UNPROVEN_MAX: usize = 256;

/// Once this many slots are occupied, new callers must first validate their address (QUIC Retry).
const RETRY_THRESHOLD: usize = 64;

/// Number of slots for join connections that have not yet presented a valid invitation.
pub(super) const UNVERIFIED_JOINS_MAX: usize = 192;

/// Number of slots for joiners with a valid invitation. At most [`SERVED_MAX`] of them are served
/// concurrently, since each is sent the whole replica.
const JOINS_MAX: usize = 128;
const SERVED_MAX: usize = 16;

/// Maximum time that a joining node waits in the queue. It is refused after that, and retries on
/// its own.
const JOIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks and limits unauthenticated connections.
#[derive(Debug)]
pub(super) struct PreauthLimiter {
    start: Instant,
    handshakes: Arc<Mutex<HandshakeLimiter>>,
    shared_slots: Arc<SlotPool>,
    /// Slots reserved for callers from member addresses.
    member_slots: Arc<SlotPool>,
    unverified_joins: Arc<SlotPool>,
    joins: Arc<JoinPermits>,
}

/// The semaphores for joining nodes with a valid invitation: one limits how many can queue, the
/// other how many are served at once.
#[derive(Debug)]
struct JoinPermits {
    slots: Arc<Semaphore>,
    service_permits: Arc<Semaphore>,
}

impl PreauthLimiter {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            handshakes: Arc::new(Mutex::new(HandshakeLimiter::new(Duration::ZERO))),
            shared_slots: SlotPool::new(UNPROVEN_MAX),
            member_slots: SlotPool::new(UNPROVEN_MAX),
            unverified_joins: SlotPool::new(UNVERIFIED_JOINS_MAX),
            joins: Arc::new(JoinPermits {
                slots: Arc::new(Semaphore::new(JOINS_MAX)),
                service_permits: Arc::new(Semaphore::new(SERVED_MAX)),
            }),
        }
    }

    /// Admits one more handshake. Returns `None` if a limit is reached.
    pub(super) fn admit_handshake(
        &self,
        address: IpAddr,
        is_from_member: impl Fn() -> bool,
    ) -> Option<(PreauthPermit, Arc<PreauthGuard>)> {
        let source = Source::from(address);
        let mut handshakes = lock_ignoring_poison(&self.handshakes);
        let pool = handshakes.begin(source, &is_from_member, self.start.elapsed())?;
        drop(handshakes);
        let guard =
            PreauthGuard { handshakes: self.handshakes.clone(), source, pool: Some(pool).into() };
        // During a flood the shared slots are evicted quickly, so a caller from a member's address
        // tries the reserved slots first.
        let reserved = if is_from_member() { self.member_slots.acquire_slot(source) } else { None };
        let permit = reserved.or_else(|| self.shared_slots.acquire_slot(source))?;
        Some((permit, Arc::new(guard)))
    }

    /// Whether a caller from this address must first validate it with a QUIC Retry.
    pub(super) fn needs_address_validation(&self, address: IpAddr) -> bool {
        let shared = self.shared_slots.lock().slots.taken();
        let of_members = self.member_slots.lock().slots.taken();
        shared + of_members >= RETRY_THRESHOLD
            || lock_ignoring_poison(&self.handshakes).needs_address_validation(address.into())
    }

    /// Takes a slot for a join connection. Returns `None` if there are too many.
    pub(super) fn admit_join_connection(
        &self,
        address: IpAddr,
        guard: Arc<PreauthGuard>,
    ) -> Option<PendingJoin> {
        let permit = self.unverified_joins.acquire_slot(Source::from(address))?;
        Some(PendingJoin { permit, joins: self.joins.clone(), guard })
    }
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A guard that counts a connection against the limit on unauthenticated connections. The count
/// ends when the caller authenticates, or when QUIC frees the connection and so drops the guard.
#[derive(Debug)]
pub(super) struct PreauthGuard {
    handshakes: Arc<Mutex<HandshakeLimiter>>,
    source: Source,
    /// The quota that the connection counts against. `None` once the count has ended.
    pool: Mutex<Option<PreauthPool>>,
}

impl PreauthGuard {
    /// Stops counting the connection, because the caller has authenticated.
    pub(super) fn mark_authenticated(&self) {
        if let Some(pool) = lock_ignoring_poison(&self.pool).take() {
            lock_ignoring_poison(&self.handshakes).end(self.source, pool);
        }
    }
}

impl Drop for PreauthGuard {
    fn drop(&mut self) {
        self.mark_authenticated();
    }
}

/// A pool of slots. Each occupant has a token that is cancelled on eviction.
#[derive(Debug)]
struct SlotPool(Mutex<SlotPoolState>);

#[derive(Debug)]
struct SlotPoolState {
    slots: PreauthSlots,
    cancel_tokens: HashMap<u64, CancellationToken>,
}

impl SlotPool {
    fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(SlotPoolState {
            slots: PreauthSlots::new(capacity),
            cancel_tokens: HashMap::new(),
        })))
    }

    fn acquire_slot(self: &Arc<Self>, source: Source) -> Option<PreauthPermit> {
        let mut state = self.lock();
        let taken = state.slots.take(source)?;
        if let Some(evicted_slot) = taken.instead_of
            && let Some(token) = state.cancel_tokens.remove(&evicted_slot)
        {
            token.cancel();
        }
        let eviction_token = CancellationToken::new();
        state.cancel_tokens.insert(taken.place, eviction_token.clone());
        Some(PreauthPermit { pool: self.clone(), slot: taken.place, evicted: eviction_token })
    }

    fn lock(&self) -> MutexGuard<'_, SlotPoolState> {
        lock_ignoring_poison(&self.0)
    }
}

/// The slot of an unauthenticated caller. Released on drop.
#[derive(Debug)]
pub(super) struct PreauthPermit {
    pool: Arc<SlotPool>,
    slot: u64,
    evicted: CancellationToken,
}

impl PreauthPermit {
    /// Runs `step` while holding the slot. Returns `None` if the caller is evicted first.
    pub(super) async fn run_until_evicted<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        self.evicted.run_until_cancelled(step).await
    }
}

impl Drop for PreauthPermit {
    fn drop(&mut self) {
        let mut state = self.pool.lock();
        state.slots.leave(self.slot);
        state.cancel_tokens.remove(&self.slot);
    }
}

/// The slot of a joining node that has not yet presented a valid invitation.
/// [`PendingJoin::wait_for_join_permit`] exchanges it for a slot that cannot be evicted.
#[derive(Debug)]
pub struct PendingJoin {
    permit: PreauthPermit,
    joins: Arc<JoinPermits>,
    guard: Arc<PreauthGuard>,
}

/// The permit to serve an authenticated joiner. Released on drop.
#[derive(Debug)]
pub struct JoinTurn {
    _queue_slot: OwnedSemaphorePermit,
    _service_permit: OwnedSemaphorePermit,
}

impl PendingJoin {
    /// Returns a token that is cancelled if the joiner is evicted before its invitation is
    /// verified.
    pub(super) fn eviction_token(&self) -> CancellationToken {
        self.permit.evicted.clone()
    }

    /// Moves a joiner with a valid invitation to a reserved slot and waits for its turn. Returns
    /// `None` if all such slots are taken or the wait times out.
    pub async fn wait_for_join_permit(self) -> Option<JoinTurn> {
        let Self { permit, joins, guard } = self;
        guard.mark_authenticated();
        let queue_slot = joins.slots.clone().try_acquire_owned().ok()?;
        drop(permit);
        let turn = joins.service_permits.clone().acquire_owned();
        let service_permit = timeout(JOIN_QUEUE_TIMEOUT, turn).await.ok()?.ok()?;
        Some(JoinTurn { _queue_slot: queue_slot, _service_permit: service_permit })
    }
}

#[cfg(test)]
mod tests {
    use peerage_cluster::preauth::OPEN_CROWDED;

    use super::*;

    fn test_ip(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    fn admit_from_source(
        limiter: &PreauthLimiter,
        n: usize,
        is_member: bool,
    ) -> Option<PreauthPermit> {
        let address = IpAddr::from([10, 1, (n / 256) as u8, (n % 256) as u8]);
        limiter.admit_handshake(address, || is_member).map(|(permit, _)| permit)
    }

    /// One or two addresses must not be able to lock everybody else out by taking all slots.
    #[tokio::test]
    async fn source_holding_all_slots_is_evicted_for_another() {
        let limiter = PreauthLimiter::new();
        let enter = |n| limiter.admit_handshake(test_ip(n), || false).map(|(permit, _)| permit);
        let mut inside: Vec<_> = (0..UNPROVEN_MAX).map(|_| enter(1).unwrap()).collect();
        assert!(enter(1).is_none());
        let other = enter(2).unwrap();
        let oldest = inside.remove(0);
        assert!(
            oldest.run_until_evicted(std::future::pending::<()>()).await.is_none(),
            "it is evicted"
        );
        drop(oldest);
        assert_eq!(limiter.shared_slots.lock().slots.taken(), UNPROVEN_MAX);
        assert!(other.run_until_evicted(async {}).await.is_some());
        assert!(limiter.needs_address_validation(test_ip(3)));
        drop((inside, other));
        assert_eq!(limiter.shared_slots.lock().slots.taken(), 0);
        assert!(limiter.shared_slots.lock().cancel_tokens.is_empty());
    }

    /// Closed connections use memory until QUIC frees them, so they must count against the limit
    /// until then.
    #[tokio::test]
    async fn preauth_limit_counts_connection_until_authenticated_or_freed() {
        let limiter = PreauthLimiter::new();
        let enter = || limiter.admit_handshake(test_ip(1), || false).map(|(_, guard)| guard);
        let mut guards: Vec<_> = (0..OPEN_CROWDED).map(|_| enter().unwrap()).collect();
        assert!(enter().is_none(), "their places are given up, and their connections are there");
        guards[0].mark_authenticated();
        let in_quic = guards[1].clone();
        guards.drain(..2);
        let one_more = enter();
        assert!(one_more.is_some() && enter().is_none(), "one is proven, one is in QUIC");
        drop(in_quic);
        assert!(enter().is_some());
    }

    /// An attacker with an IPv6 /56 has 256 distinct /64 sources, enough to fill every slot. Other
    /// callers must still get in.
    #[tokio::test]
    async fn flood_from_many_sources_does_not_lock_others_out() {
        let limiter = PreauthLimiter::new();
        let enter = |n, is_member| admit_from_source(&limiter, n, is_member);
        let unauthenticated: Vec<_> = (0..UNPROVEN_MAX).map(|n| enter(n, false).unwrap()).collect();
        assert!(enter(0, false).is_none(), "it has as many as anybody");
        assert!(enter(1, true).is_some(), "there are places for where members are reached");
        let newcomer = enter(300, false).unwrap();
        assert!(
            unauthenticated[0].run_until_evicted(std::future::pending::<()>()).await.is_none(),
            "it is evicted"
        );
        drop((unauthenticated, newcomer));
        assert_eq!(limiter.shared_slots.lock().slots.taken(), 0);
    }

    /// At 500 handshakes per second every shared slot is evicted within half a second, so members
    /// need reserved slots.
    #[tokio::test]
    async fn flood_does_not_evict_members() {
        let limiter = PreauthLimiter::new();
        let enter = |n, is_member| admit_from_source(&limiter, n, is_member);
        let mut unauthenticated: Vec<_> = (0..UNPROVEN_MAX / 2).map(|n| enter(n, false)).collect();
        let early = enter(2_000, true).unwrap();
        unauthenticated.extend((UNPROVEN_MAX / 2..UNPROVEN_MAX).map(|n| enter(n, false)));
        let late = enter(2_001, true).unwrap();
        unauthenticated.extend((UNPROVEN_MAX..3 * UNPROVEN_MAX).map(|n| enter(n, false)));
        assert!(unauthenticated.iter().all(Option::is_some), "each source is new");
        assert!(
            early.run_until_evicted(async {}).await.is_some()
                && late.run_until_evicted(async {}).await.is_some()
        );
        drop((early, late));
        assert_eq!(limiter.member_slots.lock().slots.taken(), 0);
    }

    #[tokio::test]
    async fn verified_joiner_frees_its_unverified_slot() {
        let limiter = PreauthLimiter::new();
        let silent = |n| {
            let (_, guard) = limiter.admit_handshake(test_ip(n), || false)?;
            limiter.admit_join_connection(test_ip(n), guard)
        };
        let waiting: Vec<_> = (0..JOINS_MAX)
            .map(|_| tokio::spawn(silent(1).unwrap().wait_for_join_permit()))
            .collect();
        while limiter.joins.slots.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(limiter.unverified_joins.lock().slots.taken(), 0);
        assert_eq!(limiter.joins.service_permits.available_permits(), 0);
        assert!(silent(2).unwrap().wait_for_join_permit().await.is_none());
        // The queued joiners are served one after another.
        for one in waiting {
            assert!(one.await.unwrap().is_some());
        }
        assert!(silent(2).unwrap().wait_for_join_permit().await.is_some());
    }
}
