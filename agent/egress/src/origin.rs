//! The origin of a URL.

use hyper::Uri;

use super::ConnectionError;

/// The scheme, host and port of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) is_https: bool,
    pub(super) host: String,
    pub(super) port: u16,
}

impl Origin {
    pub(super) fn of(url: &Uri) -> Result<Self, ConnectionError> {
        let is_https = match url.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => {
                let message = "the address does not begin with https:// or http://";
                return Err(ConnectionError::InvalidRequest(message.to_owned()));
            }
        };
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Ok(Self { is_https, host, port: url.port_u16().unwrap_or(if is_https { 443 } else { 80 }) })
    }

    /// Returns `HOST:PORT`.
    pub(super) fn authority(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}
