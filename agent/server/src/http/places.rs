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

use peerage_cluster::door::Source;
use peerage_types::id::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A client may use `1 / SHARE` of what the others leave.
const SHARE: usize = 4;

/// The UID of root.
const ROOT: u32 = 0;

/// The client that a connection and its requests are charged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Holder {
    /// A user of this host.
    User(u32),
    /// All clients with one network address.
    Network(Source),
    /// A member that forwards calls.
    Member(NodeId),
    /// The trusted proxies from the configuration.
    Proxy,
}

impl From<IpAddr> for Holder {
    /// Keys by IPv4 address, or by /48 prefix for IPv6.
    fn from(address: IpAddr) -> Self {
        Self::Network(Source::from(address).network())
    }
}

impl fmt::Display for Holder {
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
pub(super) struct Size {
    /// Units reserved for each of root, the agent's own user and the proxies.
    pub(super) own: usize,
    /// Units shared by all clients, including those with a reserve.
    pub(super) rest: usize,
}

/// The client has reached its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Taken {
    /// Units that the client currently holds.
    pub(super) held: usize,
}

/// Tracks how many units each client holds. Cheap to clone; clones share the state.
#[derive(Debug, Clone)]
pub(super) struct Places(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    size: Size,
    /// The UID of the agent.
    agent: u32,
    held: Mutex<Held>,
    /// Wakes waiting tasks when units are released.
    freed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Held {
    by_holder: HashMap<Holder, usize>,
    /// Units in use from the shared pool. Invariant: the sum of each client's units beyond its
    /// reserve.
    of_rest: usize,
}

impl Places {
    /// Creates a limiter. The UID `agent` gets a reserve.
    pub(super) fn new(size: Size, agent: u32) -> Self {
        let freed = watch::Sender::new(());
        Self(Arc::new(Shared { size, agent, held: Mutex::default(), freed }))
    }

    /// Acquires `count` units for a client. They are released when the permit is dropped.
    ///
    /// # Errors
    /// [`Taken`] if that would exceed the client's current limit.
    pub(super) fn take(&self, holder: Holder, count: usize) -> Result<Place, Taken> {
        let mut place = Place { places: self.clone(), holder, count: 0 };
        place.grow(count)?;
        Ok(place)
    }

    /// Like [`take`](Self::take), but waits for units to be released.
    ///
    /// # Errors
    /// [`Taken`] after the timeout.
    pub(super) async fn take_within(
        &self,
        patience: Duration,
        holder: Holder,
        count: usize,
    ) -> Result<Place, Taken> {
        let deadline = Instant::now() + patience;
        let mut freed = self.0.freed.subscribe();
        loop {
            match self.take(holder, count) {
                Ok(place) => return Ok(place),
                Err(taken) => {
                    if timeout_at(deadline, freed.changed()).await.is_err() {
                        return Err(taken);
                    }
                }
            }
        }
    }

    fn own(&self, holder: Holder) -> usize {
        let is = |of| usize::from(holder == of);
        let users = is(Holder::User(ROOT)) + is(Holder::User(self.0.agent));
        let times = users + is(Holder::Proxy);
        times * self.0.size.own
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets a client's number of units, and charges those beyond its reserve to the shared pool.
    fn set(&self, held: &mut Held, holder: Holder, count: usize) {
        let own = self.own(holder);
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
pub(super) struct Place {
    places: Places,
    holder: Holder,
    count: usize,
}

impl Place {
    /// Acquires more units.
    ///
    /// # Errors
    /// [`Taken`]; the permit is unchanged.
    pub(super) fn grow(&mut self, more: usize) -> Result<(), Taken> {
        let places = &self.places;
        let mut held = places.held();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        let (before, after) = (
            has.saturating_sub(places.own(self.holder)),
            (has + more).saturating_sub(places.own(self.holder)),
        );
        let left_by_others = places.0.size.rest.saturating_sub(held.of_rest - before);
        if after > before && after.saturating_mul(SHARE) > left_by_others {
            return Err(Taken { held: has });
        }
        places.set(&mut held, self.holder, has + more);
        self.count += more;
        Ok(())
    }

    /// Replaces the estimated number of units with the actual one, even if that exceeds the limit.
    pub(super) fn becomes(&mut self, count: usize) {
        let mut held = self.places.held();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        self.places.set(&mut held, self.holder, (has + count).saturating_sub(self.count));
        drop(held);
        let is_less = count < std::mem::replace(&mut self.count, count);
        if is_less {
            self.places.0.freed.send_replace(());
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.count == 0 {
            return;
        }
        let mut held = self.places.held();
        let has = held.by_holder.get(&self.holder).copied().unwrap_or(0);
        self.places.set(&mut held, self.holder, has.saturating_sub(self.count));
        drop(held);
        self.places.0.freed.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Holder::User;
    use super::*;

    const AGENT: u32 = 990;
    const SIZE: Size = Size { own: 8, rest: 64 };

    /// Acquires single units until the limit is reached.
    fn all(places: &Places, uid: u32) -> Vec<Place> {
        std::iter::from_fn(|| places.take(User(uid), 1).ok()).collect()
    }

    #[test]
    fn one_user_has_a_quarter_and_each_further_one_a_quarter_of_what_is_left() {
        let places = Places::new(SIZE, AGENT);
        let held: Vec<_> = (1000..1005).map(|uid| all(&places, uid)).collect();
        let counts: Vec<_> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [16, 12, 9, 6, 5]);
        assert_eq!(places.take(User(1000), 1).unwrap_err(), Taken { held: 16 });
        assert!(places.take(User(1005), 1).is_ok(), "and there is one for who comes next");
    }

    #[test]
    fn root_and_the_agents_user_have_their_own_whoever_has_the_rest() {
        let places = Places::new(SIZE, AGENT);
        let _others: Vec<_> = (1000..1100).map(|uid| all(&places, uid)).collect();
        for uid in [ROOT, AGENT] {
            assert_eq!(all(&places, uid).len(), SIZE.own);
        }
        let alone = Places::new(SIZE, AGENT);
        assert_eq!(all(&alone, ROOT).len(), SIZE.own + SIZE.rest / SHARE);
        let one_user = Places::new(SIZE, ROOT);
        assert_eq!(all(&one_user, ROOT).len(), 2 * SIZE.own + SIZE.rest / SHARE);
    }

    #[test]
    fn a_place_that_cannot_grow_stays_as_it_is() {
        let places = Places::new(SIZE, AGENT);
        let mut place = places.take(User(1000), 1).unwrap();
        assert_eq!(place.grow(16), Err(Taken { held: 1 }));
        assert_eq!(place.grow(15), Ok(()));
        assert_eq!(place.grow(1), Err(Taken { held: 16 }));
        drop(place);
        assert_eq!(all(&places, 1000).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_gets_a_place_once_one_is_given_back_and_not_for_ever() {
        let places = Places::new(SIZE, AGENT);
        let mut held = all(&places, 1000);
        let patience = Duration::from_secs(5);
        let began = Instant::now();
        assert!(places.take_within(patience, User(1000), 1).await.is_err());
        assert_eq!(began.elapsed(), patience);
        let waiting = places.clone();
        let waiting =
            tokio::spawn(async move { waiting.take_within(patience, User(1000), 2).await });
        tokio::task::yield_now().await;
        held.truncate(14);
        assert!(waiting.await.unwrap().is_ok());
    }

    proptest! {
        /// The invariants hold for any sequence of acquires and releases.
        #[test]
        fn nobody_gets_beyond_the_bounds_and_all_is_given_back(
            steps in prop::collection::vec((0..6_u32, 1..20_usize, any::<bool>()), 1..200),
        ) {
            let places = Places::new(SIZE, AGENT);
            let mut open: Vec<Place> = Vec::new();
            for (user, count, takes) in steps {
                let holder = User([ROOT, AGENT, 1, 2, 3, 4][user as usize]);
                if takes {
                    let mut place = Place { places: places.clone(), holder, count: 0 };
                    if place.grow(count).is_ok() {
                        open.push(place);
                    }
                } else if !open.is_empty() {
                    open.swap_remove(count % open.len());
                }
                if let Some(place) = open.first_mut() {
                    place.becomes(place.count.min(count));
                }
                let held = places.held();
                let of_rest: usize =
                    held.by_holder.iter().map(|(holder, has)| has.saturating_sub(places.own(*holder))).sum();
                prop_assert_eq!(held.of_rest, of_rest);
                prop_assert!(of_rest <= SIZE.rest);
                for (holder, has) in &held.by_holder {
                    prop_assert!(has.saturating_sub(places.own(*holder)) <= SIZE.rest / SHARE);
                }
            }
            open.clear();
            prop_assert!(places.held().by_holder.is_empty() && places.held().of_rest == 0);
        }
    }
}
