//! A WebSocket that carries [`Message`]s over any stream, with keepalives.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use peerage_api::ApiResult;
use peerage_api::duplex::{Control, MESSAGE_BYTES_MAX, Message, ProtocolError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message as Frame;
pub use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::traffic::Traffic;

/// Interval between a server's keepalives, well below the idle timeouts of proxies.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A peer is lost after this many intervals without a frame. Intervals are counted, not time, so
/// that a process which was suspended does not blame its peer.
const SILENT_INTERVALS_MAX: u32 = 6;

/// How long the closing handshake may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

type WebSocket = WebSocketStream<Box<dyn Transport>>;

/// Why a socket has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SocketError {
    /// The peer has sent a close frame.
    #[error("the connection was closed")]
    Closed,
    /// The connection has ended without one.
    #[error("the connection was lost")]
    Lost,
    /// The peer sends nothing any more.
    #[error("the connection timed out")]
    TimedOut,
    /// The peer has violated the protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
}

/// One hop of a console. It can send and receive concurrently, and its methods are cancel-safe.
pub struct MessageSocket {
    sink: Mutex<SplitSink<WebSocket, Frame>>,
    stream: Mutex<SplitStream<WebSocket>>,
    has_timeout: bool,
}

impl MessageSocket {
    /// Wraps a stream whose handshake is complete.
    pub async fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        role: Role,
    ) -> Self {
        Self::for_traffic(stream, role, Traffic::Interactive).await
    }

    /// Like [`new`](Self::new), with the buffers for this kind of traffic.
    pub async fn for_traffic(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        role: Role,
        traffic: Traffic,
    ) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(traffic.read_buffer_bytes())
            .write_buffer_size(0)
            .max_write_buffer_size(2 * MESSAGE_BYTES_MAX)
            .max_frame_size(Some(MESSAGE_BYTES_MAX))
            .max_message_size(Some(MESSAGE_BYTES_MAX));
        let (sink, stream) =
            WebSocket::from_raw_socket(Box::new(stream), role, Some(config)).await.split();
        Self { sink: Mutex::new(sink), stream: Mutex::new(stream), has_timeout: false }
    }

    /// Makes [`receive`](Self::receive) fail if the peer falls silent. The server's side must
    /// [`send_keepalives`](Self::send_keepalives).
    #[must_use]
    pub fn with_timeout(self) -> Self {
        Self { has_timeout: true, ..self }
    }

    /// Sends a message. It reports no error: [`receive`](Self::receive) does, after it has returned
    /// what the peer had still sent.
    pub async fn send(&self, message: impl Into<Message>) {
        let frame = match message.into() {
            Message::Data(channel, data) => Frame::binary([&[channel as u8], &data[..]].concat()),
            Message::Control(control) => Frame::text(
                serde_json::to_string(&control).expect("a message has only string keys"),
            ),
        };
        self.send_frame(frame).await;
    }

    async fn send_frame(&self, frame: Frame) {
        let _ = self.sink.lock().await.send(frame).await;
    }

    /// Returns the next message, except for keepalives and unknown ones.
    pub async fn receive(&self) -> Result<Message, SocketError> {
        loop {
            match self.receive_frame().await? {
                Frame::Binary(bytes) => return Ok(Message::from_binary(&bytes)?),
                Frame::Text(text) => match Message::from_text(&text)? {
                    Message::Control(Control::Keepalive | Control::Unknown) => {}
                    message => return Ok(message),
                },
                Frame::Close(_) => return Err(SocketError::Closed),
                Frame::Ping(_) | Frame::Pong(_) | Frame::Frame(_) => {}
            }
        }
    }

    /// Receives and acknowledges the next data of a download, or `None` once it is complete. The
    /// inner error is the sender's. Unlike the other methods, this one is not cancel-safe.
    pub async fn receive_chunk(&self) -> Result<ApiResult<Option<Bytes>>, SocketError> {
        loop {
            match self.receive().await? {
                Message::Data(_, data) => {
                    self.send(Control::Ack { bytes: data.len() as u32 }).await;
                    return Ok(Ok(Some(data)));
                }
                Message::Control(Control::Exit { .. }) => return Ok(Ok(None)),
                Message::Control(Control::Error(error)) => return Ok(Err(error)),
                Message::Control(_) => {}
            }
        }
    }

    async fn receive_frame(&self) -> Result<Frame, SocketError> {
        let mut stream = self.stream.lock().await;
        let mut silent_intervals = 0;
        while silent_intervals < SILENT_INTERVALS_MAX {
            match timeout(KEEPALIVE_INTERVAL, stream.next()).await {
                Ok(frame) => return frame.and_then(Result::ok).ok_or(SocketError::Lost),
                Err(_) if self.has_timeout => silent_intervals += 1,
                Err(_) => {}
            }
        }
        Err(SocketError::TimedOut)
    }

    /// Shows the client that this server is alive, and asks it for a pong, until it is dropped.
    pub async fn send_keepalives(&self) -> Infallible {
        loop {
            sleep(KEEPALIVE_INTERVAL).await;
            self.send(Control::Keepalive).await;
            self.send_frame(Frame::Ping(Bytes::new())).await;
        }
    }

    /// Sends the last message, and waits for the peer to close. Dropping a connection that has
    /// unread input would reset it, and the peer could lose the end of the output.
    pub async fn close(&self, last: Option<Control>) {
        let sending = async {
            if let Some(last) = last {
                self.send(last).await;
            }
            let _ = self.sink.lock().await.close().await;
        };
        let draining =
            async { while self.receive_frame().await.is_ok_and(|frame| !frame.is_close()) {} };
        let _ = timeout(CLOSE_TIMEOUT, async { tokio::join!(sending, draining) }).await;
    }
}
