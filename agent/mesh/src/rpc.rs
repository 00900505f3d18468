//! Request/response calls to peers, and identity probes of an address.
//!
//! [`Mesh::request`] and [`Mesh::fetch_hello`] check whether a node is present and add no connection to the
//! pool. [`Mesh::dial_and_request`] dials first if necessary.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::mesh::Path;
use peerage_cluster::wire::{
    ALPN_MEMBER, BootId, CloseCode, Hello, HelloResponse, StreamCode, StreamKind,
};
use peerage_types::id::NodeId;
use quinn::{ReadError, RecvStream, SendStream};
use tokio::time::{Instant, timeout};

use super::Mesh;
use super::paths::dial::DialError;
use super::wire::frames::{FrameError, OpenError, read_frame, write_frame};
use super::wire::hello::send_hello;

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// There is no connection with the node, and none was made.
    #[error("not connected")]
    NotConnected,
    /// The peer is reachable but rejected the request: it does not know the kind, or is busy.
    #[error("the peer does not support this request: {0}")]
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
    /// [`RpcError`]; [`RpcError::Declined`] proves that the peer is alive.
    pub async fn request(
        &self,
        peer: NodeId,
        kind: StreamKind,
        request: &[u8],
        time_limit: Duration,
    ) -> Result<(Bytes, Duration), RpcError> {
        let peer = self.pool.peer(peer).ok_or(RpcError::NotConnected)?;
        let sent = Instant::now();
        let exchange = async {
            let streams =
                peer.open_session(kind).await.map_err(|_: OpenError| RpcError::NoAnswer)?;
            send_request_and_read_response(streams, kind, request).await
        };
        let response = timeout(time_limit, exchange).await.unwrap_or(Err(RpcError::NoAnswer))?;
        Ok((response, sent.elapsed()))
    }

    /// Like [`Mesh::request`], but dials first if there is no connection. The caller must apply a
    /// timeout.
    pub async fn dial_and_request(
        &self,
        peer: NodeId,
        kind: StreamKind,
        request: &[u8],
    ) -> Result<Bytes, RpcError> {
        let opened = self.open(peer, kind).await.map_err(|_: DialError| RpcError::NotConnected)?;
        send_request_and_read_response(opened, kind, request).await
    }

    /// Returns whether a connected peer responds in time. A rejection counts as a response.
    pub async fn is_responsive(&self, peer: NodeId, time_limit: Duration) -> bool {
        let result = self.request(peer, StreamKind::Clock, &[], time_limit).await;
        !matches!(result, Err(RpcError::NotConnected | RpcError::NoAnswer))
    }

    /// Returns the direct or relayed path for a connection's remote address. The address alone is
    /// not enough, because a relayed connection has only a placeholder address.
    pub fn path_of(&self, remote: SocketAddr) -> Path {
        self.pool.relays.path_for_address(remote)
    }

    /// Fetches the hello of `peer` at `address` over a temporary connection that neither side adds
    /// to its pool. Returns `None` if the node does not respond in time or rejects this node. If
    /// `other_boot` identifies another agent run with the same key, the hello includes the peer's
    /// statement about that run.
    pub async fn fetch_hello(
        &self,
        peer: NodeId,
        address: SocketAddr,
        other_boot: Option<BootId>,
        time_limit: Duration,
    ) -> Option<Hello> {
        let ours = Hello { only_looks: true, beside: other_boot, ..self.pool.gate.hello()? };
        let fetch = async {
            let raced =
                self.pool.dialler.race_addresses(peer, ALPN_MEMBER, &[address.into()]).await;
            let connection = raced.ok()?;
            let response = send_hello(&connection, &ours).await;
            connection.close(CloseCode::Done.number().into(), b"looked");
            match response.ok()? {
                HelloResponse::Hello(hello) => Some(hello),
                HelloResponse::Refusal(_) => None,
            }
        };
        timeout(time_limit, fetch).await.ok()?
    }
}

/// Writes the response to a request from [`Mesh::request`] or [`Mesh::dial_and_request`] and finishes the
/// stream.
pub async fn write_response(
    send: &mut SendStream,
    kind: StreamKind,
    response: &[u8],
) -> Result<(), FrameError> {
    write_frame(send, response, kind.frame_bytes_max()).await?;
    // This fails only if the stream is already closed.
    let _ = send.finish();
    Ok(())
}

/// Writes the request as one frame, finishes the stream and reads one response frame.
async fn send_request_and_read_response(
    (mut send, mut recv): (SendStream, RecvStream),
    kind: StreamKind,
    request: &[u8],
) -> Result<Bytes, RpcError> {
    // If the peer declines, the write may fail first; the read reports the reason.
    let _ = write_frame(&mut send, request, kind.frame_bytes_max()).await;
    let _ = send.finish();
    match read_frame(&mut recv, kind.frame_bytes_max()).await {
        Ok(Some(response)) => Ok(response),
        Ok(None) | Err(FrameError::CutShort | FrameError::TooLong { .. }) => {
            Err(RpcError::NoAnswer)
        }
        Err(FrameError::Stream(error)) => Err(match error.downcast::<ReadError>() {
            Ok(ReadError::Reset(code)) => RpcError::Declined(StreamCode::from(code.into_inner())),
            _ => RpcError::NoAnswer,
        }),
    }
}
