//! Selects the web UI's certificate by the server name that the client requests (SNI, RFC 6066,
//! section 3).

use std::net::IpAddr;
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// Certificates with their names, in order of preference. The first is served if none matches.
#[derive(Debug)]
pub(super) struct SniResolver(pub(super) Vec<(Vec<String>, Arc<CertifiedKey>)>);

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let requested = hello.server_name();
        let chosen =
            self.0.iter().find(|(names, _)| names.iter().any(|name| matches_sni(name, requested)));
        chosen.or(self.0.first()).map(|(_, key)| key.clone())
    }
}

fn matches_sni(name: &str, requested: Option<&str>) -> bool {
    match (requested, name.strip_prefix("*.")) {
        (Some(requested), Some(domain)) => {
            requested.split_once('.').is_some_and(|parts| parts.1 == domain)
        }
        (Some(requested), None) => requested == name,
        // A client that connects to an IP address sends no SNI name, so choose a certificate
        // that lists an IP address.
        (None, _) => name.parse::<IpAddr>().is_ok(),
    }
}
