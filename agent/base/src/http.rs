//! An HTTP/1.1 client connection over any stream: a Unix socket, TCP, TLS or QUIC.

use std::error::Error;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// A client connection whose requests have bodies of type `B`. Dropping it closes the connection
/// and ends its response bodies.
pub struct HttpConnection<B> {
    sender: SendRequest<B>,
    is_reused: bool,
    driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl<B> HttpConnection<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    /// Starts a connection over `stream`, and a task that drives it.
    pub async fn handshake(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> hyper::Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self {
            sender,
            is_reused: false,
            driver: AbortOnDropHandle::new(crate::task::spawn(connection.with_upgrades())),
        })
    }

    /// Waits until the connection can take another request.
    ///
    /// # Errors
    /// The connection has closed.
    pub async fn wait_until_ready(&mut self) -> hyper::Result<()> {
        self.sender.ready().await
    }

    /// Sends a request and returns once the response headers arrive.
    ///
    /// # Errors
    /// The server closes the connection or does not speak HTTP.
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        // An overloaded server can send an error response before it reads any request. The first
        // request is therefore queued without waiting, so that such a response is matched to it.
        if std::mem::replace(&mut self.is_reused, true) {
            self.wait_until_ready().await?;
        }
        self.sender.send_request(request).await
    }

    /// Sends the last request. The connection stays open until the response body is read or
    /// dropped.
    pub async fn send_last_request(
        mut self,
        request: Request<B>,
    ) -> hyper::Result<Response<Incoming>> {
        let response = self.send(request).await?;
        self.driver.detach();
        Ok(response)
    }

    /// Returns whether the connection has closed.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}
