//! The address of a download, which never displays its user, password or query.

use std::fmt;

use data_encoding::BASE64;
use peerage_types::web_request::WebRequest;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

/// Maximum length of an address, in bytes. Signed addresses of object stores are a quarter of it.
const URL_BYTES_MAX: usize = 8 * 1024;

/// An HTTP or HTTPS address.
#[derive(Clone)]
pub struct DownloadUrl(Url);

/// Why a text is not a [`DownloadUrl`].
#[derive(Debug, thiserror::Error)]
pub enum UrlError {
    #[error("the address does not begin with https:// or http://")]
    Scheme,
    #[error("the address is longer than {URL_BYTES_MAX} bytes")]
    Length,
    #[error("the address is invalid: {0}")]
    Syntax(url::ParseError),
}

impl DownloadUrl {
    /// Parses a URL, and checks that a download may use it.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        Self::validate(Url::parse(text))
    }

    fn validate(parsed: Result<Url, url::ParseError>) -> Result<Self, UrlError> {
        match parsed {
            Ok(url) if url.as_str().len() > URL_BYTES_MAX => Err(UrlError::Length),
            Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self(url)),
            Ok(_) | Err(url::ParseError::RelativeUrlWithoutBase) => Err(UrlError::Scheme),
            Err(error) => Err(UrlError::Syntax(error)),
        }
    }

    /// Resolves the `Location` of a redirect. Only the same origin inherits the credentials.
    pub(super) fn join(&self, location: &str) -> Result<Self, UrlError> {
        let mut next = Self::validate(self.0.join(location))?;
        if next.0.origin() == self.0.origin() && next.authorization().is_none() {
            // These fail only for an address without a host.
            let _ = next.0.set_username(self.0.username());
            let _ = next.0.set_password(self.0.password());
        }
        Ok(next)
    }

    /// Returns the last segment of the path.
    pub fn file_name(&self) -> String {
        let segment = self.0.path().rsplit('/').next().unwrap_or_default();
        percent_decode_str(segment).decode_utf8_lossy().into_owned()
    }

    /// Returns the scheme, the host and the port.
    pub(super) fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    pub(super) fn is_https(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(super) fn to_request(&self) -> WebRequest {
        let headers = [("accept", "*/*".to_owned()), ("accept-encoding", "identity".to_owned())];
        let headers =
            headers.into_iter().chain(self.authorization().map(|value| ("authorization", value)));
        WebRequest {
            method: "GET".to_owned(),
            url: self.origin() + &self.0[Position::BeforePath..Position::AfterQuery],
            headers: headers.map(|(name, value)| (name.to_owned(), value)).collect(),
            body: String::new(),
            is_compressed: false,
            is_verified: true,
        }
    }

    fn authorization(&self) -> Option<String> {
        let pair = format!("{}:{}", self.0.username(), self.0.password().unwrap_or_default());
        let encoded = BASE64.encode(&Vec::from_iter(percent_decode_str(&pair)));
        (pair != ":").then(|| ["Basic", &encoded].join(" "))
    }
}

impl fmt::Display for DownloadUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An unescaped `/`, `?` or `#` in a password makes its parts look like a host and a path.
        match self.0[Position::BeforePath..].contains('@') {
            true => write!(f, "{}://***", self.0.scheme()),
            false => write!(f, "{}{:.200}", self.origin(), self.0.path()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_not_displayed_and_stay_with_their_origin() {
        let url = DownloadUrl::parse("https://u:p%40@a.example/d/x%2B1.iso?key=1#f").unwrap();
        assert_eq!(url.to_string(), "https://a.example/d/x%2B1.iso");
        assert_eq!(url.to_request().url, "https://a.example/d/x%2B1.iso?key=1");
        assert_eq!(url.file_name(), "x+1.iso");
        for same in ["../y", "/y", "https://a.example:443/y"] {
            assert_eq!(url.join(same).unwrap().authorization().unwrap(), "Basic dTpwQA==");
        }
        for other in ["//b.example/y", "http://a.example/y", "https://a.example:444/y"] {
            assert_eq!(url.join(other).unwrap().authorization(), None);
        }
        let unescaped = DownloadUrl::parse("https://u:12/ab@a.example/x.iso").unwrap();
        assert_eq!(unescaped.to_string(), "https://***");
        assert!(url.join("ftp://a.example/y").is_err() && DownloadUrl::parse("x.iso").is_err());
    }
}
