//! Request/response calls to peers, and identity probes of an address.
//!
//! [`Mesh::ask`] and [`Mesh::look`] check whether a node is present and add no connection to the
//! pool. [`Mesh::dial_and_ask`] dials first if necessary.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::mesh::Path;
use peerage_cluster::wire::{ALPN_MEMBER, Answer, CloseCode, Hello, Start, StreamCode, StreamKind};
use peerage_types::id::NodeId;
use quinn::{ReadError, RecvStream, SendStream};
use tokio::time::{Instant, timeout};

use super::Mesh;
use super::paths::dial::DialError;
use super::wire::frames::{FrameError, OpenError, read_frame, write_frame};
use super::wire::hello::say_hello;

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// There is no connection with the node, and none was made.
    #[error("not connected")]
    NotConnected,
    /// The peer is reachable but rejected the request: it does not know the kind, or is busy.
    #[error("the peer does not answer that: {0}")]
    Declined(StreamCode),
    /// The connection failed or the request timed out.
    #[error("no answer")]
    NoAnswer,
}

impl Mesh {
    /// Sends a request over the existing connection. Returns the response, of at most
    /// [`StreamKind::frame_bytes_max`], and the elapsed time.
    ///
    /// # Errors
    /// [`AskError`]; [`AskError::Declined`] proves that the peer is alive.
    pub async fn ask(
        &self,
        peer: NodeId,
        kind: StreamKind,
        question: &[u8],
        patience: Duration,
    ) -> Result<(Bytes, Duration), AskError> {
        let peer = self.pool.peer(peer).ok_or(AskError::NotConnected)?;
        let asked = Instant::now();
        let exchange = async {
            let opened = peer.open(kind).await;
            exchange(opened.map_err(|_: OpenError| AskError::NoAnswer)?, kind, question).await
        };
        let answer = timeout(patience, exchange).await.unwrap_or(Err(AskError::NoAnswer))?;
        Ok((answer, asked.elapsed()))
    }

    /// Like [`Mesh::ask`], but dials first if there is no connection. The caller must apply a
    /// timeout.
    ///
    /// # Errors
    /// [`AskError`].
    pub async fn dial_and_ask(
        &self,
        peer: NodeId,
        kind: StreamKind,
        question: &[u8],
    ) -> Result<Bytes, AskError> {
        let opened = self.open(peer, kind).await.map_err(|_: DialError| AskError::NotConnected)?;
        exchange(opened, kind, question).await
    }

    /// Returns whether a connected peer responds in time. A rejection counts as a response.
    pub async fn answers(&self, peer: NodeId, patience: Duration) -> bool {
        let asked = self.ask(peer, StreamKind::Clock, &[], patience).await;
        !matches!(asked, Err(AskError::NotConnected | AskError::NoAnswer))
    }

    /// Returns the path for a connection's remote address. A relayed connection has a synthetic
    /// address that is meaningless on its own.
    pub fn path_of(&self, remote: SocketAddr) -> Path {
        self.pool.detours.path(remote)
    }

    /// Fetches the hello of `peer` at `address` over a temporary connection that neither side adds
    /// to its pool. Returns `None` if the node does not respond in time or rejects this node. If
    /// `beside` names another boot with the same key, the hello includes a statement about it.
    pub async fn look(
        &self,
        peer: NodeId,
        address: SocketAddr,
        beside: Option<Start>,
        patience: Duration,
    ) -> Option<Hello> {
        let ours = Hello { only_looks: true, beside, ..self.pool.gate.hello()? };
        let looking = async {
            let raced = self.pool.dialler.race(peer, ALPN_MEMBER, &[address.into()]).await;
            let connection = raced.ok()?;
            let answer = say_hello(&connection, &ours).await;
            connection.close(CloseCode::Done.number().into(), b"looked");
            match answer.ok()? {
                Answer::Hello(hello) => Some(hello),
                Answer::Refusal(_) => None,
            }
        };
        timeout(patience, looking).await.ok()?
    }
}

/// Writes the response to a request from [`Mesh::ask`] or [`Mesh::dial_and_ask`] and finishes the
/// stream.
///
/// # Errors
/// A stream error.
pub async fn write_answer(
    send: &mut SendStream,
    kind: StreamKind,
    answer: &[u8],
) -> Result<(), FrameError> {
    write_frame(send, answer, kind.frame_bytes_max()).await?;
    // This fails only if the stream is already closed.
    let _ = send.finish();
    Ok(())
}

/// Writes the request as one frame, finishes the stream and reads one response frame.
async fn exchange(
    (mut send, mut recv): (SendStream, RecvStream),
    kind: StreamKind,
    question: &[u8],
) -> Result<Bytes, AskError> {
    // If the peer declines, the write may fail first; the read reports the reason.
    let _ = write_frame(&mut send, question, kind.frame_bytes_max()).await;
    let _ = send.finish();
    match read_frame(&mut recv, kind.frame_bytes_max()).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) | Err(FrameError::CutShort | FrameError::TooLong { .. }) => {
            Err(AskError::NoAnswer)
        }
        Err(FrameError::Stream(error)) => Err(match error.downcast::<ReadError>() {
            Ok(ReadError::Reset(code)) => AskError::Declined(StreamCode::from(code.into_inner())),
            _ => AskError::NoAnswer,
        }),
    }
}
