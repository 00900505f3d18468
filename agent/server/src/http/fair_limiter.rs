//! A fair limiter for a resource such as connections or bytes of memory, so that no single client
//! can exhaust it. A client is a local user, a network or a member.
//!
//! Root and the agent's own user have a reserve, so that an administrator always gets through. Of
//! the shared pool, a client may use at most a quarter of what the others leave. This is the
//! dynamic threshold used for shared buffers (Choudhury, Hahne: "Dynamic Queue Length Thresholds in
//! a Shared Memory ATM Switch", 1996). One user alone gets a quarter, and each further user gets
//! less than the one before, so some capacity remains however many collude.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_cluster::preauth::Source;
use peerage_types::id::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Divisor of a client's fair share: one client can use at most `1 / SHARE` of the shared capacity
/// that other clients are not using.
const SHARE: usize = 4;

/// The UID of root.
const ROOT: u32 = 0;

/// The client that a connection and its requests are charged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum LimiterKey {
    /// A user of this host.
    User(u32),
    /// All clients with one network address.
    Network(Source),
    /// A member that forwards calls.
    Member(NodeId),
    /// The trusted proxies from the configuration.
    Proxy,
}

impl From<IpAddr> for LimiterKey {
    /// Keys by IPv4 address, or by /48 prefix for IPv6.
    fn from(address: IpAddr) -> Self {
        Self::Network(Source::from(address).network())
    }
}

impl fmt::Display for LimiterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(uid) => write!(f, "the user {uid}"),
            Self::Network(source) => write!(f, "the network {source}"),
            Self::Member(id) => write!(f, "the member {}", id.short()),
            Self::Proxy => f.write_str("a proxy"),
        }
    }
}

/// The capacity of a limiter.
#[derive(Debug, Clone, Copy)]
pub(super) struct LimiterCapacity {
    /// Capacity reserved for each privileged client: root, the agent's own user and the trusted
    /// proxies.
    pub(super) reserved: usize,
    /// Capacity shared by all clients, including those that also have reserved capacity.
    pub(super) shared: usize,
}

/// The client has reached its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LimitReachedError {
    /// Units that the client currently holds.
    pub(super) held: usize,
}

/// Tracks how many units each client holds. Cheap to clone; clones share the state.
#[derive(Debug, Clone)]
pub(super) struct FairLimiter(Arc<LimiterState>);

#[derive(Debug)]
struct LimiterState {
    size: LimiterCapacity,
    /// The UID of the agent.
    agent: u32,
    held: Mutex<LimiterUsage>,
    /// Wakes waiting tasks when units are released.
    freed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct LimiterUsage {
    by_holder: HashMap<LimiterKey, usize>,
    /// Units in use from the shared pool. Invariant: the sum of each client's units beyond its
    /// reserve.
    of_rest: usize,
}

impl FairLimiter {
    /// Creates a limiter. The UID `agent` gets a reserve.
    pub(super) fn new(size: LimiterCapacity, agent: u32) -> Self {
        let freed = watch::Sender::new(());
        Self(Arc::new(LimiterState { size, agent, held: Mutex::default(), freed }))
    }

    /// Acquires `count` units for a client. They are released when the permit is dropped.
    ///
    /// # Errors
    /// [`LimitReachedError`] if that would exceed the client's current limit.
    pub(super) fn try_acquire(
        &self,
        holder: LimiterKey,
        count: usize,
    ) -> Result<LimiterPermit, LimitReachedError> {
        let mut place = LimiterPermit { places: self.clone(), holder, count: 0 };
        place.grow(count)?;
        Ok(place)
    }

    /// Like [`try_acquire`](Self::try_acquire), but waits for units to be released.
    ///
    /// # Errors
    /// [`LimitReachedError`] after the timeout.
    pub(super) async fn acquire_timeout(
        &self,
        wait_max: Duration,
        holder: LimiterKey,
        count: usize,
    ) -> Result<LimiterPermit, LimitReachedError> {
        let deadline = Instant::now() + wait_max;
        let mut freed = self.0.freed.subscribe();
        loop {
            match self.try_acquire(holder, count) {
                Ok(place) => return Ok(place),
                Err(taken) => {
                    if timeout_at(deadline, freed.changed()).await.is_err() {
                        return Err(taken);
                    }
                }
            }
        }
    }

    fn reserve_for(&self, holder: LimiterKey) -> usize {
        let is = |of| usize::from(holder == of);
        let users = is(LimiterKey::User(ROOT)) + is(LimiterKey::User(self.0.agent));
        let times = users + is(LimiterKey::Proxy);
        times * self.0.size.reserved
    }

    fn lock_usage(&self) -> MutexGuard<'_, LimiterUsage> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets a client's number of units, and charges those beyond its reserve to the shared pool.
    fn set_usage(&self, held: &mut LimiterUsage, holder: LimiterKey, count: usize) {
        let own = self.reserve_for(holder);
        let before = match count {
            0 => held.by_holder.remove(&holder),
            _ => held.by_holder.insert(holder, count),
        };
        held.of_rest += count.saturating_sub(own);
        held.of_rest -= before.unwrap_or(0).saturating_sub(own);
    }
}

/// Units that a client holds. Dropping the permit releases them.
#[derive(Debug)]
pub(super) struct LimiterPermit {
    places: FairLimiter,
    holder: LimiterKey,
    count: usize,
}

impl LimiterPermit {
    /// Acquires more units.
    ///
    /// # Errors
    /// [`LimitReachedError`]; the permit is unchanged.
    pub(super) fn grow(&mut self, more: usize) -> Result<(), LimitReachedError> {
        let places = &self.places;
        let mut held = places.lock_usage();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        let (before, after) = (
            has.saturating_sub(places.reserve_for(self.holder)),
            (has + more).saturating_sub(places.reserve_for(self.holder)),
        );
        let left_by_others = places.0.size.shared.saturating_sub(held.of_rest - before);
        if after > before && after.saturating_mul(SHARE) > left_by_others {
            return Err(LimitReachedError { held: has });
        }
        places.set_usage(&mut held, self.holder, has + more);
        self.count += more;
        Ok(())
    }

    /// Sets the number of units that this permit holds, even if that exceeds the limit. Used to
    /// replace an estimate with the actual amount.
    pub(super) fn resize(&mut self, count: usize) {
        let mut held = self.places.lock_usage();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        self.places.set_usage(&mut held, self.holder, (has + count).saturating_sub(self.count));
        drop(held);
        let is_less = count < std::mem::replace(&mut self.count, count);
        if is_less {
            self.places.0.freed.send_replace(());
        }
    }
}

impl Drop for LimiterPermit {
    fn drop(&mut self) {
        if self.count == 0 {
            return;
        }
        let mut held = self.places.lock_usage();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        self.places.set_usage(&mut held, self.holder, has.saturating_sub(self.count));
        drop(held);
        self.places.0.freed.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::LimiterKey::User;
    use super::*;

    const AGENT: u32 = 990;
    const SIZE: LimiterCapacity = LimiterCapacity { reserved: 8, shared: 64 };

    /// Acquires single units until the limit is reached.
    fn acquire_all(places: &FairLimiter, uid: u32) -> Vec<LimiterPermit> {
        std::iter::from_fn(|| places.try_acquire(User(uid), 1).ok()).collect()
    }

    #[test]
    fn each_user_gets_a_quarter_of_what_is_left() {
        let places = FairLimiter::new(SIZE, AGENT);
        let held: Vec<_> = (1000..1005).map(|uid| acquire_all(&places, uid)).collect();
        let counts: Vec<_> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [16, 12, 9, 6, 5]);
        assert_eq!(places.try_acquire(User(1000), 1).unwrap_err(), LimitReachedError { held: 16 });
        assert!(places.try_acquire(User(1005), 1).is_ok(), "and there is one for who comes next");
    }

    #[test]
    fn root_and_agent_keep_their_reserve_when_pool_is_full() {
        let places = FairLimiter::new(SIZE, AGENT);
        let _others: Vec<_> = (1000..1100).map(|uid| acquire_all(&places, uid)).collect();
        for uid in [ROOT, AGENT] {
            assert_eq!(acquire_all(&places, uid).len(), SIZE.reserved);
        }
        let alone = FairLimiter::new(SIZE, AGENT);
        assert_eq!(acquire_all(&alone, ROOT).len(), SIZE.reserved + SIZE.shared / SHARE);
        let one_user = FairLimiter::new(SIZE, ROOT);
        assert_eq!(acquire_all(&one_user, ROOT).len(), 2 * SIZE.reserved + SIZE.shared / SHARE);
    }

    #[test]
    fn failed_grow_leaves_permit_unchanged() {
        let places = FairLimiter::new(SIZE, AGENT);
        let mut place = places.try_acquire(User(1000), 1).unwrap();
        assert_eq!(place.grow(16), Err(LimitReachedError { held: 1 }));
        assert_eq!(place.grow(15), Ok(()));
        assert_eq!(place.grow(1), Err(LimitReachedError { held: 16 }));
        drop(place);
        assert_eq!(acquire_all(&places, 1000).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_acquires_on_release_or_times_out() {
        let places = FairLimiter::new(SIZE, AGENT);
        let mut held = acquire_all(&places, 1000);
        let wait_max = Duration::from_secs(5);
        let began = Instant::now();
        assert!(places.acquire_timeout(wait_max, User(1000), 1).await.is_err());
        assert_eq!(began.elapsed(), wait_max);
        let waiting = places.clone();
        let waiting =
            tokio::spawn(async move { waiting.acquire_timeout(wait_max, User(1000), 2).await });
        tokio::task::yield_now().await;
        held.truncate(14);
        assert!(waiting.await.unwrap().is_ok());
    }

    proptest! {
        /// The invariants hold for any sequence of acquires and releases.
        #[test]
        fn limits_hold_and_all_units_are_released(
            steps in prop::collection::vec((0..6_u32, 1..20_usize, any::<bool>()), 1..200),
        ) {
            let places = FairLimiter::new(SIZE, AGENT);
            let mut open: Vec<LimiterPermit> = Vec::new();
            for (user, count, takes) in steps {
                let holder = User([ROOT, AGENT, 1, 2, 3, 4][user as usize]);
                if takes {
                    let mut place = LimiterPermit { places: places.clone(), holder, count: 0 };
                    if place.grow(count).is_ok() {
                        open.push(place);
                    }
                } else if !open.is_empty() {
                    open.swap_remove(count % open.len());
                }
                if let Some(place) = open.first_mut() {
                    place.resize(place.count.min(count));
                }
                let held = places.lock_usage();
                let of_rest: usize =
                    held.by_holder.iter().map(|(holder, has)| has.saturating_sub(places.reserve_for(*holder))).sum();
                prop_assert_eq!(held.of_rest, of_rest);
                prop_assert!(of_rest <= SIZE.shared);
                for (holder, has) in &held.by_holder {
                    prop_assert!(has.saturating_sub(places.reserve_for(*holder)) <= SIZE.shared / SHARE);
                }
            }
            open.clear();
            prop_assert!(places.lock_usage().by_holder.is_empty() && places.lock_usage().of_rest == 0);
        }
    }
}
