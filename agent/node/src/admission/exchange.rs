//! Frame I/O with timeouts for the seed's side of the join protocol.

use std::time::Duration;

use peerage_cluster::admission::exchange::{JoinerFrame, MemberFrame};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::{Binding, JoinRequest, REQUEST_BYTES_MAX};
use peerage_crdt::sync::FRAME_BYTES_MAX;
use peerage_mesh::{FrameError, joining_binding, read_frame, write_frame};
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;

use crate::replica::WriteFailure;

/// Timeout for an unauthenticated peer to send its request or read a refusal. It is short because
/// each such peer occupies one of a limited number of slots.
const PREAUTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the joiner's next frame.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an exchange ended with neither an admission nor a delivered refusal.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The joiner hung up, or the network failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The connection failed.
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    /// The joiner timed out or violated the protocol.
    #[error("the joining node {0}")]
    Joiner(&'static str),
    /// A local write failed.
    #[error(transparent)]
    Own(#[from] WriteFailure),
}

/// Returns the channel binding that ties a proof to this connection.
///
/// # Errors
/// [`Refusal::Busy`] if the TLS session exports no keying material.
pub fn binding(connection: &Connection) -> Result<Binding, Refusal> {
    joining_binding(connection)
        .ok_or_else(|| Refusal::Busy("the TLS session cannot export keying material".into()))
}

/// A joiner's initial request, or the reason for rejecting it.
pub(super) type FirstRequest = Result<(JoinRequest, Binding), Refusal>;

pub(super) async fn read_join_request(
    connection: &Connection,
    recv: &mut RecvStream,
) -> Result<FirstRequest, AdmissionError> {
    let frame = with_preauth_timeout(read_frame(recv, REQUEST_BYTES_MAX)).await??;
    let frame = frame.ok_or(AdmissionError::Joiner("sent no response"))?;
    Ok(match JoinerFrame::decode(&frame) {
        Ok(JoinerFrame::Request(request)) => binding(connection).map(|b| (request, b)),
        Ok(JoinerFrame::Ready) => {
            Err(Refusal::Malformed("the stream does not begin with a request".into()))
        }
        Err(error) => Err(Refusal::Malformed(error.to_string())),
    })
}

pub(super) async fn send_refusal(
    send: &mut SendStream,
    refusal: Refusal,
) -> Result<(), AdmissionError> {
    write_member_frame(send, &MemberFrame::Refused(refusal)).await?;
    let _ = send.finish();
    // Wait until the joining node has received the refusal, so that closing the connection does not
    // discard it.
    let _ = timeout(PREAUTH_TIMEOUT, send.stopped()).await;
    Ok(())
}

pub(super) async fn read_joiner_frame(
    recv: &mut RecvStream,
) -> Result<JoinerFrame, AdmissionError> {
    let frame = with_frame_timeout(read_frame(recv, REQUEST_BYTES_MAX)).await??;
    let frame = frame.ok_or(AdmissionError::Joiner("closed the connection too early"))?;
    JoinerFrame::decode(&frame).map_err(|_| AdmissionError::Joiner("sent malformed data"))
}

pub(super) async fn write_member_frame(
    send: &mut SendStream,
    frame: &MemberFrame,
) -> Result<(), AdmissionError> {
    Ok(with_frame_timeout(write_frame(send, &frame.encode(), FRAME_BYTES_MAX)).await??)
}

pub(super) async fn with_preauth_timeout<T>(
    step: impl Future<Output = T>,
) -> Result<T, AdmissionError> {
    timeout(PREAUTH_TIMEOUT, step).await.map_err(|_| AdmissionError::Joiner("sent no response"))
}

pub(super) async fn with_frame_timeout<T>(
    step: impl Future<Output = T>,
) -> Result<T, AdmissionError> {
    timeout(FRAME_TIMEOUT, step).await.map_err(|_| AdmissionError::Joiner("stopped sending"))
}
