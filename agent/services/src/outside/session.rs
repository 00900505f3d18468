//! Sequential HTTPS requests over a keep-alive connection.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Response, Uri};
use peerage_types::web_request::WebRequest;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::web::{Http, made};
use super::{Outside, tls};

/// Maximum size of a response body, in bytes.
const ANSWER_BYTES_MAX: usize = 128 * 1024;

/// An HTTPS client that verifies servers against one set of root certificates.
pub struct Session {
    outside: Outside,
    /// `None` uses the host's root certificates.
    roots: Option<Arc<RootCertStore>>,
    kept: Option<Connection>,
}

struct Connection {
    server: (String, u16),
    http: Http,
}

impl Outside {
    /// Creates a session that trusts the given PEM roots, or the host's roots if `roots` is `None`.
    pub fn session(&self, roots: Option<&str>) -> Session {
        let roots = roots.map(|pem| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(
                CertificateDer::pem_slice_iter(pem.as_bytes()).flatten(),
            );
            Arc::new(roots)
        });
        Session { outside: self.clone(), roots, kept: None }
    }
}

impl Session {
    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// The server is unreachable or untrusted, or closes the connection. It may still have received
    /// the request.
    pub async fn send(&mut self, request: &WebRequest) -> Result<Response<Bytes>, String> {
        let url = request.url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("https"));
        let url = url.ok_or("the address does not begin with https://")?;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let server = (host.to_owned(), url.port_u16().unwrap_or(443));
        let mut connection = match self.kept.take() {
            Some(kept) if kept.server == server && !kept.http.is_closed() => kept,
            _ => self.connect(server).await?,
        };
        let answer = connection.http.send(made(request, &url)?).await;
        let (head, body) = answer.map_err(silent)?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(silent)?;
        self.kept = Some(connection);
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn connect(&self, server: (String, u16)) -> Result<Connection, String> {
        let stream = self.outside.connect(&server.0, server.1).await?;
        stream.set_nodelay(true).map_err(silent)?;
        let stream = match self.roots.clone() {
            None => self.outside.roots.secure(stream, &server.0, true).await,
            roots => tls::secure(stream, &server.0, roots).await,
        };
        let stream = stream.map_err(|error| format!("TLS with the server failed: {error}"))?;
        Ok(Connection { server, http: Http::over(stream).await.map_err(silent)? })
    }
}

fn silent(error: impl std::fmt::Display) -> String {
    format!("the server gave no answer: {error}")
}
