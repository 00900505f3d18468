//! The address of a node or of its reverse proxy.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use peerage_api::ApiError;
use serde::{Deserialize, Serialize};
use url::{Host, Url};

use super::token::TOKEN_PREFIX;
use super::usage_error;

/// The default port of a node's web UI and API.
pub(crate) const NODE_PORT: u16 = 4748;
pub(crate) const HTTPS_PORT: u16 = 443;

const FORMAT_HINT: &str = "write HOST, HOST:PORT or https://HOST[:PORT]";

/// An HTTPS origin (RFC 6454).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct ServerUrl {
    host: Host,
    pub(crate) port: u16,
}

impl ServerUrl {
    /// Returns the name or the address, without brackets.
    pub(crate) fn host(&self) -> String {
        match &self.host {
            Host::Ipv6(address) => address.to_string(),
            host => host.to_string(),
        }
    }

    /// Returns the value of the header `Host`.
    pub(crate) fn authority(&self) -> String {
        match self.port {
            HTTPS_PORT => self.host.to_string(),
            port => format!("{}:{port}", self.host),
        }
    }
}

impl FromStr for ServerUrl {
    type Err = ApiError;

    /// Parses a URL, or a host whose port defaults to that of a node. No error quotes the text,
    /// which may be a token, a sign-in link or a URL with a password.
    fn from_str(text: &str) -> Result<Self, ApiError> {
        let text = text.trim();
        if text.starts_with(TOKEN_PREFIX) {
            return Err(format_error("a token was given in place of the URL"));
        }
        if let Ok(address) = text.parse::<Ipv6Addr>() {
            return Ok(Self { host: Host::Ipv6(address), port: NODE_PORT });
        }

        let has_scheme = text.contains("://");
        // The parser drops the port 443 from an HTTPS URL, so a bare host gets another scheme.
        let full = if has_scheme { text.to_owned() } else { format!("bare://{text}") };
        let url = Url::parse(&full).map_err(parse_error)?;
        if has_scheme && url.scheme() != "https" {
            return Err(format_error("the URL must start with https://, which protects the token"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(format_error("the URL must not have a user or a password"));
        }
        if !matches!(url.path(), "" | "/") || url.query().is_some() || url.fragment().is_some() {
            return Err(format_error("the URL must end after the host and the port"));
        }

        let host = Host::parse(url.host_str().unwrap_or_default()).map_err(parse_error)?;
        let default_port = if has_scheme { HTTPS_PORT } else { NODE_PORT };
        Ok(Self { host, port: url.port().unwrap_or(default_port) })
    }
}

fn format_error(message: &str) -> ApiError {
    usage_error(message).hint(FORMAT_HINT)
}

fn parse_error(error: url::ParseError) -> ApiError {
    format_error(&format!("the URL is not valid: {error}"))
}

impl TryFrom<String> for ServerUrl {
    type Error = ApiError;

    fn try_from(text: String) -> Result<Self, ApiError> {
        text.parse()
    }
}

impl From<ServerUrl> for String {
    fn from(url: ServerUrl) -> Self {
        url.to_string()
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_host_has_the_port_of_a_node_and_a_url_that_of_https() {
        for (text, expected) in [
            ("pve-1", "https://pve-1:4748"),
            ("PVE-1.example.org:8443", "https://pve-1.example.org:8443"),
            ("pve-1:443", "https://pve-1"),
            ("https://dc.example.org/", "https://dc.example.org"),
            ("192.0.2.1", "https://192.0.2.1:4748"),
            ("2001:db8::1", "https://[2001:db8::1]:4748"),
            ("[2001:db8::1]:1", "https://[2001:db8::1]:1"),
            ("https://[2001:DB8:0::1]:4748", "https://[2001:db8::1]:4748"),
        ] {
            let url: ServerUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), expected);
            assert_eq!(expected.parse(), Ok(url));
        }
    }

    #[test]
    fn invalid_url_is_not_quoted() {
        for text in [
            "",
            "peerage_SECRET",
            "http://SECRET",
            "https://ada:SECRET@pve-1",
            "https://pve-1/sign-in#SECRET",
            "pve-1/SECRET",
            "pve-1:SECRET",
            "https://pve-1?SECRET",
        ] {
            let error = text.parse::<ServerUrl>().unwrap_err();
            assert!(!format!("{error:?}").contains("SECRET"), "{error}");
        }
    }
}
