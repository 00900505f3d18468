//! Outbound clients for external servers: CAs, notification targets, metric servers and downloads.
//!
//! The addresses come from users, so only the status of a response is ever shown, and only a
//! download follows redirects. The caller applies the timeout. Errors are human-readable and never
//! contain a secret.

mod download;
mod download_url;
mod error;
pub mod http;
mod local_address;
mod mail;
mod mail_name;
mod origin;
mod proxy;
mod session;
mod smtp;
mod tls;

use std::fmt;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use download::{Download, DownloadError, DownloadRules};
pub use download_url::DownloadUrl;
pub use error::ConnectionError;
use futures_util::future::select_ok;
use http_body_util::Full;
pub use mail::compose;
pub use mail_name::default_sender;
use peerage_base::http::HttpConnection;
use peerage_base::task::spawn_blocking;
use peerage_monitor_proto::notify::FailureKind;
use peerage_node::replica::ReplicaHandle;
pub use session::Session;
pub use smtp::RefusedRecipient;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_rustls::client::TlsStream;

/// Maximum number of concurrent DNS lookups. It is small because each blocks a thread, and
/// connections to peers need threads for their own lookups.
const LOOKUPS_MAX: usize = 2;

/// Maximum number of addresses tried per server. Attempts are staggered by `ATTEMPT_DELAY` (RFC
/// 8305, section 5).
const ADDRESSES_MAX: usize = 8;
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// An HTTP/1.1 client connection. Dropping it closes the connection and ends its response bodies.
pub type Http = HttpConnection<Full<Bytes>>;

/// A connection: TCP, a tunnel, or TLS over either.
type Stream = Box<dyn Io>;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Io for S {}

/// A failure to deliver a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct DeliveryError {
    /// The message for the user.
    pub why: String,
    /// The cause, which decides how to retry.
    pub kind: FailureKind,
}

impl From<String> for DeliveryError {
    fn from(why: String) -> Self {
        Self { why, kind: FailureKind::Unreachable }
    }
}

impl From<ConnectionError> for DeliveryError {
    fn from(error: ConnectionError) -> Self {
        error.to_string().into()
    }
}

/// A client for connections to external servers. Cheap to clone.
#[derive(Clone)]
pub struct Egress {
    lookups: Arc<Semaphore>,
    roots: Arc<tls::Roots>,
    /// The source of the cluster's proxy settings.
    replica: Option<ReplicaHandle>,
}

impl fmt::Debug for Egress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Egress").finish_non_exhaustive()
    }
}

impl Default for Egress {
    fn default() -> Self {
        Self {
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            roots: Arc::default(),
            replica: None,
        }
    }
}

impl Egress {
    /// Returns a client that uses the proxy in the `options` of this cluster.
    #[must_use]
    pub fn for_cluster(&self, replica: ReplicaHandle) -> Self {
        Self { replica: Some(replica), ..self.clone() }
    }

    /// Returns a client that trusts these PEM certificates besides the host's.
    pub fn also_trusting(&self, certificates: &str) -> Self {
        Self { roots: tls::Roots::with_additional(certificates).into(), ..self.clone() }
    }

    /// Adds verified TLS to a connection. `plain_hint` is the remedy if the server does not speak TLS.
    pub async fn secure_tcp(
        &self,
        stream: TcpStream,
        host: &str,
        plain_hint: &str,
    ) -> Result<TlsStream<TcpStream>, ConnectionError> {
        let verify_certificate = true;
        let secured = self.roots.handshake(stream, host, verify_certificate).await;
        secured.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => ConnectionError::Tls(format!(
                "the server closed the connection during the TLS handshake: {plain_hint}"
            )),
            _ => tls::describe_failure(&error, plain_hint),
        })
    }

    /// Sends a string over a new TCP connection.
    ///
    /// # Errors
    /// The server is unreachable or closes the connection.
    pub async fn send_text(
        &self,
        host: &str,
        port: u16,
        text: &str,
    ) -> Result<(), ConnectionError> {
        let mut stream = self.connect_tcp(host, port).await?;
        stream.write_all(text.as_bytes()).await.map_err(|error| {
            ConnectionError::NoResponse(format!("the server closed the connection: {error}"))
        })
    }

    /// Sends UDP packets. Delivery is not confirmed.
    ///
    /// # Errors
    /// The local host reports immediately that the server is unreachable.
    pub async fn send_packets(
        &self,
        host: &str,
        port: u16,
        packets: &[String],
    ) -> Result<(), ConnectionError> {
        let to = self.resolve_host(host, port).await?[0];
        let sending = async {
            let socket = match to {
                SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
                SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
            };
            socket.connect(to).await?;
            for packet in packets {
                socket.send(packet.as_bytes()).await?;
            }
            Ok(())
        };
        sending.await.map_err(unreachable_error)
    }

    /// Performs a TLS handshake without verifying the server's certificate.
    ///
    /// # Errors
    /// The server does not speak TLS.
    pub async fn handshake_unverified(
        &self,
        stream: TcpStream,
        host: &str,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        tls::handshake(stream, host, None).await
    }

    /// Fetches the DER certificate that a server presents for the SNI name `name`.
    ///
    /// # Errors
    /// The server is unreachable or does not speak TLS.
    pub async fn fetch_certificate(
        &self,
        host: &str,
        port: u16,
        name: &str,
    ) -> Result<Vec<u8>, ConnectionError> {
        let stream = self.handshake_unverified(self.connect_tcp(host, port).await?, name).await;
        let stream = stream.map_err(|error| {
            ConnectionError::Tls(format!("TLS with the server failed: {error}"))
        })?;
        match stream.get_ref().1.peer_certificates() {
            Some([leaf, ..]) => Ok(leaf.to_vec()),
            _ => Err(ConnectionError::Tls("the server presented no certificate".to_owned())),
        }
    }

    /// Connects to the first address of `host` that answers, without a proxy.
    pub async fn connect_tcp(&self, host: &str, port: u16) -> Result<TcpStream, ConnectionError> {
        Self::connect_to_any(self.resolve_host(host, port).await?).await
    }

    async fn connect_to_any(addresses: Vec<SocketAddr>) -> Result<TcpStream, ConnectionError> {
        let attempts = select_ok((0_u32..).zip(addresses).map(|(nth, address)| {
            Box::pin(async move {
                sleep(ATTEMPT_DELAY * nth).await;
                TcpStream::connect(address).await
            })
        }));
        let (stream, _) = attempts.await.map_err(unreachable_error)?;
        stream.set_nodelay(true).map_err(unreachable_error)?;
        Ok(stream)
    }

    /// Resolves `host` to at least one address.
    async fn resolve_host(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, ConnectionError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let permit = self.lookups.clone().acquire_owned().await;
        let host = host.to_owned();
        let found = spawn_blocking(move || {
            let _permit = permit;
            (host, port).to_socket_addrs()
        });
        match found.await.map_err(|error| ConnectionError::Unreachable(error.to_string()))? {
            Ok(found) if found.len() > 0 => Ok(found.take(ADDRESSES_MAX).collect()),
            Ok(_) => Err(ConnectionError::Unreachable(
                "the name of the server has no address".to_owned(),
            )),
            Err(error) => Err(ConnectionError::Unreachable(format!(
                "the name of the server does not resolve: {error}"
            ))),
        }
    }
}

fn unreachable_error(error: std::io::Error) -> ConnectionError {
    ConnectionError::Unreachable(format!("the server cannot be reached: {error}"))
}
