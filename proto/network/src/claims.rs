//! The DHCP leases of a node, and the addresses that it has claimed for them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The length of the longest DUID (RFC 8415, 11.1), as hex digits with colons.
const CLIENT_ID_BYTES_MAX: usize = 130 * 3;

/// The client that has each address.
pub type Leases = BTreeMap<IpAddr, ClientId>;

/// The addresses that one node has claimed, by the ID of their subnet.
pub type Claims = BTreeMap<String, SubnetClaims>;

/// The client that has each address, or `None` for a spare one.
pub(super) type SubnetClaims = BTreeMap<IpAddr, Option<ClientId>>;

/// A MAC address, or the DUID of a DHCPv6 client. It is safe in the configuration of dnsmasq.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ClientId(String);

impl TryFrom<String> for ClientId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let are_octets = text
            .split(':')
            .all(|octet| octet.len() == 2 && octet.bytes().all(|digit| digit.is_ascii_hexdigit()));
        if are_octets && text.contains(':') && text.len() <= CLIENT_ID_BYTES_MAX {
            return Ok(Self(text));
        }
        Err("octets")
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
