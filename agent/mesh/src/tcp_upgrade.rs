//! Moves a stream of a bulk connection to TLS over TCP, if the network allows it.
//!
//! QUIC handles each packet in user space, and all its connections share one socket and one thread.
//! With TCP the kernel and the network card make the packets, and any thread can use the socket.
//!
//! Both ends negotiate on the QUIC stream, before it carries any data:
//!
//! 1. The node that accepted the bulk connection listens on the TCP port with the number of its UDP
//!    port, and sends an [`Offer`]. The port is open only until step 3.
//! 2. The dialler connects. Both prove their node keys, and exchange a probe that names the stream.
//!    The probe fills several jumbo frames, so a path with an MTU black hole fails here.
//! 3. The dialler alone decides, and sends one byte: whether the data goes over TCP. If not, it
//!    goes over the QUIC stream, so no firewall has to allow the TCP port.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use peerage_types::id::NodeId;
use peerage_types::links::canonical;
use quinn::{Connection, RecvStream, SendStream, StreamId};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::wire::buffers::are_buffers_capped;
use crate::wire::tls::{self, Identity};

/// How long the TCP handshake may take. A firewall that drops it delays a transfer by this much.
/// Linux repeats a lost SYN after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The interval of TCP's keepalive. A mirror's connection is idle while the guest writes nothing,
/// and a firewall would forget it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long the TLS handshake and the probe may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the port stays open for a dialler that does not decide.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the probe in each direction.
const PROBE_BYTES: usize = 32 << 10;

/// The most that one system call reads or writes. rustls by itself reads one record of 16 KiB.
const BUFFER_BYTES: usize = 256 << 10;

/// A TCP connection with a member, on which both ends have proved their keys.
pub type TcpDataStream = TlsStream<BufReader<TcpStream>>;

/// How the data of a stream travels.
#[derive(Debug)]
pub enum DataPath {
    /// Over this connection. The QUIC stream is no longer needed.
    Tcp(Box<TcpDataStream>),
    /// Over the QUIC stream. Only the dialler learns why, and only for the first stream that fails.
    Quic(Option<TcpFallback>),
}

/// Why the data of a bulk connection stays on QUIC, and what slows it there.
#[derive(Debug)]
pub struct TcpFallback {
    /// The address at which TCP has failed.
    pub address: SocketAddr,
    /// The cause.
    pub error: TcpError,
    /// Whether the kernel has capped the buffers of this node's UDP socket.
    pub are_own_buffers_capped: bool,
    /// The same for the peer.
    pub are_peer_buffers_capped: bool,
}

/// Why no TCP connection was made.
#[derive(Debug, thiserror::Error)]
pub enum TcpError {
    /// The peer cannot open its port.
    #[error("the node cannot listen on that port")]
    NotListening,
    /// The TCP handshake has timed out.
    #[error("it does not answer, so check the firewalls")]
    Silent,
    /// The TLS handshake or the probe has timed out.
    #[error("large packets do not arrive, so check the MTU of the path")]
    Stalled,
    /// A firewall has answered in place of the listener.
    #[error("it is rejected, so check the firewalls")]
    Rejected,
    /// The connection has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl TcpError {
    fn of_connect(error: io::Error) -> Self {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, PermissionDenied};
        match error.kind() {
            ConnectionRefused | HostUnreachable | PermissionDenied => Self::Rejected,
            _ => Self::Io(error),
        }
    }
}

/// The first message of the negotiation: one byte for each field.
struct Offer {
    is_listening: bool,
    are_buffers_capped: bool,
}

impl Offer {
    async fn write(&self, send: &mut SendStream) -> io::Result<()> {
        Ok(send.write_all(&[self.is_listening.into(), self.are_buffers_capped.into()]).await?)
    }

    async fn read(recv: &mut RecvStream) -> io::Result<Self> {
        let is_listening = read_flag(recv).await?;
        let are_buffers_capped = read_flag(recv).await?;
        Ok(Self { is_listening, are_buffers_capped })
    }
}

/// Negotiates TCP for the streams of one bulk connection.
pub struct TcpUpgrade {
    peer: NodeId,
    connection: Connection,
    identity: Identity,
    /// The address of this node's UDP socket.
    local: SocketAddr,
    /// Held while a stream of any connection listens on this node's port.
    port_lock: Arc<Mutex<()>>,
    /// Whether TCP has failed once. Later streams do not wait for it again.
    has_failed: AtomicBool,
}

impl TcpUpgrade {
    pub(crate) fn new(
        peer: NodeId,
        connection: Connection,
        identity: Identity,
        local: SocketAddr,
        port_lock: Arc<Mutex<()>>,
    ) -> Self {
        Self { peer, connection, identity, local, port_lock, has_failed: AtomicBool::new(false) }
    }

    /// Agrees with the peer on the path for a stream's data. Both ends must call this at the same
    /// position in the stream. A TCP connection belongs to the caller's runtime.
    ///
    /// # Errors
    /// The QUIC stream has failed. A failure of TCP is no error.
    pub async fn negotiate(
        &self,
        send: &mut SendStream,
        recv: &mut RecvStream,
    ) -> io::Result<DataPath> {
        let probe = self.probe_for(send.id())?;
        if self.connection.side().is_client() {
            self.negotiate_as_dialler(send, recv, &probe).await
        } else {
            self.negotiate_as_listener(send, recv, &probe).await
        }
    }

    /// Waits until the bulk connection is closed. Its TCP connections must end with it, because
    /// they have no timeout of their own.
    pub async fn closed(&self) -> io::Error {
        self.connection.closed().await.into()
    }

    /// Returns bytes that only the two ends can derive (RFC 5705), and that differ for each stream.
    /// A late connection for one stream can therefore not be taken for that of another.
    fn probe_for(&self, stream: StreamId) -> io::Result<Vec<u8>> {
        let mut token = [0; 32];
        let context = u64::from(stream).to_be_bytes();
        self.connection
            .export_keying_material(&mut token, b"EXPORTER-peerage-tcp", &context)
            .map_err(|_| io::ErrorKind::NotConnected)?;
        Ok(token.repeat(PROBE_BYTES / token.len()))
    }

    async fn negotiate_as_dialler(
        &self,
        send: &mut SendStream,
        recv: &mut RecvStream,
        probe: &[u8],
    ) -> io::Result<DataPath> {
        let offer = Offer::read(recv).await?;
        let path = self.choose_path(&offer, probe).await;
        send.write_u8(matches!(path, DataPath::Tcp(_)).into()).await?;
        Ok(path)
    }

    async fn choose_path(&self, offer: &Offer, probe: &[u8]) -> DataPath {
        if self.has_failed.load(Ordering::Relaxed) {
            return DataPath::Quic(None);
        }
        let address = self.peer_address();
        let error = if offer.is_listening {
            match self.connect(address, probe).await {
                Ok(stream) => return DataPath::Tcp(Box::new(stream)),
                Err(error) => error,
            }
        } else {
            TcpError::NotListening
        };

        let is_already_reported = self.has_failed.swap(true, Ordering::Relaxed);
        if is_already_reported {
            return DataPath::Quic(None);
        }
        DataPath::Quic(Some(TcpFallback {
            address,
            error,
            are_own_buffers_capped: are_buffers_capped(),
            are_peer_buffers_capped: offer.are_buffers_capped,
        }))
    }

    async fn connect(&self, address: SocketAddr, probe: &[u8]) -> Result<TcpDataStream, TcpError> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // The peer accepts only the address from which the QUIC packets come.
        if !self.local.ip().is_unspecified() {
            let mut source = canonical(self.local);
            source.set_port(0);
            socket.bind(source)?;
        }
        let connected = timeout(CONNECT_TIMEOUT, socket.connect(address)).await;
        let socket = connected.map_err(|_| TcpError::Silent)?.map_err(TcpError::of_connect)?;

        let handshake = async {
            let config = self.identity.tcp_client_config(self.peer).map_err(io::Error::other)?;
            let connector = TlsConnector::from(Arc::new(config));
            let stream = connector.connect(address.ip().into(), buffered(socket)?).await?;
            let mut stream = with_large_writes(stream.into());
            write_probe(&mut stream, probe).await?;
            read_probe(&mut stream, probe).await?;
            Ok(stream)
        };
        timeout(PROBE_TIMEOUT, handshake).await.map_err(|_| TcpError::Stalled)?
    }

    async fn negotiate_as_listener(
        &self,
        send: &mut SendStream,
        recv: &mut RecvStream,
        probe: &[u8],
    ) -> io::Result<DataPath> {
        let port_guard = self.port_lock.lock().await;
        let address = self.listen_address();
        let listener = TcpListener::bind(address).await;
        if let Err(error) = &listener {
            tracing::info!(%address, %error, "cannot listen on TCP for a large transfer");
        }
        let offer =
            Offer { is_listening: listener.is_ok(), are_buffers_capped: are_buffers_capped() };
        offer.write(send).await?;

        let accept = async {
            // Declared first, so that the port is closed before the next stream gets the lock.
            let _port_guard = port_guard;
            let listener = listener?;
            timeout(LISTEN_TIMEOUT, self.accept(&listener, probe)).await?
        };
        let mut decision = pin!(read_flag(recv));
        let accepted = tokio::select! {
            biased;
            accepted = accept => accepted,
            // The dialler cannot choose TCP before `accept` has answered its probe.
            uses_tcp = &mut decision => {
                return if uses_tcp? {
                    Err(io::ErrorKind::InvalidData.into())
                } else {
                    Ok(DataPath::Quic(None))
                };
            }
        };
        let uses_tcp = decision.await?;
        if uses_tcp { Ok(DataPath::Tcp(Box::new(accepted?))) } else { Ok(DataPath::Quic(None)) }
    }

    /// Returns the first connection on which the peer proves its key and sends `probe`.
    async fn accept(&self, listener: &TcpListener, probe: &[u8]) -> io::Result<TcpDataStream> {
        let config = self.identity.tcp_server_config().map_err(io::Error::other)?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        loop {
            let (socket, from) = listener.accept().await?;
            if canonical(from).ip() != self.peer_address().ip() {
                continue;
            }
            match self.authenticate(&acceptor, socket, probe).await {
                Ok(stream) => return Ok(stream),
                Err(error) => tracing::debug!(%from, %error, "a TCP connection was rejected"),
            }
        }
    }

    async fn authenticate(
        &self,
        acceptor: &TlsAcceptor,
        socket: TcpStream,
        probe: &[u8],
    ) -> io::Result<TcpDataStream> {
        let mut stream = with_large_writes(acceptor.accept(buffered(socket)?).await?.into());
        let (_, session) = stream.get_ref();
        if tls::tcp_peer_node_id(session) != Some(self.peer) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        read_probe(&mut stream, probe).await?;
        write_probe(&mut stream, probe).await?;
        Ok(stream)
    }

    fn peer_address(&self) -> SocketAddr {
        canonical(self.connection.remote_address())
    }

    /// Returns the address at which the peer's QUIC packets arrive.
    fn listen_address(&self) -> SocketAddr {
        let ip = self.connection.local_ip().unwrap_or(self.local.ip());
        SocketAddr::new(ip.to_canonical(), self.local.port())
    }
}

impl fmt::Debug for TcpUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpUpgrade").field("peer", &self.peer).finish_non_exhaustive()
    }
}

fn buffered(socket: TcpStream) -> io::Result<BufReader<TcpStream>> {
    // Nagle's algorithm would delay NBD's small requests and replies.
    socket.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, socket))
}

fn with_large_writes(mut stream: TcpDataStream) -> TcpDataStream {
    match &mut stream {
        TlsStream::Client(client) => client.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
        TlsStream::Server(server) => server.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
    }
    stream
}

async fn read_flag(recv: &mut RecvStream) -> io::Result<bool> {
    Ok(recv.read_u8().await? != 0)
}

async fn write_probe(stream: &mut TcpDataStream, probe: &[u8]) -> io::Result<()> {
    stream.write_all(probe).await?;
    stream.flush().await
}

async fn read_probe(stream: &mut TcpDataStream, expected: &[u8]) -> io::Result<()> {
    let mut probe = vec![0; expected.len()];
    stream.read_exact(&mut probe).await?;
    if probe == expected { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn data_connection_has_a_keepalive_and_a_refusal_names_the_firewalls() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = buffered(socket).unwrap();
        assert!(SockRef::from(stream.get_ref()).keepalive().unwrap());

        let error = TcpError::of_connect(io::ErrorKind::HostUnreachable.into());
        assert!(error.to_string().contains("firewalls"));
    }
}
