//! Dial-back: checks that a joiner is reachable at its advertised addresses, or at the source
//! address of its packets.
//!
//! A host behind NAT may not know its public address, but the seed observes one. If the joiner
//! responds there, the address is added to its record alongside the advertised ones.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use peerage_base::resolver::Resolver;
use peerage_cluster::roster::{ADDRESSES_MAX, SEEN_MAX};
use peerage_mesh::small_mtu_hint;
use peerage_types::address::Address;
use peerage_types::links::{NAMES_MAX, canonical, is_dialable};
use peerage_types::time::HumanDuration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// Timeout for dialling the joiner's addresses, after name resolution.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(3);

/// Extra time to wait for the dials to a joining node's source addresses, once it has responded at
/// any address.
const OBSERVED_GRACE: Duration = Duration::from_millis(500);

/// The origin of an address that is dialled.
#[derive(Debug, Clone, PartialEq, Eq)]
enum DialBackCandidate {
    /// An address that the joiner advertised.
    Advertised,
    /// A source address of the joiner's packets.
    Observed(SocketAddr),
}

/// Why a joiner was not reached at any address.
#[derive(Debug, Default, thiserror::Error)]
pub(super) struct UnreachableError {
    /// The errors for names that do not resolve.
    unresolved: Vec<String>,
    /// The last dial error.
    last_dial_error: Option<String>,
    /// The first source address of its packets that was tried.
    observed: Option<SocketAddr>,
}

/// Dials a joiner at its advertised and observed addresses. Succeeds once it responds anywhere, and
/// returns the observed addresses at which it responded.
pub(super) async fn dial_back<F>(
    advertised: &[Address],
    remote: SocketAddr,
    resolver: &Resolver,
    dial: impl Fn(SocketAddr) -> F + Clone + Send + Sync + 'static,
) -> Result<Vec<SocketAddr>, UnreachableError>
where
    F: Future<Output = io::Result<()>> + Send,
{
    let sources = observed_candidates(advertised, remote);
    let mut dialling = JoinSet::new();
    let mut names_left = NAMES_MAX;
    for address in advertised.iter().take(ADDRESSES_MAX).cloned() {
        if address.name().is_some() {
            if names_left == 0 {
                continue;
            }
            names_left -= 1;
        }
        let resolver = resolver.clone();
        let dial = dial.clone();
        dialling.spawn(async move {
            (DialBackCandidate::Advertised, dial_advertised(address, resolver, dial).await)
        });
    }
    for source in sources.iter().copied() {
        let dial = dial.clone();
        dialling.spawn(async move {
            let dialled = dial_with_timeout(source, &dial).await;
            let outcome = dialled.map_err(|error| DialBackError::Silent(error.to_string()));
            (DialBackCandidate::Observed(source), outcome)
        });
    }

    // Wait for the first response, and then briefly for the remaining source addresses.
    let mut is_reached = false;
    let mut responding_sources = Vec::new();
    let mut sources_pending = sources.len();
    let mut causes = UnreachableError { observed: sources.first().copied(), ..Default::default() };
    let mut deadline = None;
    while !is_reached || sources_pending > 0 {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, dialling.join_next()).await.unwrap_or(None),
            None => dialling.join_next().await,
        };
        let Some(Ok((candidate, outcome))) = next else { break };
        if candidate != DialBackCandidate::Advertised {
            sources_pending -= 1;
        }
        match (candidate, outcome) {
            (DialBackCandidate::Advertised, Ok(())) => is_reached = true,
            (DialBackCandidate::Observed(source), Ok(())) => {
                is_reached = true;
                responding_sources.push(source);
            }
            (DialBackCandidate::Advertised, Err(DialBackError::Silent(cause))) => {
                causes.last_dial_error = Some(cause)
            }
            (DialBackCandidate::Advertised, Err(DialBackError::Unresolved(cause))) => {
                causes.unresolved.push(cause)
            }
            (DialBackCandidate::Observed(_), Err(_)) => {}
        }
        if is_reached && deadline.is_none() {
            deadline = Some(Instant::now() + OBSERVED_GRACE);
        }
    }
    if !is_reached {
        return Err(causes);
    }

    // Drop observed addresses that an advertised name resolves to, because a stored IP address
    // would go stale after a DNS change. First wait for the lookups, which can be slower than the
    // dial.
    if let Some(deadline) = deadline
        && !responding_sources.is_empty()
    {
        let lookups = advertised.iter().filter_map(Address::name).take(NAMES_MAX);
        let lookups = futures_util::future::join_all(lookups.map(|name| resolver.resolve(name)));
        let _too_late = timeout_at(deadline, lookups).await;
    }
    let resolved = resolver.resolve_cached(advertised);
    responding_sources.retain(|source| !resolved.iter().any(|at| canonical(*at) == *source));
    Ok(responding_sources)
}

/// Why the joiner was not reached at one advertised address.
enum DialBackError {
    Silent(String),
    Unresolved(String),
}

async fn dial_advertised<F>(
    address: Address,
    resolver: Resolver,
    dial: impl Fn(SocketAddr) -> F,
) -> Result<(), DialBackError>
where
    F: Future<Output = io::Result<()>> + Send,
{
    let resolved = match &address {
        Address::Ip(address) => vec![*address],
        Address::Name { host, port } => {
            let found = resolver.resolve(host).await;
            let found = found.map_err(|error| DialBackError::Unresolved(error.to_string()))?;
            found.into_iter().map(|ip| (ip, *port).into()).collect()
        }
    };
    let mut dialling = futures_util::stream::FuturesUnordered::new();
    for at in resolved {
        let dialled = dial_with_timeout(at, &dial);
        dialling.push(async move { (at, dialled.await) });
    }

    let mut last_cause = String::new();
    while let Some((at, outcome)) = futures_util::StreamExt::next(&mut dialling).await {
        last_cause = match (outcome, address.name()) {
            (Ok(()), _) => return Ok(()),
            (Err(cause), None) => cause.to_string(),
            (Err(cause), Some(name)) => {
                format!("the admitting node resolves {name} to {}: {cause}", at.ip())
            }
        };
    }
    Err(DialBackError::Silent(last_cause))
}

async fn dial_with_timeout<F>(at: SocketAddr, dial: &impl Fn(SocketAddr) -> F) -> io::Result<()>
where
    F: Future<Output = io::Result<()>> + Send,
{
    if let Ok(dialled) = timeout(DIAL_BACK_TIMEOUT, dial(at)).await {
        return dialled;
    }
    let cause = small_mtu_hint(at)
        .unwrap_or_else(|| format!("no answer within {}", HumanDuration(DIAL_BACK_TIMEOUT)));
    Err(io::Error::new(io::ErrorKind::TimedOut, cause))
}

/// Returns the addresses to try besides the advertised ones: the source address `remote`, and the
/// same IP with the advertised port, in case a router forwards it. Empty if `remote` is a loopback,
/// link-local or reserved address.
fn observed_candidates(advertised: &[Address], remote: SocketAddr) -> Vec<SocketAddr> {
    let remote = canonical(remote);
    if !is_dialable(remote.ip()) || remote.ip().is_loopback() {
        return Vec::new();
    }

    let mut sources = vec![remote];
    let at_advertised_port =
        advertised.first().map(|first| SocketAddr::from((remote.ip(), first.port())));
    sources.extend(at_advertised_port.filter(|at| *at != remote && at.port() != 0));
    sources.retain(|at| {
        !advertised.iter().filter_map(Address::ip).any(|known| canonical(known) == *at)
    });
    sources.truncate(SEEN_MAX);
    sources
}

impl fmt::Display for UnreachableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut causes: Vec<String> =
            self.last_dial_error.iter().chain(&self.unresolved).cloned().collect();
        if causes.is_empty() {
            causes.push("it has not advertised an address".to_owned());
        }
        if let Some(source) = self.observed {
            causes.push(format!("it does not respond at its source address {source} either"));
        }
        f.write_str(&causes.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::{Arc, Mutex};

    use peerage_base::resolver::testing::Zone;

    use super::*;

    fn socket_addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn parse_addresses(texts: &[&str]) -> Vec<Address> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Runs [`dial_back`] against a simulated joining node. `responses` lists the addresses at
    /// which it responds, each with a delay in milliseconds. Returns the result and the addresses
    /// tried.
    async fn run_dial_back(
        advertised: &[Address],
        remote: &str,
        zone: &Zone,
        responses: &[(&str, u64)],
    ) -> (Result<Vec<SocketAddr>, String>, BTreeSet<SocketAddr>) {
        let tried = Arc::new(Mutex::new(BTreeSet::new()));
        let responses: Vec<(SocketAddr, u64)> =
            responses.iter().map(|(a, ms)| (socket_addr(a), *ms)).collect();
        let seen = tried.clone();
        let dial = move |to: SocketAddr| {
            seen.lock().unwrap().insert(to);
            let answer = responses.iter().find(|(at, _)| *at == to).map(|(_, ms)| *ms);
            async move {
                match answer {
                    Some(ms) => {
                        tokio::time::sleep(Duration::from_millis(ms)).await;
                        Ok(())
                    }
                    None => Err(io::Error::other(format!("{to} is silent"))),
                }
            }
        };
        let reached = dial_back(advertised, socket_addr(remote), &zone.resolver(), dial).await;
        let tried = tried.lock().unwrap().clone();
        (reached.map_err(|error| error.to_string()), tried)
    }

    const ADVERTISED: &str = "10.0.0.5:4747";
    const SOURCE: &str = "203.0.113.9:31000";

    #[tokio::test(start_paused = true)]
    async fn joiner_is_reached_at_its_source_address() {
        let zone = Zone::default();
        let (found, tried) =
            run_dial_back(&parse_addresses(&[ADVERTISED]), SOURCE, &zone, &[(SOURCE, 50)]).await;
        assert_eq!(found, Ok(vec![socket_addr(SOURCE)]));
        let all = [ADVERTISED, SOURCE, "203.0.113.9:4747"].map(socket_addr);
        assert_eq!(tried, all.into());
        // The source IP with the advertised port is tried too, in case a router forwards that port.
        let forwarded = "203.0.113.9:4747";
        let (found, _) =
            run_dial_back(&parse_addresses(&[ADVERTISED]), SOURCE, &zone, &[(forwarded, 50)]).await;
        assert_eq!(found, Ok(vec![socket_addr(forwarded)]));
    }

    #[tokio::test(start_paused = true)]
    async fn observed_address_is_kept_if_it_responds_in_time() {
        let zone = Zone::default();
        for (after_ms, expected) in [(400, vec![socket_addr(SOURCE)]), (900, vec![])] {
            let responses = [(ADVERTISED, 10), (SOURCE, after_ms)];
            let before = Instant::now();
            let (found, _) =
                run_dial_back(&parse_addresses(&[ADVERTISED]), SOURCE, &zone, &responses).await;
            assert_eq!(found, Ok(expected), "{after_ms}");
            assert!(before.elapsed() <= Duration::from_millis(510));
        }
        // If the source address equals the advertised one, there is no extra address to wait for.
        let before = Instant::now();
        let (found, tried) =
            run_dial_back(&parse_addresses(&[ADVERTISED]), ADVERTISED, &zone, &[(ADVERTISED, 10)])
                .await;
        assert_eq!((found, tried), (Ok(vec![]), [socket_addr(ADVERTISED)].into()));
        assert_eq!(before.elapsed(), Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn joiner_is_dialled_by_name() {
        let zone = Zone::default();
        zone.set("pve-9.lan", &["10.0.0.8", "10.0.0.9"]);
        let named = parse_addresses(&["pve-9.lan:4747"]);
        let (found, _) =
            run_dial_back(&named, "10.0.0.9:4747", &zone, &[("10.0.0.9:4747", 10)]).await;
        assert_eq!(found, Ok(vec![]), "its name leads to where it was seen");
        zone.set("pve-7.lan", &["10.0.0.7"]);
        zone.set_latency(Duration::from_millis(100));
        let named = parse_addresses(&["pve-7.lan:4747"]);
        let (found, _) =
            run_dial_back(&named, "10.0.0.7:4747", &zone, &[("10.0.0.7:4747", 10)]).await;
        assert_eq!(found, Ok(vec![]), "also if it answers there before the name is looked up");
        zone.set("pve-8.lan", &["10.0.0.8"]);
        let named = parse_addresses(&["pve-8.lan:4747"]);
        let (found, _) = run_dial_back(&named, "127.0.0.1:4747", &zone, &[]).await;
        assert_eq!(
            found.unwrap_err(),
            "the admitting node resolves pve-8.lan to 10.0.0.8: 10.0.0.8:4747 is silent"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn error_lists_the_cause_for_each_address() {
        let named = parse_addresses(&[ADVERTISED, "pve-9.lan:4747"]);
        let (found, _) = run_dial_back(&named, SOURCE, &Zone::default(), &[]).await;
        assert_eq!(
            found.unwrap_err(),
            "10.0.0.5:4747 is silent; pve-9.lan does not resolve: Name or service not known; it \
             does not respond at its source address 203.0.113.9:31000 either"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn name_lookups_are_limited() {
        let zone = Zone::default();
        let names = (1..=16).map(|n| format!("host-{n}.lan:4747"));
        let names: Vec<Address> = names.map(|name| name.parse().unwrap()).collect();
        let (found, _) = run_dial_back(&names, "127.0.0.1:4747", &zone, &[]).await;
        assert!(found.is_err());
        assert_eq!(zone.lookup_count(), NAMES_MAX);
    }

    #[test]
    fn local_source_addresses_are_not_candidates() {
        let advertised = parse_addresses(&[ADVERTISED]);
        for remote in
            ["127.0.0.1:4747", "[::1]:4747", "[fe80::1]:4747", "240.0.0.7:1", "169.254.0.1:7"]
        {
            assert_eq!(observed_candidates(&advertised, socket_addr(remote)), [], "{remote}");
        }
        assert_eq!(observed_candidates(&advertised, socket_addr("[::ffff:10.0.0.5]:4747")), []);
        assert_eq!(
            observed_candidates(&advertised, socket_addr("[::ffff:10.0.0.5]:9")),
            [socket_addr("10.0.0.5:9")]
        );
    }
}
