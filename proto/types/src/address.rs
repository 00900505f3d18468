//! A node's advertised address: an IP address or a DNS name, with a port.
//!
//! Names are stored and forwarded unresolved. Each node resolves them when it dials, so a node
//! whose IP address changes is found again as soon as DNS is updated.

use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::str::FromStr;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum length of a DNS name in text form, in bytes (RFC 1035, section 2.3.4).
pub const HOST_NAME_BYTES_MAX: usize = 253;

/// Maximum length of one DNS label, in bytes.
const LABEL_BYTES_MAX: usize = 63;

/// The reason that a string is not a valid host name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostNameError {
    /// The name is empty.
    #[error("it is empty")]
    Empty,
    /// The name is longer than [`HOST_NAME_BYTES_MAX`].
    #[error("a DNS name can be at most {HOST_NAME_BYTES_MAX} bytes long, and this one has {0}")]
    TooLong(usize),
    /// The name has a leading dot, or two dots in a row.
    #[error("it has an empty label before a dot")]
    EmptyLabel,
    /// A label is too long.
    #[error("the DNS label {0:?} is longer than {LABEL_BYTES_MAX} characters")]
    LabelTooLong(String),
    /// A label begins or ends with a hyphen.
    #[error("the DNS label {0:?} must not start or end with a hyphen")]
    Hyphen(String),
    /// The name contains a character that is not allowed.
    #[error(
        "{0:?} is not allowed in a DNS name: use a to z, digits and hyphens (write an \
         international name in its xn-- form)"
    )]
    Character(char),
    /// Resolvers would interpret the name as an IPv4 address.
    #[error(
        "it looks like an IPv4 address, but is not four numbers from 0 to 255 separated by dots"
    )]
    Number,
}

/// A host name for DNS and `/etc/hosts` (RFC 952; RFC 1123, section 2.1): dot-separated labels of
/// letters, digits and hyphens.
///
/// Underscores are accepted although the RFCs forbid them, because real hosts use them. The name is
/// stored in lowercase without a trailing dot, and can never be mistaken for an IP address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostName(String);

impl HostName {
    /// Returns the name, which has 1 to [`HOST_NAME_BYTES_MAX`] bytes.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the name is `localhost` or ends in `.localhost` (RFC 6761, section 6.3).
    pub fn is_localhost(&self) -> bool {
        self.0.rsplit('.').next() == Some("localhost")
    }
}

impl FromStr for HostName {
    type Err = HostNameError;

    fn from_str(text: &str) -> Result<Self, HostNameError> {
        let text = text.strip_suffix('.').unwrap_or(text);
        if text.is_empty() {
            return Err(HostNameError::Empty);
        }
        if text.len() > HOST_NAME_BYTES_MAX {
            return Err(HostNameError::TooLong(text.len()));
        }
        let invalid = text.chars().find(|c| !c.is_ascii_alphanumeric() && !"-_.".contains(*c));
        if let Some(invalid_char) = invalid {
            return Err(HostNameError::Character(invalid_char));
        }
        for label in text.split('.') {
            if label.is_empty() {
                return Err(HostNameError::EmptyLabel);
            }
            if label.len() > LABEL_BYTES_MAX {
                return Err(HostNameError::LabelTooLong(label.to_owned()));
            }
            if label.starts_with('-') || label.ends_with('-') {
                return Err(HostNameError::Hyphen(label.to_owned()));
            }
        }
        let text = text.to_ascii_lowercase();
        if text.rsplit('.').next().is_some_and(is_numeric_label) {
            return Err(HostNameError::Number);
        }
        Ok(Self(text))
    }
}

/// Returns whether this last label would make libc resolvers treat the name as an IPv4 address.
/// `inet_aton` accepts decimal, octal and hexadecimal numbers.
fn is_numeric_label(label: &str) -> bool {
    match label.strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => label.bytes().all(|byte| byte.is_ascii_digit()),
    }
}

impl TryFrom<String> for HostName {
    type Error = HostNameError;

    fn try_from(text: String) -> Result<Self, HostNameError> {
        text.parse()
    }
}

impl From<HostName> for String {
    fn from(name: HostName) -> Self {
        name.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A host, without a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name.
    Name(HostName),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// An address of a node: an IP address or a DNS name, with a UDP port.
///
/// The text form, used in JSON and in roster records, is `192.0.2.7:4747`, `[2001:db8::7]:4747` or
/// `pve-1.example.org:4747`. The binary form of an IP address matches serde's encoding of
/// [`SocketAddr`], because existing Join Information is signed over that encoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// An IP address.
    Ip(SocketAddr),
    /// A DNS name, which is resolved when dialing.
    Name {
        /// The name.
        host: HostName,
        /// The UDP port.
        port: u16,
    },
}

impl Address {
    /// Returns the IP address or name, without the port.
    pub fn host(&self) -> String {
        match self {
            Self::Ip(address) => address.ip().to_string(),
            Self::Name { host, .. } => host.as_str().to_owned(),
        }
    }

    /// Returns the socket address, or `None` for a name.
    pub fn ip(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Name { .. } => None,
        }
    }

    /// Returns the name, or `None` for an IP address.
    pub fn name(&self) -> Option<&HostName> {
        match self {
            Self::Ip(_) => None,
            Self::Name { host, .. } => Some(host),
        }
    }

    /// Returns the UDP port.
    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name { port, .. } => *port,
        }
    }

    /// Returns whether the address can only refer to the local host.
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(address) => address.ip().to_canonical().is_loopback(),
            Self::Name { host, .. } => host.is_localhost(),
        }
    }

    /// Normalizes the address for comparison and display. Converts an IPv4-mapped address to IPv4,
    /// and drops the flow label and scope ID, which are only meaningful locally.
    pub fn canonical(self) -> Self {
        match self {
            Self::Ip(address) => Self::Ip((address.ip().to_canonical(), address.port()).into()),
            name @ Self::Name { .. } => name,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

/// The reason that a string is not a valid [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The port is missing or invalid.
    #[error("expected ADDRESS:PORT or NAME:PORT")]
    NoPort,
    /// The part before the port is neither an IP address nor a name.
    #[error(transparent)]
    Host(#[from] HostNameError),
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self::Ip(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(AddressError::NoPort)?;
        let port = port.parse().map_err(|_| AddressError::NoPort)?;
        Ok(Self::Name { host: host.parse()?, port })
    }
}

/// The binary encoding. The first two variants match those of [`SocketAddr`].
#[derive(Serialize, Deserialize)]
#[serde(rename = "SocketAddr")]
enum WireAddress {
    V4(SocketAddrV4),
    V6(SocketAddrV6),
    Name(HostName, u16),
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        let binary = match self {
            Self::Ip(SocketAddr::V4(address)) => WireAddress::V4(*address),
            Self::Ip(SocketAddr::V6(address)) => WireAddress::V6(*address),
            Self::Name { host, port } => WireAddress::Name(host.clone(), *port),
        };
        binary.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = String::deserialize(deserializer)?;
            return text.parse().map_err(serde::de::Error::custom);
        }
        Ok(match WireAddress::deserialize(deserializer)? {
            WireAddress::V4(address) => Self::Ip(address.into()),
            WireAddress::V6(address) => Self::Ip(address.into()),
            WireAddress::Name(host, port) => Self::Name { host, port },
        })
    }
}

/// Deserializes a peer's address list, for `#[serde(deserialize_with)]`. Skips address kinds that
/// only a newer version knows, so that the peer stays reachable at the others.
pub fn deserialize_known_addresses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Address>, D::Error> {
    let addresses = Vec::<MaybeAddress>::deserialize(deserializer)?;
    Ok(addresses.into_iter().filter_map(|MaybeAddress(address)| address).collect())
}

/// An address, or `None` if this version does not know its kind.
struct MaybeAddress(Option<Address>);

impl<'de> Deserialize<'de> for MaybeAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(MaybeAddressVisitor)
    }
}

struct MaybeAddressVisitor;

impl<'de> Visitor<'de> for MaybeAddressVisitor {
    type Value = MaybeAddress;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an address")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<MaybeAddress, E> {
        Ok(MaybeAddress(text.parse().ok()))
    }

    /// Reads the encoding of [`WireAddress`]: a map from the variant name to its content.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<MaybeAddress, A::Error> {
        let mut address = None;
        while let Some(kind) = map.next_key::<String>()? {
            match &*kind {
                "V4" => address = Some(Address::Ip(map.next_value::<SocketAddrV4>()?.into())),
                "V6" => address = Some(Address::Ip(map.next_value::<SocketAddrV6>()?.into())),
                "Name" => {
                    let (host, port): (String, u16) = map.next_value()?;
                    address = host.parse().ok().map(|host| Address::Name { host, port });
                }
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(MaybeAddress(address))
    }
}

/// Formats a host for use before `:port`, putting an IPv6 address in brackets (RFC 3986, section
/// 3.2.2).
pub fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    fn arbitrary_host_name() -> impl Strategy<Value = HostName> {
        let label = "[a-z0-9_]([a-z0-9_-]{0,20}[a-z0-9_])?";
        (prop::collection::vec(label, 0..4), "[a-z]([a-z0-9_-]{0,20}[a-z0-9_])?").prop_map(
            |(mut labels, last)| {
                labels.push(last);
                labels.join(".").parse().expect("labels of what may stand in a name")
            },
        )
    }

    /// Generates addresses that survive the text form, which has no flow label or scope ID.
    fn arbitrary_address() -> impl Strategy<Value = Address> {
        prop_oneof![
            any::<SocketAddr>().prop_map(|a| Address::Ip((a.ip(), a.port()).into())),
            (arbitrary_host_name(), any::<u16>())
                .prop_map(|(host, port)| Address::Name { host, port }),
        ]
    }

    fn parse_host_name(text: &str) -> Result<HostName, HostNameError> {
        text.parse()
    }

    #[test]
    fn host_name_ignores_case_and_trailing_dot() {
        for text in ["pve-1.example.org", "PVE-1.Example.ORG", "pve-1.example.org."] {
            assert_eq!(parse_host_name(text).unwrap().as_str(), "pve-1.example.org", "{text}");
        }
        let longest = [&"a".repeat(63), &"b".repeat(63), &"c".repeat(63), &"d".repeat(61)]
            .map(String::as_str)
            .join(".");
        for text in ["a", "4747.de", "1a", "my_host", "_udp.lan", "xn--bcher-kva.example", &longest]
        {
            assert_eq!(parse_host_name(text).unwrap().as_str(), text);
        }
    }

    #[test]
    fn invalid_host_name_is_rejected_with_reason() {
        let refused = |text: &str| parse_host_name(text).unwrap_err();
        for text in ["", "."] {
            assert_eq!(refused(text), HostNameError::Empty);
        }
        for text in ["pve_1..lan", ".lan", "lan.."] {
            assert_eq!(refused(text), HostNameError::EmptyLabel, "{text}");
        }
        for text in ["10.0.0.300", "10.0.0", "4747", "lan.0x7f", "0x7f000001", "a.007"] {
            assert_eq!(refused(text), HostNameError::Number, "{text}");
        }
        for text in ["-a.lan", "a-.lan", "a.-"] {
            assert!(matches!(refused(text), HostNameError::Hyphen(_)), "{text}");
        }
        for (text, invalid_char) in
            [("10.0.0.0/8", '/'), ("büro.lan", 'ü'), ("a b", ' '), ("a:1", ':')]
        {
            assert_eq!(refused(text), HostNameError::Character(invalid_char), "{text}");
        }
        assert!(matches!(refused(&"a".repeat(64)), HostNameError::LabelTooLong(_)));
        let long = vec!["a".repeat(50); 5].join(".");
        assert_eq!(refused(&long), HostNameError::TooLong(254));
    }

    #[test]
    fn localhost_and_subdomains_are_loopback() {
        for (text, is) in [("localhost:1", true), ("a.LOCALHOST:1", true), ("localhost.a:1", false)]
        {
            assert_eq!(text.parse::<Address>().unwrap().is_loopback(), is, "{text}");
        }
        for (text, is) in
            [("127.9.9.9:1", true), ("[::ffff:127.0.0.1]:1", true), ("10.0.0.1:1", false)]
        {
            assert_eq!(text.parse::<Address>().unwrap().is_loopback(), is, "{text}");
        }
    }

    #[test]
    fn address_requires_a_port() {
        for text in ["pve-1", "192.0.2.7", "pve-1:", "pve-1:99999", "pve-1:x"] {
            assert_eq!(text.parse::<Address>(), Err(AddressError::NoPort), "{text}");
        }
        assert_eq!("192.0.2.300:1".parse::<Address>(), Err(HostNameError::Number.into()));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct List {
        #[serde(deserialize_with = "deserialize_known_addresses")]
        addresses: Vec<Address>,
    }

    /// Unknown kinds of address must be skipped and not fail the whole list. Otherwise a newer node
    /// that advertises one would be unreachable at its other addresses too.
    #[test]
    fn unknown_address_kinds_are_skipped() {
        #[derive(Serialize)]
        enum Newer {
            Anywhere,
            Onion { key: [u8; 4] },
            V4(SocketAddrV4),
            Name(&'static str, u16),
        }
        #[derive(Serialize)]
        struct NewerList {
            addresses: [Newer; 4],
        }
        let known: Address = "192.0.2.7:4747".parse().unwrap();
        let Some(SocketAddr::V4(v4)) = known.ip() else { panic!("it is one") };
        let onion = Newer::Onion { key: [7; 4] };
        let addresses = [Newer::Anywhere, onion, Newer::V4(v4), Newer::Name("a b", 1)];
        let bytes = codec::encode(&NewerList { addresses });
        let read: List = codec::decode(&bytes, bytes.len()).unwrap();
        assert_eq!(read.addresses, [known]);
    }

    proptest! {
        #[test]
        fn address_round_trips_in_all_formats(address in arbitrary_address()) {
            prop_assert_eq!(&address.to_string().parse::<Address>().unwrap(), &address);
            let json = serde_json::to_string(&address).unwrap();
            prop_assert_eq!(&json, &format!("{:?}", address.to_string()));
            prop_assert_eq!(&serde_json::from_str::<Address>(&json).unwrap(), &address);
            let bytes = codec::encode(&address);
            prop_assert_eq!(&codec::decode::<Address>(&bytes, bytes.len()).unwrap(), &address);
        }

        #[test]
        fn address_list_round_trips(addresses in prop::collection::vec(arbitrary_address(), 0..5)) {
            let list = List { addresses };
            let bytes = codec::encode(&list);
            prop_assert_eq!(&codec::decode::<List>(&bytes, bytes.len()).unwrap(), &list);
            let json = serde_json::to_string(&list).unwrap();
            prop_assert_eq!(&serde_json::from_str::<List>(&json).unwrap(), &list);
        }

        /// An IP address must encode exactly like `SocketAddr`, because existing join tokens are
        /// signed over that encoding.
        #[test]
        fn ip_address_encodes_like_socket_addr(address: SocketAddr) {
            prop_assert_eq!(codec::encode(&Address::Ip(address)), codec::encode(&address));
        }

        #[test]
        fn host_name_never_parses_as_an_ip_address(text in "[a-fx0-9.]{1,20}") {
            if let Ok(name) = text.parse::<HostName>() {
                prop_assert!(name.as_str().parse::<IpAddr>().is_err());
                prop_assert_eq!(name.as_str().parse::<HostName>(), Ok(name.clone()));
            }
        }

        #[test]
        fn parsing_arbitrary_text_does_not_panic(text in "\\PC*") {
            let _ = text.parse::<Address>();
        }
    }
}
