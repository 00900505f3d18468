//! Links: a node's addresses, and the order in which other nodes try them.
//!
//! The operator assigns priorities, of which 1 is the highest. Links of equal priority are tried in
//! the order given. A link is an IP address, or a DNS name that other nodes resolve when they dial.
//! Addresses that other hosts cannot dial are rejected. An IPv4-mapped IPv6 address
//! (`::ffff:192.0.2.7`) is converted to IPv4, so that the two never count as different addresses.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::{Address, Host, HostName, HostNameError};
use crate::backoff::Backoff;

/// Maximum number of addresses per node.
pub const ADDRESSES_MAX: usize = 16;

/// Maximum number of a node's addresses that are DNS names. It is low because every other node must
/// resolve each name.
pub const NAMES_MAX: usize = 4;

/// Maximum length of a link's name, in bytes.
pub const LINK_NAME_BYTES_MAX: usize = 63;

/// Initial minimum time between two announcements that this host's addresses have changed. It
/// doubles while the addresses keep changing.
pub const HOLD_MIN: Duration = Duration::from_secs(2);
/// Upper limit on the time between two announcements of address changes; see [`HOLD_MIN`].
pub const HOLD_MAX: Duration = Duration::from_secs(300);
const HOLD: Backoff = Backoff::new(HOLD_MIN, HOLD_MAX);

/// Time without an address change after which the delay between announcements resets to
/// [`HOLD_MIN`]. It must exceed [`HOLD_MAX`], or even a permanently flapping interface would reset
/// the delay every time.
const HOLD_RESET_AFTER: Duration = Duration::from_secs(900);

/// The reason that a link or a list of links is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The input is neither an address nor a name.
    #[error(
        "expected an IP address or a DNS name, such as 192.0.2.7, [2001:db8::7]:4747 or \
         pve-1.example.org:4747, not {0:?}"
    )]
    NoAddress(String),
    /// The input is not an IP address, and not a valid DNS name either.
    #[error("{text:?} is neither an IP address nor a DNS name: {why}")]
    NoName {
        /// The input.
        text: String,
        /// The reason that the input is not a valid DNS name.
        why: HostNameError,
    },
    /// The port is invalid.
    #[error("{0:?} does not end with a valid port, from 1 to 65535")]
    NoPort(String),
    /// The address does not identify one host: it is unspecified, multicast or broadcast, or has
    /// port 0.
    #[error("{0:?} is not a unicast host address")]
    Nowhere(String),
    /// The address is in an unrouted range, which peerage uses for the synthetic addresses of
    /// relayed paths.
    #[error(
        "{0:?} is in the reserved range 240.0.0.0/4, which is not routed: use an address that \
         other hosts can reach"
    )]
    Reserved(String),
    /// The address is link-local, so it means a different host on each network segment.
    #[error(
        "{0:?} is link-local, and other hosts cannot know on which interface to use it: give a \
         routable address instead"
    )]
    LinkLocal(String),
    /// The priority is invalid.
    #[error(
        "a priority must be a number from {best} (highest) to {last}, not {0}",
        best = Priority::BEST,
        last = Priority::LAST
    )]
    Priority(String),
    /// The link's name is invalid.
    #[error("{0:?} is not a valid link name: use 1 to 63 characters, without control characters")]
    Name(String),
    /// The same address is given twice.
    #[error("{0} is given twice")]
    Twice(LinkAddress),
    /// No link is given.
    #[error("no link is given")]
    None,
    /// More than [`ADDRESSES_MAX`] links are given.
    #[error("{0} links were specified; a node can have at most {ADDRESSES_MAX}")]
    TooMany(usize),
    /// More than [`NAMES_MAX`] of the links are names, which every other node would have to look
    /// up.
    #[error("{0} of the links are DNS names; a node can have at most {NAMES_MAX} of those")]
    TooManyNames(usize),
}

/// An IP address or DNS name, with an optional port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LinkAddress {
    /// The host; an IP address is never an IPv4-mapped IPv6 address.
    pub host: Host,
    /// The port; `None` means the agent's listening port.
    pub port: Option<u16>,
}

impl LinkAddress {
    /// Returns the full address, using `port` if none is specified.
    pub fn with_port(&self, port: u16) -> Address {
        let port = self.port.unwrap_or(port);
        match &self.host {
            Host::Ip(ip) => Address::Ip((*ip, port).into()),
            Host::Name(host) => Address::Name { host: host.clone(), port },
        }
    }

    /// Parses a DNS name with an optional port.
    fn parse_name(text: &str) -> Result<Self, LinkError> {
        let is_ipv6 = text.contains(['[', ']']) || text.matches(':').count() > 1;
        if text.is_empty() || is_ipv6 {
            return Err(LinkError::NoAddress(truncate_for_error(text)));
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        };
        let host = match host.parse::<IpAddr>() {
            Ok(ip) => Host::Ip(ip),
            Err(_) => Host::Name(
                host.parse::<HostName>()
                    .map_err(|why| LinkError::NoName { text: truncate_for_error(text), why })?,
            ),
        };
        let port = port.map(str::parse).transpose();
        let port = port.map_err(|_| LinkError::NoPort(truncate_for_error(text)))?;
        match port {
            Some(0) => Err(LinkError::Nowhere(truncate_for_error(text))),
            port => Ok(Self { host, port }),
        }
    }
}

impl FromStr for LinkAddress {
    type Err = LinkError;

    fn from_str(text: &str) -> Result<Self, LinkError> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let (ip, port) = match (bare.parse::<IpAddr>(), text.parse::<SocketAddr>()) {
            (Ok(ip), _) => (ip, None),
            (_, Ok(address)) => (address.ip(), Some(address.port())),
            // A `%` introduces an interface name, which only link-local addresses need.
            _ if text.contains('%') => return Err(LinkError::LinkLocal(truncate_for_error(text))),
            _ => return Self::parse_name(text),
        };
        let ip = ip.to_canonical();
        if matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            return Err(LinkError::LinkLocal(truncate_for_error(text)));
        }
        let broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
        if ip.is_unspecified() || ip.is_multicast() || broadcast || port == Some(0) {
            return Err(LinkError::Nowhere(truncate_for_error(text)));
        }
        if is_reserved(ip) {
            return Err(LinkError::Reserved(truncate_for_error(text)));
        }
        Ok(Self { host: Host::Ip(ip), port })
    }
}

impl fmt::Display for LinkAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => self.with_port(port).fmt(f),
            None => self.host.fmt(f),
        }
    }
}

impl TryFrom<String> for LinkAddress {
    type Error = LinkError;

    fn try_from(text: String) -> Result<Self, LinkError> {
        text.parse()
    }
}

impl From<LinkAddress> for String {
    fn from(link_address: LinkAddress) -> Self {
        link_address.to_string()
    }
}

/// The priority of a link; 1 is the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Priority(u8);

impl Priority {
    /// The highest priority, and the default.
    pub const BEST: u8 = 1;
    /// The lowest priority, for links that are used only if no other works.
    pub const LAST: u8 = u8::MAX;

    /// Returns the priority for a zero-based position in an ordered list.
    pub fn from_index(index: usize) -> Self {
        Self(u8::try_from(index.saturating_add(1)).unwrap_or(Self::LAST))
    }
}

impl Default for Priority {
    fn default() -> Self {
        Self(Self::BEST)
    }
}

impl TryFrom<u64> for Priority {
    type Error = LinkError;

    fn try_from(number: u64) -> Result<Self, LinkError> {
        let fits = u8::try_from(number).ok().filter(|n| *n >= Self::BEST);
        fits.map(Self).ok_or_else(|| LinkError::Priority(number.to_string()))
    }
}

impl FromStr for Priority {
    type Err = LinkError;

    fn from_str(text: &str) -> Result<Self, LinkError> {
        match text.parse::<u64>() {
            Ok(number) => number.try_into(),
            Err(_) => Err(LinkError::Priority(format!("{:?}", truncate_for_error(text)))),
        }
    }
}

impl From<Priority> for u64 {
    fn from(priority: Priority) -> Self {
        priority.0.into()
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A link as configured by the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The address at which the node is reached.
    pub address: LinkAddress,
    /// The link's priority.
    #[serde(default)]
    pub priority: Priority,
    /// The operator's name for the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Prints as `ADDRESS@PRIORITY`, followed by the name.
impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.address, self.priority)?;
        self.name.as_ref().map_or(Ok(()), |name| write!(f, " ({name})"))
    }
}

/// Validates a node's links and sorts them by priority. Links of equal priority keep their order.
///
/// # Errors
/// [`LinkError`] if the list is empty, too long, or has a duplicate or an invalid name.
pub fn validate_and_sort(mut links: Vec<Link>) -> Result<Vec<Link>, LinkError> {
    if links.is_empty() {
        return Err(LinkError::None);
    }
    if links.len() > ADDRESSES_MAX {
        return Err(LinkError::TooMany(links.len()));
    }
    for (index, link) in links.iter().enumerate() {
        if links[..index].iter().any(|earlier| earlier.address == link.address) {
            return Err(LinkError::Twice(link.address.clone()));
        }
        if let Some(name) = link.name.as_ref().filter(|name| !is_valid_link_name(name)) {
            return Err(LinkError::Name(truncate_for_error(name)));
        }
    }
    let names = links.iter().filter(|link| matches!(link.address.host, Host::Name(_))).count();
    if names > NAMES_MAX {
        return Err(LinkError::TooManyNames(names));
    }
    links.sort_by_key(|link| link.priority);
    Ok(links)
}

fn is_valid_link_name(name: &str) -> bool {
    (1..=LINK_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Returns whether an address is in 240.0.0.0/4, which no host uses. peerage gives QUIC such
/// synthetic addresses for paths relayed through another member.
pub fn is_reserved(ip: IpAddr) -> bool {
    matches!(ip.to_canonical(), IpAddr::V4(ip) if ip.octets()[0] >= 240)
}

/// Normalizes an address for comparison and display. Converts an IPv4-mapped address to IPv4, and
/// drops the flow label and scope ID, which are only meaningful locally.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    (address.ip().to_canonical(), address.port()).into()
}

/// Returns whether a resolved IP address can identify a host, meaning that it is not unspecified,
/// multicast, link-local or reserved.
pub fn is_dialable(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(ip.is_unspecified() || ip.is_multicast() || link_local || is_reserved(ip))
}

/// Returns the first `count` addresses. If these are all IP addresses of one family, the last is
/// replaced by the best address of the other family, so that single-stack hosts can reach the node
/// too. A DNS name may resolve to either family.
pub fn best_of(addresses: &[Address], count: usize) -> Vec<Address> {
    let mut best: Vec<Address> = addresses.iter().take(count).cloned().collect();
    let Some(are_ipv6) = best.last().and_then(is_ipv6) else { return best };
    if count > 1
        && best.iter().all(|address| is_ipv6(address) == Some(are_ipv6))
        && let Some(other) = addresses.iter().find(|address| is_ipv6(address) == Some(!are_ipv6))
    {
        best.pop();
        best.push(other.clone());
    }
    best
}

/// Returns `None` for a DNS name.
fn is_ipv6(address: &Address) -> Option<bool> {
    address.ip().map(|ip| ip.is_ipv6())
}

/// Returns `addresses` with those that have one of the preferred IPs moved to the front, in the
/// order of preference. The others keep their order.
pub fn move_to_front(addresses: &[Address], preferred: &[IpAddr]) -> Vec<Address> {
    let mut ordered = addresses.to_vec();
    ordered.sort_by_key(|address| {
        let ip = address.ip().map(|socket| socket.ip());
        preferred.iter().position(|other| Some(*other) == ip).unwrap_or(preferred.len())
    });
    ordered
}

/// Flap damping for announcements of the host's own addresses. The first change is announced
/// immediately and each further one is held back longer, so that a flapping interface does not
/// cause a stream of writes.
#[derive(Debug, Clone, Default)]
pub struct FlapDamper {
    last_announcement: Option<Duration>,
    /// Number of earlier announcements in the current series of changes, not counting the latest.
    /// It sets the backoff delay.
    backoff_step: u32,
}

impl FlapDamper {
    /// Returns how long after `now` (monotonic) an address change must wait before it is announced,
    /// or zero if it can be announced immediately.
    pub fn wait(&self, now: Duration) -> Duration {
        let Some(last) = self.last_announcement else { return Duration::ZERO };
        (last + HOLD.wait(self.backoff_step)).saturating_sub(now)
    }

    /// Records that a change was announced at `now`.
    pub fn record_announcement(&mut self, now: Duration) {
        let was_quiet =
            self.last_announcement.is_none_or(|last| now.saturating_sub(last) > HOLD_RESET_AFTER);
        self.backoff_step = if was_quiet { 0 } else { self.backoff_step.saturating_add(1) };
        self.last_announcement = Some(now);
    }
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_to_front_keeps_all_addresses() {
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        let at = |n: u8| Address::Ip((ip(n), 4747).into());
        let all = [at(1), at(2), at(3), at(4)];
        let first = [ip(9), ip(3), ip(1), ip(3)];
        assert_eq!(move_to_front(&all, &first), [at(3), at(1), at(2), at(4)]);
        assert_eq!(move_to_front(&all, &[]), all);
    }

    fn test_link(text: &str, priority: u64) -> Link {
        let priority = priority.try_into().unwrap();
        Link { address: text.parse().unwrap(), priority, name: None }
    }

    #[test]
    fn ip_link_round_trips_with_optional_port() {
        for (text, ip, port) in [
            ("192.0.2.7", "192.0.2.7", None),
            ("192.0.2.7:99", "192.0.2.7", Some(99)),
            ("2001:db8::7", "2001:db8::7", None),
            ("[2001:db8::7]", "2001:db8::7", None),
            ("[2001:db8::7]:99", "2001:db8::7", Some(99)),
            ("::ffff:192.0.2.7", "192.0.2.7", None),
            ("[::ffff:192.0.2.7]:99", "192.0.2.7", Some(99)),
            ("169.254.1.2", "169.254.1.2", None),
        ] {
            let link_address: LinkAddress = text.parse().unwrap();
            let host = Host::Ip(ip.parse().unwrap());
            assert_eq!(link_address, LinkAddress { host, port }, "{text}");
            assert_eq!(link_address.to_string().parse(), Ok(link_address), "{text}");
        }
        let link_address: LinkAddress = "2001:db8::7".parse().unwrap();
        assert_eq!(link_address.with_port(5).to_string(), "[2001:db8::7]:5");
    }

    #[test]
    fn named_link_round_trips() {
        for (text, name, port) in [
            ("pve-1", "pve-1", None),
            ("PVE-1.Example.org:99", "pve-1.example.org", Some(99)),
            ("my_host.lan.", "my_host.lan", None),
            ("localhost:1", "localhost", Some(1)),
        ] {
            let link_address: LinkAddress = text.parse().unwrap();
            assert_eq!(
                link_address,
                LinkAddress { host: Host::Name(name.parse().unwrap()), port },
                "{text}"
            );
            assert_eq!(link_address.to_string().parse(), Ok(link_address), "{text}");
        }
        let link_address: LinkAddress = "pve-1.lan".parse().unwrap();
        assert_eq!(link_address.with_port(5).to_string(), "pve-1.lan:5");
    }

    #[test]
    fn undialable_address_is_rejected_with_reason() {
        let refused = |text: &str| text.parse::<LinkAddress>().unwrap_err();
        for text in ["", "[192.0.2.7", "2001:db8::g", "[2001:db8::7]:x", "a:b:c", "::1:4747]"] {
            assert!(matches!(refused(text), LinkError::NoAddress(_)), "{text}");
        }
        for text in ["192.0.2.7:", "192.0.2.7:99999", "pve-1:", "pve-1:x", "pve-1:65536"] {
            assert!(matches!(refused(text), LinkError::NoPort(_)), "{text}");
        }
        for (text, why) in [
            ("10.0.0.300", "four numbers from 0 to 255"),
            ("10.0.0.300:4747", "four numbers from 0 to 255"),
            ("4747", "four numbers from 0 to 255"),
            ("10.0.0.0/8", "'/' is not allowed in a DNS name"),
            ("pve_1..lan", "empty label before a dot"),
            ("büro.lan", "xn-- form"),
            (":4747", "it is empty"),
        ] {
            let error = refused(text);
            assert!(matches!(error, LinkError::NoName { .. }), "{text}: {error:?}");
            assert!(error.to_string().contains(why) && error.to_string().contains(text), "{error}");
        }
        for text in [
            "0.0.0.0",
            "[::]:1",
            "192.0.2.7:0",
            "224.0.0.1",
            "255.255.255.255",
            "ff02::1",
            "pve-1.lan:0",
        ] {
            assert!(matches!(refused(text), LinkError::Nowhere(_)), "{text}");
        }
        for text in ["240.0.0.1", "[::ffff:240.1.2.3]:99", "255.255.255.254:4747"] {
            assert!(matches!(refused(text), LinkError::Reserved(_)), "{text}");
        }
        for text in ["fe80::1", "fe80::1%eth0", "[fe80::1%2]:4747"] {
            assert!(matches!(refused(text), LinkError::LinkLocal(_)), "{text}");
        }
    }

    #[test]
    fn priority_is_range_checked() {
        assert_eq!(Priority::default(), 1.try_into().unwrap());
        assert!(Priority::try_from(255).is_ok());
        for invalid in ["0", "256", "-1", "best", ""] {
            let error = invalid.parse::<Priority>().unwrap_err().to_string();
            assert!(error.contains("from 1 (highest) to 255"), "{error}");
        }
    }

    #[test]
    fn links_are_stably_sorted_by_priority() {
        let given =
            vec![test_link("192.0.2.4", 2), test_link("192.0.2.9", 1), test_link("192.0.2.1", 2)];
        let places =
            |links: Vec<Link>| links.iter().map(|l| l.address.to_string()).collect::<Vec<_>>();
        let ordered = validate_and_sort(given).unwrap();
        assert_eq!(places(ordered.clone()), ["192.0.2.9", "192.0.2.4", "192.0.2.1"]);
        assert_eq!(validate_and_sort(ordered.clone()), Ok(ordered));
    }

    #[test]
    fn invalid_link_lists_are_rejected() {
        let twice = vec![test_link("192.0.2.4", 1), test_link("::ffff:192.0.2.4", 2)];
        assert_eq!(validate_and_sort(twice), Err(LinkError::Twice("192.0.2.4".parse().unwrap())));
        assert_eq!(validate_and_sort(vec![]), Err(LinkError::None));
        let many = (1..=17).map(|n| test_link(&format!("192.0.2.{n}"), 1)).collect();
        assert_eq!(validate_and_sort(many), Err(LinkError::TooMany(17)));
        let names = (1..=5).map(|n| test_link(&format!("pve-{n}.lan"), 1)).collect();
        assert_eq!(validate_and_sort(names), Err(LinkError::TooManyNames(5)));
        for name in ["", "a\nb", &"a".repeat(64)] {
            let named = Link { name: Some(name.to_owned()), ..test_link("192.0.2.4", 1) };
            assert!(matches!(validate_and_sort(vec![named]), Err(LinkError::Name(_))), "{name:?}");
        }
    }

    #[test]
    fn link_round_trips_as_json() {
        let link = Link { name: Some("storage".into()), ..test_link("[2001:db8::7]:99", 3) };
        let text = serde_json::to_string(&link).unwrap();
        assert_eq!(serde_json::from_str::<Link>(&text).unwrap(), link);
        assert_eq!(link.to_string(), "[2001:db8::7]:99@3 (storage)");
        assert!(serde_json::from_str::<Link>(r#"{"address":"fe80::1"}"#).is_err());
    }

    #[test]
    fn best_of_includes_both_address_families() {
        let read =
            |texts: &[&str]| texts.iter().map(|t| t.parse().unwrap()).collect::<Vec<Address>>();
        let all = read(&["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1", "[2001:db8::1]:1"]);
        assert_eq!(best_of(&all, 2), read(&["10.0.0.1:1", "[2001:db8::1]:1"]));
        assert_eq!(best_of(&all, 9), all);
        assert_eq!(best_of(&all[..3], 2), all[..2]);
        assert_eq!(best_of(&all, 1), all[..1]);
        assert_eq!(best_of(&[], 3), []);
        // A DNS name can resolve to either IP family, so it is not replaced by the IPv6 address.
        let named = read(&["10.0.0.1:1", "pve-1.lan:1", "[2001:db8::1]:1"]);
        assert_eq!(best_of(&named, 2), named[..2]);
    }

    #[test]
    fn only_unicast_routable_addresses_are_dialable() {
        for (ip, leads) in [
            ("192.0.2.7", true),
            ("2001:db8::7", true),
            ("127.0.0.1", true),
            ("0.0.0.0", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("240.0.0.1", false),
            ("169.254.1.1", false),
            ("fe80::1", false),
            ("::ffff:169.254.1.1", false),
        ] {
            assert_eq!(is_dialable(ip.parse().unwrap()), leads, "{ip}");
        }
    }

    #[test]
    fn canonical_unmaps_ipv4_and_drops_scope() {
        let mapped: SocketAddr = "[::ffff:10.0.0.1]:7".parse().unwrap();
        assert_eq!(canonical(mapped), "10.0.0.1:7".parse().unwrap());
        let scoped: SocketAddr = "[2001:db8::1%3]:7".parse().unwrap();
        assert_eq!(canonical(scoped), "[2001:db8::1]:7".parse().unwrap());
    }

    #[test]
    fn flapping_interface_is_announced_with_backoff() {
        let mut damper = FlapDamper::default();
        let mut now = Duration::ZERO;
        let mut announced = Vec::new();
        // A change every second, for an hour.
        while now < Duration::from_secs(3600) {
            if damper.wait(now).is_zero() {
                damper.record_announcement(now);
                announced.push(now.as_secs());
            }
            now += Duration::from_secs(1);
        }
        assert_eq!(announced[..4], [0, 2, 6, 14]);
        assert!(announced.len() < 22, "{}", announced.len());
        // After a long stable period, the next change is announced immediately again, and the one
        // after it is held back only briefly.
        now += HOLD_RESET_AFTER;
        assert_eq!(damper.wait(now), Duration::ZERO);
        damper.record_announcement(now);
        assert_eq!(damper.wait(now), HOLD_MIN);
    }
}
