//! The addresses that a download reaches only where root allows it. Services on them, such as a
//! cloud's metadata, trust whoever can connect (server-side request forgery).

use std::net::{IpAddr, Ipv4Addr};

use peerage_network::METADATA_SERVICES;

/// The first segments of an IPv4 address behind NAT64 (RFC 6052).
const NAT64_PREFIX: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// Returns whether an address is loopback, unspecified, link-local or a cloud's metadata service, or
/// embeds such an address.
pub(super) fn is_local(address: IpAddr) -> bool {
    match address {
        _ if METADATA_SERVICES.contains(&address) => true,
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0,
        // `::` and `::1` have the form of IPv4-compatible addresses in 0.0.0.0/8.
        IpAddr::V6(ip) if ip.to_ipv4().is_some() || ip.segments().starts_with(&NAT64_PREFIX) => {
            is_local(Ipv4Addr::from_bits(ip.to_bits() as u32).into())
        }
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Returns whether a lowercase name means loopback to any resolver (RFC 6761, section 6.3).
pub(super) fn is_localhost(name: &str) -> bool {
    name.trim_end_matches('.').rsplit('.').next() == Some("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_recognized_in_every_form() {
        for v4 in
            ["127.0.0.1", "127.255.0.9", "0.0.0.0", "0.1.2.3", "169.254.7.7", "100.100.100.200"]
        {
            for prefix in ["", "::", "::ffff:", "64:ff9b::"] {
                assert!(is_local(format!("{prefix}{v4}").parse().unwrap()), "{prefix}{v4}");
            }
        }
        for text in ["::", "::1", "fe80::1", "febf::1", "fd00:ec2::254"] {
            assert!(is_local(text.parse().unwrap()), "{text}");
        }
        for text in ["10.0.0.1", "192.0.2.1", "::ffff:10.0.0.1", "fd00::1", "2001:db8::7f00:1"] {
            assert!(!is_local(text.parse().unwrap()), "{text}");
        }
        assert!(is_localhost("localhost") && is_localhost("a.localhost."));
        assert!(!is_localhost("localhost.example.org") && !is_localhost("notlocalhost"));
    }
}
