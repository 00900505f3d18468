//! Chooses among the certificates of the pages by the name that a client asks for (RFC 6066, section 3).

use std::net::IpAddr;
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// Certificates with their names, the best first. That one is shown where none fits.
#[derive(Debug)]
pub(super) struct Choice(pub(super) Vec<(Vec<String>, Arc<CertifiedKey>)>);

impl ResolvesServerCert for Choice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let fits = |name: &String| match (hello.server_name(), name.strip_prefix("*.")) {
            (Some(asked), Some(domain)) => asked.split_once('.').is_some_and(|it| it.1 == domain),
            (Some(asked), None) => asked == name,
            // A client that dials an address sends no name.
            (None, _) => name.parse::<IpAddr>().is_ok(),
        };
        let chosen = self.0.iter().find(|(names, _)| names.iter().any(fits));
        chosen.or(self.0.first()).map(|(_, key)| key.clone())
    }
}
