//! A caching resolver for the host names in node addresses.
//!
//! Names are resolved on use by the system resolver (`/etc/hosts` and DNS). A result is fresh for
//! `CACHE_TTL`. After that it is still served while a refresh runs (stale-while-revalidate), so a
//! DNS outage does not make known nodes unreachable. A caller waits at most `WAIT_MAX`, and one
//! that cannot wait uses the cache.

#[cfg(any(test, feature = "test-util"))]
pub mod testing;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_types::address::{Address, HostName};
use peerage_types::links::{NAMES_MAX, is_dialable};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// Time after which a cached result is refreshed.
const CACHE_TTL: Duration = Duration::from_secs(30);

/// Minimum interval before a failed lookup is retried.
const NEGATIVE_TTL: Duration = Duration::from_secs(5);

/// Minimum interval between lookups of a name whose cached addresses are unreachable.
const UNREACHABLE_TTL: Duration = Duration::from_secs(2);

/// Maximum wait for a name that is not cached.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Maximum number of addresses used per name.
const ANSWERS_MAX: usize = 4;

/// Maximum number of cached names. The least recently used is evicted.
const CACHE_ENTRIES_MAX: usize = 1024;

/// Maximum number of concurrent lookups. Each blocks a thread until the system resolver returns.
const LOOKUPS_MAX: usize = 4;

/// The result of a lookup.
pub type LookupResult = io::Result<Vec<IpAddr>>;

/// A pending lookup.
pub type LookupFuture = Pin<Box<dyn Future<Output = LookupResult> + Send>>;

/// A lookup function: the system resolver, or a simulated one.
pub type Lookup = dyn Fn(&HostName) -> LookupFuture + Send + Sync;

/// A host name could not be resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name} does not resolve: {cause}")]
pub struct UnresolvedNameError {
    /// The name.
    pub name: HostName,
    /// The resolver's error message.
    pub cause: Arc<str>,
}

/// A caching name resolver. Clones share the cache.
#[derive(Clone)]
pub struct Resolver(Arc<Shared>);

struct Shared {
    lookup: Box<Lookup>,
    names: Mutex<BTreeMap<HostName, Entry>>,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct Entry {
    /// The last resolved addresses, at most [`ANSWERS_MAX`]; empty until a lookup succeeds.
    addresses: Vec<IpAddr>,
    /// The error of the last lookup, if it failed.
    failure: Option<Arc<str>>,
    /// When the last lookup ended.
    last_lookup: Option<Instant>,
    /// When the name was last used.
    last_used: Instant,
    /// A channel that closes when the running lookup ends; `None` if no lookup is running.
    in_flight: Option<watch::Receiver<()>>,
}

impl Entry {
    fn new(now: Instant) -> Self {
        Self {
            addresses: Vec::new(),
            failure: None,
            last_lookup: None,
            last_used: now,
            in_flight: None,
        }
    }

    /// Returns whether a new lookup should start. A successful result is valid for `ttl`.
    fn is_lookup_due(&self, ttl: Duration, now: Instant) -> bool {
        let valid_for = if self.failure.is_some() { NEGATIVE_TTL } else { ttl };
        self.in_flight.is_none()
            && self.last_lookup.is_none_or(|looked_up_at| now >= looked_up_at + valid_for)
    }

    /// Stores the result of a lookup. Addresses that were already cached keep their order, because
    /// DNS servers rotate their records and a working address should not lose its position.
    fn record_result(&mut self, result: LookupResult) {
        let ips: Vec<IpAddr> = match result {
            Ok(ips) => ips.into_iter().map(|ip| ip.to_canonical()).collect(),
            Err(error) => {
                self.failure = Some(error_message(&error).into());
                return;
            }
        };
        let mut answer = Vec::new();
        let known = self.addresses.iter().filter(|ip| ips.contains(ip));
        for ip in known.chain(ips.iter().filter(|ip| is_dialable(**ip))) {
            if answer.len() < ANSWERS_MAX && !answer.contains(ip) {
                answer.push(*ip);
            }
        }
        if !answer.is_empty() {
            self.addresses = answer;
            self.failure = None;
        } else if let Some(ip) = ips.first() {
            self.failure = Some(format!("{ip} is not a valid host address").into());
        } else {
            self.failure = Some("it has no address".into());
        }
    }
}

/// Returns the resolver's error message without the prefix that the standard library adds.
fn error_message(error: &io::Error) -> String {
    let text = error.to_string();
    text.strip_prefix("failed to lookup address information: ").unwrap_or(&text).to_owned()
}

impl Resolver {
    /// Returns a resolver backed by the system resolver.
    pub fn system() -> Self {
        Self::of(|name| {
            let name = name.as_str().to_owned();
            Box::pin(async move {
                let found = tokio::net::lookup_host((name, 0)).await?;
                Ok(found.map(|address| address.ip()).collect())
            })
        })
    }

    /// Returns a resolver that fails for every name.
    pub fn none() -> Self {
        Self::of(|_| {
            let error = io::Error::new(io::ErrorKind::NotFound, "name resolution is not available");
            Box::pin(std::future::ready(Err(error)))
        })
    }

    /// Returns a resolver backed by the function `lookup`.
    pub fn of(lookup: impl Fn(&HostName) -> LookupFuture + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            lookup: Box::new(lookup),
            names: Mutex::default(),
            permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        }))
    }

    /// Returns the addresses of a name: from the cache if present, otherwise by waiting up to
    /// `WAIT_MAX` for a lookup. Requires a tokio runtime.
    ///
    /// # Errors
    /// [`UnresolvedNameError`] if the lookup fails or times out.
    pub async fn resolve(&self, name: &HostName) -> Result<Vec<IpAddr>, UnresolvedNameError> {
        let (answer, in_flight) = self.get_or_refresh(name, CACHE_TTL);
        if !answer.is_empty() {
            return Ok(answer);
        }
        if let Some(mut in_flight) = in_flight {
            // The result is ignored because the cache entry is read next, whether the lookup ended
            // or timed out.
            let _ = timeout(WAIT_MAX, in_flight.changed()).await;
        }
        let names = self.lock_cache();
        let cause = match names.get(name) {
            Some(entry) if !entry.addresses.is_empty() => return Ok(entry.addresses.clone()),
            Some(Entry { failure: Some(failure), in_flight: None, .. }) => failure.clone(),
            _ => format!("no answer within {}s", WAIT_MAX.as_secs()).into(),
        };
        Err(UnresolvedNameError { name: name.clone(), cause })
    }

    /// Resolves `addresses` from the cache only, in order, using at most [`NAMES_MAX`] names.
    /// Missing or stale names are refreshed in the background, which requires a tokio runtime.
    pub fn resolve_cached(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        let mut resolved = Vec::with_capacity(addresses.len());
        let mut name_count = 0;
        for address in addresses {
            match address {
                Address::Ip(address) => resolved.push(*address),
                Address::Name { host, port } => {
                    name_count += 1;
                    if name_count <= NAMES_MAX {
                        let (ips, _in_flight) = self.get_or_refresh(host, CACHE_TTL);
                        resolved.extend(ips.into_iter().map(|ip| SocketAddr::from((ip, *port))));
                    }
                }
            }
        }
        resolved
    }

    /// Refreshes a name early. Call it when the name's addresses are unreachable, since they may
    /// have changed.
    pub fn report_unreachable(&self, name: &HostName) {
        self.get_or_refresh(name, UNREACHABLE_TTL);
    }

    /// Returns the cached addresses of `name`, and a channel that closes when its running lookup
    /// ends. Starts a lookup if the entry is stale.
    fn get_or_refresh(
        &self,
        name: &HostName,
        ttl: Duration,
    ) -> (Vec<IpAddr>, Option<watch::Receiver<()>>) {
        let now = Instant::now();
        let mut names = self.lock_cache();
        if !names.contains_key(name) && names.len() >= CACHE_ENTRIES_MAX {
            // Names with a running lookup are never evicted, so that the cache limit also bounds
            // the number of lookup tasks.
            let idle = names.iter().filter(|(_, entry)| entry.in_flight.is_none());
            let oldest =
                idle.min_by_key(|(_, entry)| entry.last_used).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else { return (Vec::new(), None) };
            names.remove(&oldest);
        }
        let entry = names.entry(name.clone()).or_insert_with(|| Entry::new(now));
        entry.last_used = now;
        if entry.is_lookup_due(ttl, now) {
            let (in_flight_guard, in_flight) = watch::channel(());
            entry.in_flight = Some(in_flight);
            crate::task::spawn(self.clone().run_lookup(name.clone(), in_flight_guard));
        }
        (entry.addresses.clone(), entry.in_flight.clone())
    }

    async fn run_lookup(self, name: HostName, _in_flight_guard: watch::Sender<()>) {
        let permit = self.0.permits.clone().acquire_owned().await;
        let found = (self.0.lookup)(&name).await;
        drop(permit);
        let mut names = self.lock_cache();
        let Some(entry) = names.get_mut(&name) else { return };
        let old_addresses = entry.addresses.clone();
        let old_failure = entry.failure.clone();
        entry.record_result(found);
        entry.last_lookup = Some(Instant::now());
        entry.in_flight = None;
        match &entry.failure {
            Some(cause) if old_failure.as_ref() != Some(cause) => {
                tracing::debug!(%name, %cause, "a name does not resolve");
            }
            None if old_addresses != entry.addresses => {
                tracing::debug!(%name, leads_to = ?entry.addresses, "a name was looked up");
            }
            _ => {}
        }
    }

    fn lock_cache(&self) -> MutexGuard<'_, BTreeMap<HostName, Entry>> {
        self.0.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("names", &self.lock_cache().len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::Zone;
    use super::*;

    fn parse_host_name(text: &str) -> HostName {
        text.parse().unwrap()
    }

    fn parse_ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|ip| ip.parse().unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn stale_result_is_served_while_refreshing() {
        let zone = Zone::default();
        zone.set("pve-1.lan", &["192.0.2.1"]);
        let resolver = zone.resolver();
        let host = parse_host_name("pve-1.lan");
        assert_eq!(resolver.resolve(&host).await, Ok(parse_ips(&["192.0.2.1"])));
        zone.set("pve-1.lan", &["192.0.2.2"]);
        zone.set_latency(Duration::from_secs(20));
        assert_eq!(resolver.resolve(&host).await, Ok(parse_ips(&["192.0.2.1"])));
        assert_eq!(zone.lookup_count(), 1);

        tokio::time::sleep(CACHE_TTL).await;

        let before = Instant::now();
        assert_eq!(resolver.resolve(&host).await, Ok(parse_ips(&["192.0.2.1"])));
        assert_eq!(before.elapsed(), Duration::ZERO, "the old answer is used at once");
        tokio::time::sleep(Duration::from_secs(21)).await;
        assert_eq!(resolver.resolve(&host).await, Ok(parse_ips(&["192.0.2.2"])));
        assert_eq!(zone.lookup_count(), 2);
        // The cached result is still served after lookups start failing.
        zone.remove("pve-1.lan");
        for _ in 0..10 {
            tokio::time::sleep(CACHE_TTL).await;
            assert_eq!(resolver.resolve(&host).await, Ok(parse_ips(&["192.0.2.2"])));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_wait_is_bounded_and_reports_the_cause() {
        let zone = Zone::default();
        let resolver = zone.resolver();
        let host = parse_host_name("nowhere.lan");
        let error = resolver.resolve(&host).await.unwrap_err();
        assert_eq!(error.to_string(), "nowhere.lan does not resolve: Name or service not known");
        // A failed lookup is retried only after a delay.
        assert!(resolver.resolve(&host).await.is_err());
        assert_eq!(zone.lookup_count(), 1);
        tokio::time::sleep(NEGATIVE_TTL).await;
        zone.set_latency(Duration::from_secs(60));
        let before = Instant::now();
        let error = resolver.resolve(&host).await.unwrap_err();
        assert_eq!(before.elapsed(), WAIT_MAX);
        assert!(error.to_string().ends_with("no answer within 2s"), "{error}");
        assert_eq!(zone.lookup_count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn unusable_addresses_are_dropped_and_count_is_capped() {
        let zone = Zone::default();
        let resolver = zone.resolver();
        let mut all = vec!["0.0.0.0", "224.0.0.1", "240.0.0.1", "169.254.1.1", "fe80::1"];
        zone.set("odd.lan", &all);
        let error = resolver.resolve(&parse_host_name("odd.lan")).await.unwrap_err();
        assert!(error.to_string().ends_with("0.0.0.0 is not a valid host address"), "{error}");
        let usable = ["2001:db8::1", "192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.3"];
        all.extend(usable);
        all.push("192.0.2.4");
        zone.set("many.lan", &all);
        let used = parse_ips(&["2001:db8::1", "192.0.2.1", "192.0.2.2", "192.0.2.3"]);
        assert_eq!(resolver.resolve(&parse_host_name("many.lan")).await, Ok(used.clone()));
        // The server rotates its records, but the known addresses keep their order.
        zone.set("many.lan", &["192.0.2.4", "192.0.2.3", "192.0.2.2", "192.0.2.1", "2001:db8::1"]);
        resolver.report_unreachable(&parse_host_name("many.lan"));
        tokio::time::sleep(UNREACHABLE_TTL).await;
        resolver.report_unreachable(&parse_host_name("many.lan"));
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(zone.lookup_count(), 3);
        assert_eq!(resolver.resolve(&parse_host_name("many.lan")).await, Ok(used));
    }

    #[tokio::test(start_paused = true)]
    async fn cached_resolve_never_waits_and_limits_names() {
        let zone = Zone::default();
        for n in 1..=5 {
            zone.set(&format!("pve-{n}.lan"), &[&format!("192.0.2.{n}")]);
        }
        let resolver = zone.resolver();
        let mut addresses: Vec<Address> =
            (1..=5).map(|n| format!("pve-{n}.lan:{n}").parse().unwrap()).collect();
        addresses.insert(1, "198.51.100.1:9".parse().unwrap());
        assert_eq!(resolver.resolve_cached(&addresses), ["198.51.100.1:9".parse().unwrap()]);
        tokio::time::sleep(Duration::from_millis(1)).await;
        let known: Vec<String> =
            resolver.resolve_cached(&addresses).iter().map(ToString::to_string).collect();
        let all = ["192.0.2.1:1", "198.51.100.1:9", "192.0.2.2:2", "192.0.2.3:3", "192.0.2.4:4"];
        assert_eq!(known, all);
        assert_eq!(zone.lookup_count(), NAMES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_lookups_and_cache_size_are_bounded() {
        let zone = Zone::default();
        zone.set_latency(Duration::from_secs(600));
        let resolver = zone.resolver();
        for n in 0..CACHE_ENTRIES_MAX + 10 {
            resolver.report_unreachable(&parse_host_name(&format!("host-{n}")));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(zone.lookup_count(), LOOKUPS_MAX);
        assert_eq!(resolver.lock_cache().len(), CACHE_ENTRIES_MAX);
        assert!(
            !resolver
                .lock_cache()
                .contains_key(&parse_host_name(&format!("host-{CACHE_ENTRIES_MAX}")))
        );
    }
}
