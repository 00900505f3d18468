//! An HTTP/1.1 client for an engine's Unix socket.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::request::Builder;
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use peerage_base::http::HttpConnection;
use peerage_base::task::spawn_blocking;
use peerage_inventory::Health;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::discovery::EngineSite;
use super::driver::{EngineError, connect_socket};
use super::systemd;

/// Maximum size of a response body, in bytes. 2,000 containers take about 3 MB.
const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Body size, in bytes, from which JSON is parsed on a blocking thread, so that it does not stall
/// the agent's network traffic.
const LARGE_BYTES: usize = 64 * 1024;

/// Timeout for asking systemd whether an engine is running.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that has switched from HTTP to another protocol.
pub(super) type UpgradedStream = TokioIo<Upgraded>;

/// Sends sequential requests to one engine over a keep-alive connection.
pub(super) struct EngineHttpClient {
    site: EngineSite,
    idle_connection: Option<Connection>,
}

/// The part of a large body that is kept.
#[derive(Clone, Copy)]
pub(super) enum BodyPart {
    Start,
    End,
}

/// An HTTP connection, closed on drop.
pub(super) struct Connection(HttpConnection<Full<Bytes>>);

impl EngineHttpClient {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self { site: site.clone(), idle_connection: None }
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn request(
        &mut self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<Response<Bytes>, EngineError> {
        let reused = match self.idle_connection.take() {
            Some(mut reused) => reused.0.wait_until_ready().await.ok().map(|()| reused),
            None => None,
        };
        let mut connection = match reused {
            Some(reused) => reused,
            None => self.connect().await?,
        };
        let request = Request::builder().method(method).uri(path);
        let (head, body) = connection.send_request(request, body).await?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|error| {
            EngineError::failed(if error.is::<LengthLimitError>() {
                format!("its response is larger than {} MiB", BODY_BYTES_MAX >> 20)
            } else {
                format!("its response is truncated: {error}")
            })
        })?;
        self.idle_connection = Some(connection);
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// Sends a GET request, and keeps at most `bytes_max` of its body. Returns the response, and how
    /// many bytes were read beyond that.
    pub(super) async fn get_part(
        &self,
        path: &str,
        part: BodyPart,
        bytes_max: usize,
    ) -> Result<(Response<Bytes>, u64), EngineError> {
        let (response, _connection) = self.open_stream(Request::get(path)).await?;
        let (head, mut body) = response.into_parts();
        let mut kept = BytesMut::new();
        let mut dropped = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                EngineError::failed(format!("its response is truncated: {error}"))
            })?;
            kept.extend_from_slice(&frame.into_data().unwrap_or_default());
            let excess = kept.len().saturating_sub(bytes_max);
            dropped += excess as u64;
            match part {
                BodyPart::Start if excess > 0 => {
                    kept.truncate(bytes_max);
                    break;
                }
                _ => kept.advance(excess),
            }
        }
        Ok((Response::from_parts(head, kept.freeze()), dropped))
    }

    /// Sends a request with a streaming response, on a separate connection.
    pub(super) async fn open_stream(
        &self,
        request: Builder,
    ) -> Result<(Response<Incoming>, Connection), EngineError> {
        let mut connection = self.connect().await?;
        Ok((connection.send_request(request, "").await?, connection))
    }

    /// Sends a request that switches protocols, on a separate connection.
    pub(super) async fn upgrade(
        &self,
        request: Builder,
        body: &str,
    ) -> Result<UpgradedStream, EngineError> {
        let mut connection = self.connect().await?;
        let response = connection.send_request(request, body).await?;
        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS {
            let upgraded = hyper::upgrade::on(response).await.map_err(EngineError::failed)?;
            return Ok(TokioIo::new(upgraded));
        }
        let body =
            Limited::new(response.into_body(), LARGE_BYTES).collect().await.unwrap_or_default();
        Err(EngineError::failed(format!("{status}: {}", String::from_utf8_lossy(&body.to_bytes()))))
    }

    pub(super) fn close(&mut self) {
        self.idle_connection = None;
    }

    async fn connect(&self) -> Result<Connection, EngineError> {
        let EngineSite { place, source, .. } = &self.site;
        // Do not connect to a stopped engine: socket activation would start it again, even while it
        // is stopping.
        if let Some(units) = self.site.activation_unit()
            && timeout(SYSTEMD_TIMEOUT, systemd::awaits_socket_activation(units)).await == Ok(true)
        {
            let why = format!("{units}.service is not running");
            return Err(EngineError::new(Health::Absent, why));
        }
        let stream = connect_socket(place).await?;
        // Check who is listening, because a user can replace their socket with a symlink to root's
        // or another user's.
        if let Some(owner) = source.user
            && !stream.peer_cred().is_ok_and(|peer| peer.uid() == owner)
        {
            let why = format!("another user listens on {}", place.display());
            return Err(EngineError::failed(why));
        }
        HttpConnection::handshake(stream).await.map(Connection).map_err(EngineError::failed)
    }
}

impl Connection {
    async fn send_request(
        &mut self,
        request: Builder,
        body: &str,
    ) -> Result<Response<Incoming>, EngineError> {
        let request = request.header(HOST, "localhost").header(CONTENT_TYPE, "application/json");
        let request = request.body(Full::from(body.to_owned())).map_err(EngineError::failed)?;
        self.0.send(request).await.map_err(|error| {
            if error.is_parse() {
                EngineError::failed(format!("its response is not valid HTTP: {error}"))
            } else {
                EngineError::closed()
            }
        })
    }
}

/// Parses a response body as JSON.
pub(super) async fn parse_json<T: DeserializeOwned + Send + 'static>(
    body: Bytes,
) -> Result<T, EngineError> {
    let read = if body.len() >= LARGE_BYTES {
        spawn_blocking(move || serde_json::from_slice(&body)).await.map_err(EngineError::failed)?
    } else {
        serde_json::from_slice(&body)
    };
    read.map_err(|error| EngineError::failed(format!("its response cannot be parsed: {error}")))
}
