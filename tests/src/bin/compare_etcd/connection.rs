//! The HTTP client with which the benchmark calls both peerage and etcd. It sends one request at a
//! time over a persistent connection.

use std::io;
use std::path::Path;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpStream, UnixStream};

/// A connection that speaks HTTP/1.1 or HTTP/2.
pub(crate) enum Connection {
    /// HTTP/1.1 over a Unix socket.
    Http1(http1::SendRequest<Full<Bytes>>),
    /// HTTP/2 over TCP.
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Connection {
    /// Opens an HTTP/1.1 connection to a Unix socket.
    pub(crate) async fn connect_unix(socket: &Path) -> io::Result<Self> {
        let stream = TokioIo::new(UnixStream::connect(socket).await?);
        let (sender, driver) = http1::handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(driver);
        Ok(Self::Http1(sender))
    }

    /// Opens an HTTP/2 connection to a local port.
    pub(crate) async fn connect_tcp(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, driver) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(driver);
        Ok(Self::Http2(sender))
    }

    /// Sends a request, and returns once the response headers arrive.
    pub(crate) async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> io::Result<Response<Incoming>> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await.map_err(io::Error::other)?;
                sender.send_request(request).await
            }
            Self::Http2(sender) => {
                sender.ready().await.map_err(io::Error::other)?;
                sender.send_request(request).await
            }
        };
        response.map_err(io::Error::other)
    }
}

/// A watch on one key. The benchmark writes sequence numbers as values, and this stream yields
/// them.
pub(crate) struct WatchStream {
    /// Keeps the connection of the stream open.
    pub(crate) _connection: Connection,
    /// The streaming response body.
    pub(crate) body: Incoming,
    /// Bytes received but not yet parsed.
    pub(crate) pending: Vec<u8>,
    /// The parser for this system's watch format. It removes the next complete message from the
    /// buffer and returns the sequence numbers in it.
    pub(crate) parse: fn(&mut Vec<u8>) -> Option<Vec<u64>>,
}

impl WatchStream {
    /// Returns the sequence numbers in the next watch message, or `None` at the end of the stream.
    pub(crate) async fn next_numbers(&mut self) -> Option<Vec<u64>> {
        loop {
            if let Some(numbers) = (self.parse)(&mut self.pending) {
                return Some(numbers);
            }
            let frame = self.body.frame().await?.ok()?;
            self.pending.extend(frame.into_data().unwrap_or_default());
        }
    }
}
