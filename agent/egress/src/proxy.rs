//! Chooses the HTTP proxy for a request, and opens connections through it.
//!
//! The agent's environment (`HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`) takes precedence over
//! `http_proxy` in the cluster's `options`, because it is specific to the host.

use std::env;
use std::net::IpAddr;

use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use peerage_access_proto::approval;
use peerage_crdt::{Path, Replica};
use peerage_types::redact::split_proxy_password;
use peerage_types::text::url_encoded;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::origin::Origin;
use super::{ConnectionError, Egress, Http, Stream};

/// The proxy settings that apply to this node. An empty URL means no proxy.
#[derive(Debug, Default)]
struct ProxySettings {
    http: String,
    https: String,
    /// The exceptions, separated by commas.
    no_proxy: String,
}

impl ProxySettings {
    /// Reads the cluster's settings. A proxy that awaits approval is left out.
    fn from_replica(replica: &Replica) -> Option<Self> {
        let path = Path::setting("options").ok()?;
        let options = replica.document(&path)?;
        let url = match options.value("http_proxy").and_then(Value::as_str) {
            Some(url) if approval::check(replica, &path).is_ok() => url,
            _ => "",
        };
        let exceptions = options.value("no_proxy").and_then(Value::as_array).into_iter().flatten();
        let no_proxy = Vec::from_iter(exceptions.filter_map(Value::as_str)).join(",");
        let field = "http_proxy_password".parse().ok()?;
        let password = options
            .value("http_proxy_password")
            .and_then(|sealed| replica.open(&path, &field, sealed).ok());
        // The secret completes a URL that has a user but no password.
        let url = match (url.rsplit_once('@'), password.as_ref().and_then(Value::as_str)) {
            (Some((user, host)), Some(password)) if split_proxy_password(url).is_none() => {
                let keep_slashes = false;
                format!("{user}:{}@{host}", url_encoded(password, keep_slashes))
            }
            _ => url.to_owned(),
        };
        Some(Self { http: url.clone(), https: url, no_proxy })
    }

    fn with_environment(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        let exceptions = find_variable(&variable, "no_proxy").unwrap_or_default();
        Self {
            http: find_variable(&variable, "http_proxy").unwrap_or(self.http),
            https: find_variable(&variable, "https_proxy").unwrap_or(self.https),
            no_proxy: format!("{},{exceptions}", self.no_proxy),
        }
    }

    fn proxy_for(self, url: &Uri) -> Result<Option<Intercept>, ConnectionError> {
        let proxy = if url.scheme_str() == Some("https") { self.https } else { self.http };
        let proxy = encode_credentials(proxy.trim());
        let Ok(matcher) = Matcher::builder().all(proxy).no(self.no_proxy).build_strict() else {
            return Err(ConnectionError::Proxy(
                "the proxy's address is not valid: write http://[USER:PASSWORD@]HOST:PORT \
                        in `http_proxy` of the options or in the agent's environment"
                    .to_owned(),
            ));
        };
        // A proxy on another host cannot reach this host's loopback interface.
        Ok(matcher.intercept(url).filter(|proxy| !is_loopback(url) || is_loopback(proxy.uri())))
    }
}

/// Returns the value of a variable that is not blank, by its name in lowercase or else in uppercase.
fn find_variable(variable: impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    let values = [variable(name), variable(&name.to_uppercase())];
    values.into_iter().flatten().find(|value| !value.trim().is_empty())
}

/// Percent-encodes the user and password of a proxy's URL. Existing escapes are kept.
fn encode_credentials(url: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'%').remove(b':');
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    match rest.rsplit_once('@') {
        Some((user, host)) => format!("{scheme}://{}@{host}", utf8_percent_encode(user, ESCAPED)),
        None => url.to_owned(),
    }
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl Egress {
    /// Returns the proxy through which a request to `url` must go.
    pub(super) async fn proxy_for(&self, url: &Uri) -> Result<Option<Intercept>, ConnectionError> {
        let of_cluster = match &self.replica {
            Some(replica) => replica
                .read(ProxySettings::from_replica)
                .await
                .map_err(|error| ConnectionError::Proxy(error.to_string()))?,
            None => None,
        };
        of_cluster.unwrap_or_default().with_environment(|name| env::var(name).ok()).proxy_for(url)
    }

    /// Connects to the proxy itself.
    pub(super) async fn connect_to_proxy(
        &self,
        proxy: &Intercept,
    ) -> Result<Stream, ConnectionError> {
        let connecting = async {
            let origin = Origin::of(proxy.uri())?;
            let stream = Box::new(self.connect_tcp(&origin.host, origin.port).await?);
            let is_verified = true;
            self.secure(stream, &origin, None, is_verified).await
        };
        connecting
            .await
            .map_err(|why| ConnectionError::Proxy(format!("{}: {why}", describe(proxy))))
    }

    /// Opens a tunnel to `origin` (RFC 9110, section 9.3.6). The proxy resolves the name.
    pub(super) async fn open_tunnel(
        &self,
        proxy: &Intercept,
        origin: &Origin,
    ) -> Result<Stream, ConnectionError> {
        let authority = origin.authority();
        let mut request = Request::connect(&authority).header(HOST, &authority);
        if let Some(credentials) = proxy.basic_auth() {
            request = request.header(PROXY_AUTHORIZATION, credentials);
        }
        let request = request.body(Default::default()).map_err(|error| failure(proxy, error))?;
        let stream = self.connect_to_proxy(proxy).await?;
        let mut http = Http::handshake(stream).await.map_err(|error| failure(proxy, error))?;
        let response = http.send(request).await.map_err(|error| failure(proxy, error))?;
        if !response.status().is_success() {
            return Err(refusal(proxy, response.status()));
        }
        let tunnel = hyper::upgrade::on(response).await.map_err(|error| failure(proxy, error))?;
        Ok(Box::new(TokioIo::new(tunnel)))
    }
}

/// Describes an error status from the proxy.
pub(super) fn refusal(proxy: &Intercept, status: StatusCode) -> ConnectionError {
    let remedy = match status {
        StatusCode::PROXY_AUTHENTICATION_REQUIRED | StatusCode::UNAUTHORIZED => {
            "specify its user and password as http://USER:PASSWORD@HOST:PORT"
        }
        _ => "allow this server there, or list it in `no_proxy` of the options",
    };
    ConnectionError::Proxy(format!("{} answered {status}: {remedy}", describe(proxy)))
}

fn failure(proxy: &Intercept, error: impl std::fmt::Display) -> ConnectionError {
    ConnectionError::Proxy(format!("{} failed: {error}", describe(proxy)))
}

/// Names the proxy. Its URL no longer has the credentials.
fn describe(proxy: &Intercept) -> String {
    format!("the proxy {}", proxy.uri().authority().map_or("", |authority| authority.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_overrides_the_option_and_exceptions_add_up() {
        let proxy_for = |url: &str| {
            let shared = "http://u:p@shared.test:3128".to_owned();
            let no_proxy = "lab.test,10.0.0.0/8".to_owned();
            let settings = ProxySettings { http: shared.clone(), https: shared, no_proxy };
            let settings = settings.with_environment(|name| match name {
                "HTTPS_PROXY" => Some("own.test:8080".to_owned()),
                "http_proxy" => Some(String::new()),
                "NO_PROXY" => Some(".corp.test".to_owned()),
                _ => None,
            });
            settings.proxy_for(&url.parse().unwrap()).unwrap().map(|proxy| describe(&proxy))
        };
        assert_eq!(proxy_for("https://ca.test/").unwrap(), "the proxy own.test:8080");
        assert_eq!(proxy_for("http://hook.test/").unwrap(), "the proxy shared.test:3128");
        for direct in ["a.lab.test", "10.1.2.3:8086", "a.corp.test", "localhost", "[::1]:80"] {
            assert_eq!(proxy_for(&format!("https://{direct}/")), None, "{direct}");
        }
    }

    #[test]
    fn proxy_is_never_bypassed_because_of_its_spelling() {
        let proxy_for = |http: &str| {
            let settings = ProxySettings { http: http.to_owned(), ..ProxySettings::default() };
            settings.proxy_for(&Uri::from_static("http://hook.test/"))
        };
        for password in ["p^w", "p%5Ew"] {
            let proxy = proxy_for(&format!("http://u:{password}@proxy.test")).unwrap().unwrap();
            assert_eq!(proxy.basic_auth().unwrap(), "Basic dTpwXnc=");
        }
        assert!(proxy_for("http://u:ä@/@proxy.test").unwrap().is_some());
        assert!(proxy_for("http://proxy test").unwrap_err().to_string().contains("not valid"));
    }
}
