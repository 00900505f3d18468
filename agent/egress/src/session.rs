//! Sequential HTTPS requests over a keep-alive connection.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::Response;
use peerage_types::web_request::WebRequest;

use super::Egress;
use super::error::ConnectionError;
use super::http::{Connection, build_request, invalid_request, no_response_error, parse_url};
use super::origin::Origin;
use super::tls::{TrustStore, parse_pem};

/// Maximum size of a response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 128 * 1024;

/// An HTTPS client that verifies servers against one set of root certificates.
pub struct Session {
    egress: Egress,
    /// `None` uses the host's root certificates.
    roots: Option<Arc<TrustStore>>,
    allows_plain_http: bool,
    idle: Option<Connection>,
}

impl Egress {
    /// Creates a session that trusts the given PEM roots, or the host's roots if `roots` is `None`.
    pub fn session(&self, roots: Option<&str>) -> Session {
        let roots = roots.map(|pem| Arc::new(TrustStore::new(parse_pem(pem))));
        Session { egress: self.clone(), roots, allows_plain_http: false, idle: None }
    }
}

impl Session {
    /// Also allows URLs with `http://`, as the API of a private DNS server often has.
    pub fn allowing_plain_http(self) -> Self {
        Self { allows_plain_http: true, ..self }
    }

    /// Closes the idle connection, so that the next request cannot meet one that the server is closing.
    pub fn disconnect(&mut self) {
        self.idle = None;
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// The server is unreachable or untrusted, or closes the connection. It could still have
    /// received the request.
    pub async fn exchange(
        &mut self,
        request: &WebRequest,
    ) -> Result<Response<Bytes>, ConnectionError> {
        let url = parse_url(request)?;
        let origin = match Origin::of(&url) {
            Ok(origin) if origin.is_https || self.allows_plain_http => origin,
            _ => return Err(invalid_request("the address does not begin with https://")),
        };
        let mut connection = match self.idle.take() {
            Some(idle) if idle.origin == origin && !idle.is_closed() => idle,
            _ => self.egress.connect_http(&url, self.roots.clone(), true).await?,
        };
        let (head, body) = connection.send(build_request(request, &url)?, &url).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| {
            match error.is::<LengthLimitError>() {
                true => ConnectionError::NoResponse(format!(
                    "the server's response exceeds the limit of {} KiB",
                    RESPONSE_BYTES_MAX / 1024
                )),
                false => no_response_error(error),
            }
        })?;
        self.idle = Some(connection);
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}
