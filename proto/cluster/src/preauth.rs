//! Pre-authentication limits, with capacity reserved for members and for new sources.
//!
//! An unauthenticated peer costs about half a millisecond of CPU for the handshake, and a slot
//! until it authenticates. Handshakes and slots are limited per source first and globally second,
//! so that no single source can lock others out. When many sources exhaust the global limit, a
//! source that has rarely connected takes priority over those that connect repeatedly. A [`Source`]
//! is an IPv4 address or an IPv6 /64, the smallest prefix that one host may have to itself (RFC
//! 6177).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use peerage_types::token_bucket::{RateLimit, TokenBucket};

/// Handshake rate limit per source.
pub const PER_SOURCE: RateLimit = RateLimit { per_second: 100.0, burst: 300.0 };

/// Global handshake rate limit. Sources at members' addresses share a second limit of the same
/// size.
pub const IN_ALL: RateLimit = RateLimit { per_second: 400.0, burst: 1000.0 };

/// Per-source rate limit for the handshake capacity reserved for new sources. A source that has
/// rarely connected is admitted even when [`IN_ALL`] is exhausted, until [`FIRST_IN_ALL`] is
/// exhausted too.
pub const FIRST_PER_SOURCE: RateLimit = RateLimit { per_second: 0.1, burst: 4.0 };

/// Global rate limit for the handshake capacity reserved for sources that have rarely connected.
pub const FIRST_IN_ALL: RateLimit = RateLimit { per_second: 100.0, burst: 1000.0 };

/// Maximum number of unauthenticated connections, at about 65 kB of memory each. A closed
/// connection counts until QUIC has drained it. That takes three probe timeouts (RFC 9000, section
/// 10.2), which the peer can stretch by responding slowly.
pub const OPEN_MAX: usize = 384;

/// Number of the [`OPEN_MAX`] connections reserved for sources that have rarely connected.
pub const OPEN_FOR_FIRST: usize = 96;

/// Maximum number of unauthenticated connections from members' addresses. Higher than [`OPEN_MAX`],
/// because all members may start at once.
pub const OPEN_OF_MEMBERS_MAX: usize = 1024;

/// Threshold of open unauthenticated connections. Once it is reached, each network is limited to
/// [`OPEN_EACH_MAX`] connections, so that a few networks cannot use up the rest. A network is an
/// IPv4 address or an IPv6 /48, the largest prefix that one site usually has (RFC 6177).
pub const OPEN_CROWDED: usize = 256;

/// Maximum number of unauthenticated connections per network, once [`OPEN_CROWDED`] are open in
/// total.
pub const OPEN_EACH_MAX: usize = 8;

/// Maximum number of sources with their own token buckets. The fullest buckets are evicted first,
/// because those sources lose nothing by getting new ones.
pub const SOURCES_MAX: usize = 4096;

/// The origin of a connection: the smallest address range that one host may have to itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Source {
    /// An IPv4 address.
    V4(Ipv4Addr),
    /// The first 64 bits of an IPv6 address.
    V6([u8; 8]),
}

impl Source {
    /// Returns the site's network: the IPv4 address, or the IPv6 /48.
    pub fn network(self) -> Self {
        match self {
            Self::V4(_) => self,
            Self::V6([a, b, c, d, e, f, ..]) => Self::V6([a, b, c, d, e, f, 0, 0]),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::V4(address) => write!(f, "{address}"),
            Self::V6(prefix) => {
                write!(f, "{}", Ipv6Addr::from(u128::from(u64::from_be_bytes(*prefix)) << 64))
            }
        }
    }
}

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self::V4(address),
            IpAddr::V6(address) => {
                Self::V6(*address.octets().first_chunk().expect("an address has 16 bytes"))
            }
        }
    }
}

/// The token buckets of one source.
#[derive(Debug, Clone, Copy)]
struct SourceBuckets {
    /// Limits all of the source's handshakes.
    general: TokenBucket,
    /// Has a token only while the source has rarely connected.
    first: TokenBucket,
}

impl SourceBuckets {
    fn full(now: Duration) -> Self {
        Self {
            general: TokenBucket::full(PER_SOURCE, now),
            first: TokenBucket::full(FIRST_PER_SOURCE, now),
        }
    }

    fn refill(&mut self, now: Duration) {
        self.general.refill(PER_SOURCE, now);
        self.first.refill(FIRST_PER_SOURCE, now);
    }

    /// Returns the sum of the two buckets' fill ratios.
    fn fill_ratio(&self) -> f64 {
        self.general.fill_ratio(PER_SOURCE) + self.first.fill_ratio(FIRST_PER_SOURCE)
    }
}

/// Limits the handshake rate (per source, globally, and for members' addresses) and the number of
/// unauthenticated connections.
#[derive(Debug)]
pub struct HandshakeLimiter {
    sources: BTreeMap<Source, SourceBuckets>,
    /// The global bucket that any source can use.
    general: TokenBucket,
    /// The reserve for sources that have rarely connected.
    first: TokenBucket,
    /// The reserve for members' addresses.
    members: TokenBucket,
    open_general: OpenConnections,
    open_members: OpenConnections,
}

/// Counts of open unauthenticated connections, by network.
#[derive(Debug, Default)]
struct OpenConnections {
    /// Total number of open connections. Always equals the sum of the per-network counts.
    total: usize,
    by_network: BTreeMap<Source, usize>,
}

impl OpenConnections {
    /// Whether `source` may open another connection, given that at most `limit` can be open in
    /// total.
    fn has_capacity(&self, source: Source, limit: usize) -> bool {
        let count = self.by_network.get(&source.network()).copied().unwrap_or(0);
        self.total < limit && (self.total < OPEN_CROWDED || count < OPEN_EACH_MAX)
    }

    fn add_connection(&mut self, source: Source) {
        self.total += 1;
        *self.by_network.entry(source.network()).or_default() += 1;
    }

    fn remove_connection(&mut self, source: Source) {
        if let Some(count) = self.by_network.get_mut(&source.network()) {
            self.total -= 1;
            *count -= 1;
            if *count == 0 {
                self.by_network.remove(&source.network());
            }
        }
    }
}

/// The quota that a connection is charged to until it authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreauthPool {
    /// Connections from any source.
    General,
    /// Connections from members' addresses.
    Members,
}

impl HandshakeLimiter {
    /// Creates a limiter with full buckets.
    pub fn new(now: Duration) -> Self {
        Self {
            sources: BTreeMap::new(),
            general: TokenBucket::full(IN_ALL, now),
            first: TokenBucket::full(FIRST_IN_ALL, now),
            members: TokenBucket::full(IN_ALL, now),
            open_general: OpenConnections::default(),
            open_members: OpenConnections::default(),
        }
    }

    /// Admits a handshake from `source` and counts its connection as open until
    /// [`HandshakeLimiter::end`]. Returns `None` if a limit is reached. `is_member_address` reports
    /// whether a member has an address at this source, and is called only if needed.
    pub fn begin(
        &mut self,
        source: Source,
        is_member_address: impl FnOnce() -> bool,
        now: Duration,
    ) -> Option<PreauthPool> {
        self.general.refill(IN_ALL, now);
        self.first.refill(FIRST_IN_ALL, now);
        self.members.refill(IN_ALL, now);
        if !self.sources.contains_key(&source) && self.sources.len() >= SOURCES_MAX {
            self.evict_idle_sources(now);
        }
        let buckets = self.sources.entry(source).or_insert(SourceBuckets::full(now));
        buckets.refill(now);
        if !buckets.general.has_one() {
            return None;
        }

        let (global_bucket, pool) = if self.general.has_one()
            && self.open_general.has_capacity(source, OPEN_MAX - OPEN_FOR_FIRST)
        {
            (&mut self.general, PreauthPool::General)
        } else if self.members.has_one()
            && self.open_members.has_capacity(source, OPEN_OF_MEMBERS_MAX)
            && is_member_address()
        {
            (&mut self.members, PreauthPool::Members)
        } else if self.first.has_one()
            && buckets.first.has_one()
            && self.open_general.has_capacity(source, OPEN_MAX)
        {
            (&mut self.first, PreauthPool::General)
        } else {
            return None;
        };
        global_bucket.take();
        buckets.general.take();
        // Every handshake counts against "rarely connected", whichever global bucket paid for it.
        buckets.first.take_at_most_one();
        self.open_connections_mut(pool).add_connection(source);
        Some(pool)
    }

    /// Releases a connection, after it has authenticated or QUIC has drained it.
    pub fn end(&mut self, source: Source, pool: PreauthPool) {
        self.open_connections_mut(pool).remove_connection(source);
    }

    fn open_connections_mut(&mut self, pool: PreauthPool) -> &mut OpenConnections {
        match pool {
            PreauthPool::General => &mut self.open_general,
            PreauthPool::Members => &mut self.open_members,
        }
    }

    /// Whether to require address validation (RFC 9000, section 8.1.2). It is required once half of
    /// the global burst or half of this source's burst is used, or a quarter of the allowed
    /// connections are open. A peer that spoofs another host's address can therefore use up at most
    /// half of that host's burst.
    pub fn needs_address_validation(&self, source: Source) -> bool {
        let buckets = self.sources.get(&source);
        self.general.fill_ratio(IN_ALL) < 0.5
            || buckets.is_some_and(|buckets| buckets.general.fill_ratio(PER_SOURCE) < 0.5)
            || self.open_general.total + self.open_members.total >= OPEN_MAX / 4
    }

    /// Evicts the half of the sources that have the fullest buckets.
    fn evict_idle_sources(&mut self, now: Duration) {
        for buckets in self.sources.values_mut() {
            buckets.refill(now);
        }
        let mut fill_ratios: Vec<f64> =
            self.sources.values().map(SourceBuckets::fill_ratio).collect();
        fill_ratios.sort_by(f64::total_cmp);
        let median = fill_ratios[fill_ratios.len() / 2];
        self.sources.retain(|_, buckets| buckets.fill_ratio() < median);
    }
}

/// A fixed number of slots for unauthenticated peers. When all are in use, a new peer evicts the
/// oldest slot among the sources that hold the most slots, unless its own source already holds as
/// many. Many sources with one slot each therefore cannot lock others out, because their slots are
/// evicted in turn.
///
/// [`IN_ALL`] and [`FIRST_IN_ALL`] allow 500 handshakes per second, plus their bursts. That rate
/// could evict slots continuously, so members have separate slots.
#[derive(Debug)]
pub struct PreauthSlots {
    limit: usize,
    /// The ID of the next slot.
    next: u64,
    /// The holder of each slot in use, by slot ID, and so oldest first.
    occupied: BTreeMap<u64, Source>,
    /// How many slots each source holds.
    of_source: BTreeMap<Source, usize>,
}

/// An acquired slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredSlot {
    /// The slot's ID. IDs increase in order of acquisition.
    pub place: u64,
    /// The slot that was evicted for this one.
    pub instead_of: Option<u64>,
}

impl PreauthSlots {
    /// Creates `limit` free slots.
    pub fn new(limit: usize) -> Self {
        Self { limit, next: 0, occupied: BTreeMap::new(), of_source: BTreeMap::new() }
    }

    /// Returns the number of slots in use.
    pub fn taken(&self) -> usize {
        self.occupied.len()
    }

    /// Acquires a slot for `source`. Returns `None` if all are in use and no source holds more than
    /// this one.
    pub fn take(&mut self, source: Source) -> Option<AcquiredSlot> {
        let mut instead_of = None;
        if self.occupied.len() >= self.limit {
            let held_by_source = self.of_source.get(&source).copied().unwrap_or(0);
            let held_max = self.of_source.values().copied().max()?;
            if held_max <= held_by_source {
                return None;
            }
            let (&oldest, _) =
                self.occupied.iter().find(|(_, holder)| self.of_source[*holder] == held_max)?;
            self.leave(oldest);
            instead_of = Some(oldest);
        }
        let slot_id = self.next;
        self.next += 1;
        self.occupied.insert(slot_id, source);
        *self.of_source.entry(source).or_default() += 1;
        Some(AcquiredSlot { place: slot_id, instead_of })
    }

    /// Releases a slot. Does nothing if it is already released.
    pub fn leave(&mut self, slot_id: u64) {
        let Some(source) = self.occupied.remove(&slot_id) else { return };
        if let Some(held) = self.of_source.get_mut(&source) {
            *held -= 1;
            if *held == 0 {
                self.of_source.remove(&source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use proptest::prelude::*;

    use super::*;

    fn source(n: u32) -> Source {
        Source::from(IpAddr::from(Ipv4Addr::from_bits(0x0a00_0000 + n)))
    }

    fn millis(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Begins a handshake and ends it immediately. Returns whether it was admitted.
    fn try_handshake(
        handshakes: &mut HandshakeLimiter,
        source: Source,
        is_member_address: bool,
        now: Duration,
    ) -> bool {
        let begun = handshakes.begin(source, || is_member_address, now);
        if let Some(pool) = begun {
            handshakes.end(source, pool);
        }
        begun.is_some()
    }

    /// A closed connection must count against the limit until QUIC has drained it, because the peer
    /// controls how long that takes. Without the limit, 2,000 connections at once or 400 per second
    /// grow the agent's memory by 58 MB.
    #[test]
    fn unauthenticated_connections_count_until_drained() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        let mut begin = |n, is_member| handshakes.begin(source(n), || is_member, millis(0));
        let of_one = (0..290).filter(|_| begin(1, false).is_some()).count();
        assert_eq!(of_one, OPEN_CROWDED);
        let of_two = (0..290).filter(|_| begin(2, false).is_some()).count();
        assert_eq!(of_two, OPEN_EACH_MAX, "a few networks cannot use up what is left");
        let of_many = (0..2_000).filter(|n| begin(10 + n % 320, false).is_some()).count();
        assert_eq!(of_one + of_two + of_many, OPEN_MAX);
        assert_eq!(begin(5_000, true), Some(PreauthPool::Members));
        handshakes.end(source(1), PreauthPool::General);
        assert!(handshakes.begin(source(5_001), || false, millis(0)).is_some());
        assert!(handshakes.begin(source(5_002), || false, millis(0)).is_none());
    }

    /// The number of open connections must trigger address validation too. A peer with a spoofed
    /// address can release its slot immediately and still keep the connection open by faking a long
    /// round trip.
    #[test]
    fn address_validation_starts_at_a_quarter_of_the_connection_limit() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        for n in 0..OPEN_MAX / 4 {
            assert!(!handshakes.needs_address_validation(source(9_000)), "{n}");
            let ms = millis(n as u64 * 1_000);
            assert!(handshakes.begin(source(n as u32), || false, ms).is_some());
        }
        assert!(handshakes.needs_address_validation(source(9_000)));
    }

    #[test]
    fn connections_are_counted_per_ipv6_site() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        let host =
            |site: u16, n: u16| Source::from(IpAddr::from([0x2001, 0xdb8, site, n, 0, 0, 0, 1]));
        let of_one =
            (0..300).filter(|n| handshakes.begin(host(1, *n), || false, millis(0)).is_some());
        assert_eq!(of_one.count(), OPEN_CROWDED);
        assert!(handshakes.begin(host(2, 0), || false, millis(0)).is_some());
        handshakes.end(host(1, 9), PreauthPool::General);
        assert_eq!(handshakes.open_general.total, OPEN_CROWDED);
    }

    #[test]
    fn new_source_gets_a_reserved_connection() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        let mut held = Vec::new();
        for n in 0..1_000 {
            let pool = handshakes.begin(source(n % 50), || false, millis(0));
            held.extend(pool.map(|pool| (source(n % 50), pool)));
        }
        assert_eq!(held.len(), OPEN_MAX - OPEN_FOR_FIRST);
        assert!(handshakes.begin(source(9_000), || false, millis(0)).is_some());
        assert!(handshakes.begin(source(0), || false, millis(0)).is_none());
        for (source, pool) in held {
            handshakes.end(source, pool);
        }
        assert_eq!(handshakes.open_general.total, 1);
        assert_eq!(handshakes.open_general.by_network.len(), 1);
    }

    #[test]
    fn source_is_ipv4_address_or_ipv6_prefix() {
        let of = |text: &str| Source::from(text.parse::<IpAddr>().unwrap());
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
        assert_eq!(of("2001:db8:0:1::5"), of("2001:db8:0:1:ffff::"));
        assert_ne!(of("2001:db8:0:1::5"), of("2001:db8:0:2::5"));
        assert_ne!(of("::"), Source::from(IpAddr::V6(Ipv6Addr::from([1; 16]))));
    }

    /// One address must not be able to exhaust the global limit of 400 handshakes per second.
    #[test]
    fn one_source_cannot_exhaust_the_global_limit() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        let mut begin = |n, ms| try_handshake(&mut handshakes, source(n), false, millis(ms));
        let greedy = (0..60_000).filter(|ms| begin(1, *ms)).count();
        assert!((6200..=6400).contains(&greedy), "{greedy}");
        assert!((0..100).all(|n| begin(100 + n, 60_000)), "the others come in all the same");
    }

    #[test]
    fn members_are_admitted_when_global_limit_is_exhausted() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        assert!(!handshakes.needs_address_validation(source(1)));
        let admitted = (0..5000)
            .filter(|n| try_handshake(&mut handshakes, source(*n), false, millis(0)))
            .count();
        assert_eq!(admitted, (IN_ALL.burst + FIRST_IN_ALL.burst) as usize);
        assert!(handshakes.needs_address_validation(source(9999)));
        let members = (5000..9000)
            .filter(|n| try_handshake(&mut handshakes, source(*n), true, millis(0)))
            .count();
        assert_eq!(members, IN_ALL.burst as usize);
        assert!(handshakes.sources.len() <= SOURCES_MAX);
    }

    /// 200 addresses that exhaust the global limit must not lock out a joiner with an invitation.
    #[test]
    fn new_source_has_priority_over_repeat_sources() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        let mut turned_away = 0;
        for ms in 0..60_000 {
            for n in 0..5 {
                let again = source(((ms * 5 + n) % 200) as u32);
                turned_away += u64::from(!try_handshake(&mut handshakes, again, false, millis(ms)));
            }
            if ms % 100 == 99 {
                let newcomer = source(1_000 + ms as u32);
                assert!(try_handshake(&mut handshakes, newcomer, false, millis(ms)), "at {ms} ms");
            }
        }
        assert!(turned_away > 200_000, "{turned_away}");
    }

    #[test]
    fn busy_sources_survive_eviction() {
        let mut handshakes = HandshakeLimiter::new(millis(0));
        while try_handshake(&mut handshakes, source(0), true, millis(0)) {}
        for n in 1..20_000 {
            try_handshake(&mut handshakes, source(n), true, millis(1));
        }
        assert!(!try_handshake(&mut handshakes, source(0), true, millis(1)));
        assert!(handshakes.sources.len() <= SOURCES_MAX);
    }

    #[test]
    fn source_with_most_slots_loses_its_oldest() {
        let mut slots = PreauthSlots::new(4);
        let of = |slots: &mut PreauthSlots, n| slots.take(source(n));
        let first: Vec<u64> = (0..4).map(|_| of(&mut slots, 1).unwrap().place).collect();
        assert_eq!(of(&mut slots, 1), None, "it takes none from itself");
        assert_eq!(of(&mut slots, 2).unwrap().instead_of, Some(first[0]));
        assert_eq!(of(&mut slots, 3).unwrap().instead_of, Some(first[1]));
        assert_eq!(of(&mut slots, 1), None);
        assert_eq!(of(&mut slots, 4).unwrap().instead_of, Some(first[2]));
        slots.leave(first[0]);
        assert_eq!(slots.taken(), 4, "it was given up before");
        slots.leave(first[3]);
        assert_eq!(of(&mut slots, 5).unwrap().instead_of, None);
    }

    /// Sources that fill all slots with one each must not lock out everyone else.
    #[test]
    fn oldest_slot_is_evicted_when_sources_are_tied() {
        let mut slots = PreauthSlots::new(4);
        let first: Vec<u64> = (0..4).map(|n| slots.take(source(n)).unwrap().place).collect();
        assert_eq!(slots.take(source(3)), None, "it has as many as anybody");
        for (n, oldest) in first.iter().enumerate() {
            let taken = slots.take(source(10 + n as u32)).unwrap();
            assert_eq!(taken.instead_of, Some(*oldest));
        }
        assert_eq!(slots.taken(), 4);
    }

    proptest! {
        #[test]
        fn slot_count_is_bounded_and_consistent(
            steps in prop::collection::vec((0u32..5, any::<bool>(), any::<prop::sample::Index>()), 0..200),
        ) {
            let mut slots = PreauthSlots::new(7);
            let mut held: Vec<u64> = Vec::new();
            for (n, leaves, which) in steps {
                if leaves && !held.is_empty() {
                    slots.leave(held.swap_remove(which.index(held.len())));
                } else if let Some(taken) = slots.take(source(n)) {
                    held.retain(|slot_id| Some(*slot_id) != taken.instead_of);
                    held.push(taken.place);
                }
                prop_assert_eq!(slots.taken(), held.len());
                prop_assert!(held.len() <= 7);
                prop_assert_eq!(slots.of_source.values().sum::<usize>(), held.len());
            }
        }
    }
}
