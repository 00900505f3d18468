//! Sequential HTTPS requests over a keep-alive connection.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Response, Uri};
use peerage_types::web_request::WebRequest;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::http::{Http, build_request};
use super::{Egress, tls};

/// Maximum size of a response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 128 * 1024;

/// An HTTPS client that verifies servers against one set of root certificates.
pub struct Session {
    egress: Egress,
    /// `None` uses the host's root certificates.
    roots: Option<Arc<RootCertStore>>,
    idle: Option<Connection>,
}

struct Connection {
    server: (String, u16),
    http: Http,
}

impl Egress {
    /// Creates a session that trusts the given PEM roots, or the host's roots if `roots` is `None`.
    pub fn session(&self, roots: Option<&str>) -> Session {
        let roots = roots.map(|pem| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(
                CertificateDer::pem_slice_iter(pem.as_bytes()).flatten(),
            );
            Arc::new(roots)
        });
        Session { egress: self.clone(), roots, idle: None }
    }
}

impl Session {
    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// The server is unreachable or untrusted, or closes the connection. It could still have
    /// received the request.
    pub async fn send(&mut self, request: &WebRequest) -> Result<Response<Bytes>, String> {
        let url = request.url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("https"));
        let url = url.ok_or("the address does not begin with https://")?;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let server = (host.to_owned(), url.port_u16().unwrap_or(443));
        let mut connection = match self.idle.take() {
            Some(idle) if idle.server == server && !idle.http.is_closed() => idle,
            _ => self.connect_tls(server).await?,
        };
        let answer = connection.http.send(build_request(request, &url)?).await;
        let (head, body) = answer.map_err(no_response_error)?.into_parts();
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(no_response_error)?;
        self.idle = Some(connection);
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn connect_tls(&self, server: (String, u16)) -> Result<Connection, String> {
        let stream = self.egress.connect_tcp(&server.0, server.1).await?;
        stream.set_nodelay(true).map_err(no_response_error)?;
        let stream = match self.roots.clone() {
            None => self.egress.roots.handshake(stream, &server.0, true).await,
            roots => tls::handshake(stream, &server.0, roots).await,
        };
        let stream = stream.map_err(|error| format!("TLS with the server failed: {error}"))?;
        Ok(Connection { server, http: Http::handshake(stream).await.map_err(no_response_error)? })
    }
}

fn no_response_error(error: impl std::fmt::Display) -> String {
    format!("the server gave no answer: {error}")
}
