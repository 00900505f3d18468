//! A test cluster with a real ACME CA, name servers and web servers, in network namespaces.
//!
//! An [`AcmeSite`] has one host per node, and one more for DNS and for pebble, the test CA of Let's
//! Encrypt. Nodes reach pebble through the [`Front`] proxy, which adds features that pebble 2.4
//! lacks and injects faults. All services use their standard ports, since each site has its own
//! network.

mod challtestsrv;
mod daemon;
mod front;
mod http;
mod knot;
mod nginx;
mod pebble;
mod site;
mod status;
mod tls;

use std::time::{SystemTime, UNIX_EPOCH};

pub use challtestsrv::MockDns;
pub use daemon::{Daemon, private_host, temp_dir_with};
pub use front::{AcmeFault, AcmeResource, CaFeatures, FaultGuard, Front, LoggedRequest};
pub use http::Message;
pub use knot::Knot;
pub use nginx::Nginx;
pub use pebble::{Pebble, PebbleConfig};
pub use site::{AcmeSite, SiteOptions};
pub use status::{cert_serial, poll_slowly};
pub use tls::{IssuedCert, VerifiedClient};

/// Returns the current time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
