//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::net::SocketAddr;

use peerage_types::address::{Address, HostName};
use peerage_types::log_throttle::SuppressedCount;

use crate::log_throttle::KeyedLogThrottle;
use crate::resolver::Resolver;

#[doc(hidden)]
impl<K: Ord> KeyedLogThrottle<K> {
    #[deprecated = "renamed to `record`"]
    pub fn come(&self, key: K) -> Option<SuppressedCount> {
        self.record(key)
    }
}

#[doc(hidden)]
impl Resolver {
    #[deprecated = "renamed to `report_unreachable`"]
    pub fn doubt(&self, name: &HostName) {
        self.report_unreachable(name);
    }

    #[deprecated = "renamed to `resolve_cached`"]
    pub fn known(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        self.resolve_cached(addresses)
    }
}

/// Keeps its input only with this crate's feature `test-util`, which a facade cannot see in `cfg`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => { $($item)* };
}

#[cfg(not(feature = "test-util"))]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => {};
}
