//! Proptest strategies that the tests of several modules share.

use std::net::SocketAddr;

use peerage_types::address::Address;
use proptest::prelude::*;

/// Generates an IP address or a host name with a port, without a flow label or a scope.
pub(crate) fn address() -> impl Strategy<Value = Address> {
    let name = r"([a-z0-9_]([a-z0-9_-]{0,20}[a-z0-9_])?\.){0,3}[a-z]([a-z0-9_-]{0,20}[a-z0-9_])?";
    prop_oneof![
        any::<SocketAddr>().prop_map(|a| Address::Ip((a.ip(), a.port()).into())),
        (name, any::<u16>())
            .prop_map(|(host, port)| Address::Name { host: host.parse().unwrap(), port }),
    ]
}
