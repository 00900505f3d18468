//! Protocols and ports, and the names of well-known ones.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::FirewallError;
use crate::name::{Name, convert_as_text};

pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMPV6: u8 = 58;
const SCTP: u8 = 132;

/// The protocols that have a name, with their numbers (IANA).
const PROTOCOLS: [(&str, u8); 11] = [
    ("icmp", ICMP),
    ("igmp", 2),
    ("tcp", TCP),
    ("udp", UDP),
    ("gre", 47),
    ("esp", 50),
    ("ah", 51),
    ("icmpv6", ICMPV6),
    ("ospf", 89),
    ("vrrp", 112),
    ("sctp", SCTP),
];

/// Each line is a name and its ports. The names are those of Proxmox VE's macros, in lowercase.
const BUILT_IN: &str = include_str!("services.txt");

/// An IP protocol with a range of destination ports, such as `tcp/22` or `udp/5000-5100`. For ICMP the
/// number is the type. `ip/47` is a protocol by its number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(rename = "FirewallPorts", with = "String")]
pub struct Ports {
    /// The protocol's number.
    pub protocol: u8,
    /// The first and the last port. `None` means all.
    pub range: Option<(u16, u16)>,
}

impl Ports {
    /// Returns whether its range has types of ICMP, and not ports.
    pub(crate) fn is_icmp(self) -> bool {
        matches!(self.protocol, ICMP | ICMPV6)
    }

    /// Returns whether it includes all of `other`.
    pub fn contains(self, other: Self) -> bool {
        let includes_range = match (self.range, other.range) {
            (Some((first, last)), Some((from, to))) => first <= from && to <= last,
            (range, _) => range.is_none(),
        };
        self.protocol == other.protocol && includes_range
    }

    /// Returns whether it has more than one port.
    pub fn has_several(self) -> bool {
        self.range.map_or(matches!(self.protocol, TCP | UDP | SCTP), |(first, last)| first != last)
    }

    /// Returns what one connection of it could use, unless it does not exist in that version of IP.
    pub fn sample(self, is_ipv4: bool) -> Option<Self> {
        let first = match (self.protocol, self.range) {
            (ICMP, _) if !is_ipv4 => return None,
            (ICMPV6, _) if is_ipv4 => return None,
            (_, Some((first, _))) => first,
            // These are echo requests.
            (ICMP, None) => 8,
            (ICMPV6, None) => 128,
            (_, None) => return Some(self),
        };
        Some(Self { range: Some((first, first)), ..self })
    }

    fn parse(text: &str) -> Option<Self> {
        if let Some(number) = text.strip_prefix("ip/") {
            return Some(Self { protocol: number.parse().ok()?, range: None });
        }
        let (name, ports) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let (_, protocol) = PROTOCOLS.into_iter().find(|(known, _)| *known == name)?;
        let Some(ports) = ports else { return Some(Self { protocol, range: None }) };

        let (first, last) = ports.split_once(['-', ':']).unwrap_or((ports, ports));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        let last_max = match protocol {
            TCP | UDP | SCTP => u16::MAX,
            ICMP | ICMPV6 => u8::MAX.into(),
            _ => return None,
        };
        (first <= last && last <= last_max).then_some(Self { protocol, range: Some((first, last)) })
    }
}

impl FromStr for Ports {
    type Err = FirewallError;

    fn from_str(text: &str) -> Result<Self, FirewallError> {
        Self::parse(&text.to_ascii_lowercase()).ok_or_else(|| FirewallError::Service(text.into()))
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match PROTOCOLS.iter().find(|(_, number)| *number == self.protocol) {
            Some((name, _)) => f.write_str(name)?,
            None => write!(f, "ip/{}", self.protocol)?,
        }
        match self.range {
            Some((first, last)) if first == last => write!(f, "/{first}"),
            Some((first, last)) => write!(f, "/{first}-{last}"),
            None => Ok(()),
        }
    }
}

/// Ports such as `tcp/22`, or the name of a built-in or defined service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(rename = "FirewallService", with = "String")]
pub enum Service {
    /// The ports themselves.
    Ports(Ports),
    /// A name.
    Named(Name),
}

impl FromStr for Service {
    type Err = FirewallError;

    fn from_str(text: &str) -> Result<Self, FirewallError> {
        let ports = text.parse().map(Self::Ports);
        ports.or_else(|error| text.parse().map(Self::Named).map_err(|_| error))
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ports(ports) => ports.fmt(f),
            Self::Named(name) => name.fmt(f),
        }
    }
}

convert_as_text!(Ports, Service);

/// Parses services with commas or spaces between them. `any` stands for all, which a rule has as none.
///
/// # Errors
/// One is invalid, or there is none.
pub fn parse_services(text: &str) -> Result<Vec<Service>, FirewallError> {
    let words = Vec::from_iter(text.split([',', ' ']).filter(|word| !word.is_empty()));
    match words[..] {
        [] => Err(FirewallError::Service(text.to_owned())),
        [word] if word.eq_ignore_ascii_case("any") => Ok(Vec::new()),
        _ => words.into_iter().map(str::parse).collect(),
    }
}

/// Returns the name and the ports of each built-in service.
pub fn built_in_services() -> impl Iterator<Item = (&'static str, &'static str)> {
    BUILT_IN.lines().filter_map(|line| line.split_once(' '))
}

pub(crate) fn built_in_ports(name: &Name) -> Option<Vec<Ports>> {
    let (_, ports) = built_in_services().find(|(known, _)| *known == name.as_str())?;
    ports.split(' ').map(Ports::parse).collect()
}
