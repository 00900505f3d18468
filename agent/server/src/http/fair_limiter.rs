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
    agent_uid: u32,
    usage: Mutex<LimiterUsage>,
    /// Wakes waiting tasks when units are released.
    freed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct LimiterUsage {
    by_client: HashMap<LimiterKey, usize>,
    /// Units in use from the shared pool. Invariant: the sum of each client's units beyond its
    /// reserve.
    shared_in_use: usize,
}

impl LimiterUsage {
    fn held_by(&self, client: LimiterKey) -> usize {
        self.by_client.get(&client).copied().unwrap_or(0)
    }
}

impl FairLimiter {
    /// Creates a limiter. The UID `agent` gets a reserve.
    pub(super) fn new(size: LimiterCapacity, agent: u32) -> Self {
        let freed = watch::Sender::new(());
        Self(Arc::new(LimiterState { size, agent_uid: agent, usage: Mutex::default(), freed }))
    }

    /// Acquires `count` units for a client. They are released when the permit is dropped.
    ///
    /// # Errors
    /// [`LimitReachedError`] if that would exceed the client's current limit.
    pub(super) fn try_acquire(
        &self,
        client: LimiterKey,
        count: usize,
    ) -> Result<LimiterPermit, LimitReachedError> {
        let mut permit = LimiterPermit { limiter: self.clone(), client, count: 0 };
        permit.grow(count)?;
        Ok(permit)
    }

    /// Like [`try_acquire`](Self::try_acquire), but waits for units to be released.
    ///
    /// # Errors
    /// [`LimitReachedError`] after the timeout.
    pub(super) async fn acquire_timeout(
        &self,
        wait_max: Duration,
        client: LimiterKey,
        count: usize,
    ) -> Result<LimiterPermit, LimitReachedError> {
        let deadline = Instant::now() + wait_max;
        let mut freed = self.0.freed.subscribe();
        loop {
            let result = self.try_acquire(client, count);
            if result.is_ok() || timeout_at(deadline, freed.changed()).await.is_err() {
                return result;
            }
        }
    }

    /// Returns a client's reserve. If the agent runs as root, root gets both reserves.
    fn reserved_units_for(&self, client: LimiterKey) -> usize {
        let reserved_for =
            [LimiterKey::User(ROOT), LimiterKey::User(self.0.agent_uid), LimiterKey::Proxy];
        reserved_for.iter().filter(|key| **key == client).count() * self.0.size.reserved
    }

    fn lock_usage(&self) -> MutexGuard<'_, LimiterUsage> {
        self.0.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets a client's number of units, and charges those beyond its reserve to the shared pool.
    fn set_usage(&self, usage: &mut LimiterUsage, client: LimiterKey, count: usize) {
        let reserved = self.reserved_units_for(client);
        let before = match count {
            0 => usage.by_client.remove(&client),
            _ => usage.by_client.insert(client, count),
        };
        usage.shared_in_use += count.saturating_sub(reserved);
        usage.shared_in_use -= before.unwrap_or(0).saturating_sub(reserved);
    }
}

/// Units that a client holds. Dropping the permit releases them.
#[derive(Debug)]
pub(super) struct LimiterPermit {
    limiter: FairLimiter,
    client: LimiterKey,
    count: usize,
}

impl LimiterPermit {
    /// Acquires more units.
    ///
    /// # Errors
    /// [`LimitReachedError`]; the permit is unchanged.
    pub(super) fn grow(&mut self, more: usize) -> Result<(), LimitReachedError> {
        let limiter = &self.limiter;
        let mut usage = limiter.lock_usage();
        let held = usage.held_by(self.client);
        let reserved = limiter.reserved_units_for(self.client);
        let shared_before = held.saturating_sub(reserved);
        let shared_after = (held + more).saturating_sub(reserved);
        let left_by_others =
            limiter.0.size.shared.saturating_sub(usage.shared_in_use - shared_before);
        if shared_after > shared_before && shared_after.saturating_mul(SHARE) > left_by_others {
            return Err(LimitReachedError { held });
        }
        limiter.set_usage(&mut usage, self.client, held + more);
        self.count += more;
        Ok(())
    }

    /// Sets the number of units that this permit holds, even if that exceeds the limit. Used to
    /// replace an estimate with the actual amount.
    pub(super) fn resize(&mut self, count: usize) {
        let mut usage = self.limiter.lock_usage();
        let held = usage.held_by(self.client);
        self.limiter.set_usage(&mut usage, self.client, (held + count).saturating_sub(self.count));
        drop(usage);
        if count < self.count {
            self.limiter.0.freed.send_replace(());
        }
        self.count = count;
    }
}

impl Drop for LimiterPermit {
    fn drop(&mut self) {
        if self.count > 0 {
            self.resize(0);
        }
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
    fn acquire_until_limit(limiter: &FairLimiter, uid: u32) -> Vec<LimiterPermit> {
        std::iter::from_fn(|| limiter.try_acquire(User(uid), 1).ok()).collect()
    }

    #[test]
    fn each_user_gets_a_quarter_of_remaining_capacity() {
        let limiter = FairLimiter::new(SIZE, AGENT);
        let held: Vec<_> = (1000..1005).map(|uid| acquire_until_limit(&limiter, uid)).collect();
        let counts: Vec<_> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [16, 12, 9, 6, 5]);
        assert_eq!(limiter.try_acquire(User(1000), 1).unwrap_err(), LimitReachedError { held: 16 });
        assert!(limiter.try_acquire(User(1005), 1).is_ok(), "and there is one for who comes next");
    }

    #[test]
    fn root_and_agent_keep_their_reserve_when_pool_is_full() {
        let limiter = FairLimiter::new(SIZE, AGENT);
        let _others: Vec<_> = (1000..1100).map(|uid| acquire_until_limit(&limiter, uid)).collect();
        for uid in [ROOT, AGENT] {
            assert_eq!(acquire_until_limit(&limiter, uid).len(), SIZE.reserved);
        }
        let alone = FairLimiter::new(SIZE, AGENT);
        assert_eq!(acquire_until_limit(&alone, ROOT).len(), SIZE.reserved + SIZE.shared / SHARE);
        let one_user = FairLimiter::new(SIZE, ROOT);
        assert_eq!(
            acquire_until_limit(&one_user, ROOT).len(),
            2 * SIZE.reserved + SIZE.shared / SHARE
        );
    }

    #[test]
    fn failed_grow_leaves_permit_unchanged() {
        let limiter = FairLimiter::new(SIZE, AGENT);
        let mut permit = limiter.try_acquire(User(1000), 1).unwrap();
        assert_eq!(permit.grow(16), Err(LimitReachedError { held: 1 }));
        assert_eq!(permit.grow(15), Ok(()));
        assert_eq!(permit.grow(1), Err(LimitReachedError { held: 16 }));
        drop(permit);
        assert_eq!(acquire_until_limit(&limiter, 1000).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_acquires_on_release_or_times_out() {
        let limiter = FairLimiter::new(SIZE, AGENT);
        let mut held = acquire_until_limit(&limiter, 1000);
        let wait_max = Duration::from_secs(5);
        let began = Instant::now();
        assert!(limiter.acquire_timeout(wait_max, User(1000), 1).await.is_err());
        assert_eq!(began.elapsed(), wait_max);
        let waiting = limiter.clone();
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
            let limiter = FairLimiter::new(SIZE, AGENT);
            let mut open: Vec<LimiterPermit> = Vec::new();
            for (user, count, takes) in steps {
                let client = User([ROOT, AGENT, 1, 2, 3, 4][user as usize]);
                if takes {
                    let mut permit = LimiterPermit { limiter: limiter.clone(), client, count: 0 };
                    if permit.grow(count).is_ok() {
                        open.push(permit);
                    }
                } else if !open.is_empty() {
                    open.swap_remove(count % open.len());
                }
                if let Some(permit) = open.first_mut() {
                    permit.resize(permit.count.min(count));
                }
                let held = limiter.lock_usage();
                let of_rest: usize =
                    held.by_client.iter().map(|(client, has)| has.saturating_sub(limiter.reserved_units_for(*client))).sum();
                prop_assert_eq!(held.shared_in_use, of_rest);
                prop_assert!(of_rest <= SIZE.shared);
                for (client, has) in &held.by_client {
                    prop_assert!(has.saturating_sub(limiter.reserved_units_for(*client)) <= SIZE.shared / SHARE);
                }
            }
            open.clear();
            prop_assert!(limiter.lock_usage().by_client.is_empty() && limiter.lock_usage().shared_in_use == 0);
        }
    }
}
