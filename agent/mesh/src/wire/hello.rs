//! The hello exchange that authorizes a connection between members.
//!
//! TLS proves that the other side holds its key; each side then asks its [`crate::Gate`] whether to
//! accept that key. No data reaches the router until both gates have accepted.

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::wire::{
    CloseCode, DuplicateIdentityProof, HELLO_BYTES_MAX, Hello, HelloResponse, Refusal, RefusalCode,
    WIRE_VERSION_OLDEST,
};
use peerage_types::codec::DecodeError;
use peerage_types::features::{UPGRADE_PATH, is_unsupported_version};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::links::canonical;
use peerage_types::time::HumanDuration;
use quinn::{Connection, ConnectionError, SendStream};
use tokio::time::{Instant, timeout};

use super::disconnect::DisconnectReason;
use super::endpoint::raise_flow_control_limits;
use super::frames::{FrameError, read_frame, write_frame};
use super::gate::{DynGate, Verdict};

/// Timeout for the exchange, from the end of the TLS handshake.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum processing delay of a hello for its timestamp to be used as a clock sample. A longer
/// delay would be mistaken for clock skew. The limit is well below the skew that causes a warning.
const SAMPLE_WAIT_MAX: Duration = Duration::from_millis(250);

/// How long a rejected peer's connection stays open, so that it can read the reason.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);

/// The result of a successful hello exchange.
#[derive(Debug)]
pub(crate) struct HelloOutcome {
    pub(crate) hello: Arc<Hello>,
    /// How far the peer's wall clock is ahead of ours, accurate to [`SAMPLE_WAIT_MAX`] plus half a
    /// round trip. `None` if a hello was delayed for longer.
    pub(crate) clock_ahead_ms: Option<i64>,
    /// The id of the older connection that this one replaces, if any.
    pub(crate) supersedes: Option<u64>,
}

/// Why the hello exchange failed. The connection is closed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("this node is standalone")]
    Standalone,
    #[error("refused: {0}")]
    RefusedByPeer(Refusal),
    #[error("refused by this node: {0}")]
    RefusedHere(Refusal),
    #[error("the handshake got no response within {}", HumanDuration(HELLO_TIMEOUT))]
    TooSlow,
    #[error("invalid handshake: {0}")]
    Malformed(String),
    #[error("the response is from a newer version: {0}")]
    Newer(DecodeError),
    #[error(transparent)]
    Connection(DisconnectReason),
}

impl From<ConnectionError> for HelloError {
    fn from(error: ConnectionError) -> Self {
        Self::Connection(DisconnectReason::from_error(&error))
    }
}

impl From<FrameError> for HelloError {
    fn from(error: FrameError) -> Self {
        match error.connection_error() {
            Some(cause) => cause.clone().into(),
            None => Self::Malformed(error.to_string()),
        }
    }
}

impl From<DecodeError> for HelloError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Unknown(_) => Self::Newer(error),
            _ => Self::Malformed(error.to_string()),
        }
    }
}

/// Runs the dialler's side: sends the hello and authorizes the response. `supersedes` is the id of
/// the connection that this one replaces.
pub(crate) async fn initiate_hello(
    connection: &Connection,
    peer: NodeId,
    supersedes: Option<u64>,
    gate: &dyn DynGate,
) -> Result<HelloOutcome, HelloError> {
    run_exchange(connection, async {
        let ours = gate.hello().ok_or(HelloError::Standalone)?;
        let ours = Hello { supersedes, ..ours };
        let sent_at = Instant::now();
        let theirs = match send_hello(connection, &ours).await? {
            HelloResponse::Hello(hello) => hello,
            HelloResponse::Refusal(refusal) => return Err(HelloError::RefusedByPeer(refusal)),
        };

        let processing_delay = sent_at.elapsed().saturating_sub(connection.rtt());
        let clock_ahead_ms =
            clock_ahead_ms(&ours, &theirs, one_way_delay_ms(connection), processing_delay);
        match check_version_and_authorize(connection, peer, &theirs, gate).await {
            Verdict::Welcome => {
                Ok(HelloOutcome { hello: Arc::new(theirs), clock_ahead_ms, supersedes })
            }
            Verdict::Refuse(refusal) => Err(HelloError::RefusedHere(refusal)),
        }
    })
    .await
}

/// Sends a hello on a new connection and reads the response.
pub(crate) async fn send_hello(
    connection: &Connection,
    ours: &Hello,
) -> Result<HelloResponse, HelloError> {
    let (mut send, mut recv) = connection.open_bi().await?;
    write_frame(&mut send, &ours.encode(), HELLO_BYTES_MAX).await?;
    let response = read_frame(&mut recv, HELLO_BYTES_MAX).await?.ok_or(FrameError::CutShort)?;
    Ok(HelloResponse::decode(&response)?)
}

/// Runs the acceptor's side: reads the hello, authorizes it and responds.
pub(crate) async fn accept_hello(
    connection: &Connection,
    peer: NodeId,
    key: &Keypair,
    gate: &dyn DynGate,
) -> Result<HelloOutcome, HelloError> {
    run_exchange(connection, async {
        let (mut send, mut recv) = connection.accept_bi().await?;
        let frame = read_frame(&mut recv, HELLO_BYTES_MAX).await?.ok_or(FrameError::CutShort)?;
        let theirs = Hello::decode(&frame);
        let received_at = Instant::now();
        gate.settled().await;
        let processing_delay = received_at.elapsed();

        let ours = gate.hello();
        let verdict = match (&theirs, &ours) {
            (Err(error), _) => {
                refusal_verdict(RefusalCode::Malformed, format!("invalid handshake: {error}"))
            }
            (Ok(_), Some(_)) if peer == key.node_id() => refusal_verdict(
                RefusalCode::DuplicateIdentity,
                "the other node has the same identity as this one",
            ),
            // The gate is consulted even if this node is not in a cluster, because its refusal
            // explains to the peer how this node's last membership ended.
            (Ok(theirs), _) => check_version_and_authorize(connection, peer, theirs, gate).await,
        };
        if let Verdict::Refuse(refusal) = verdict {
            send_response(&mut send, &HelloResponse::Refusal(refusal.clone())).await?;
            // If the connection were closed at once, the close could overtake the refusal.
            let _ = timeout(REFUSAL_LINGER, send.stopped()).await;
            return Err(HelloError::RefusedHere(refusal));
        }
        let (Ok(theirs), Some(ours)) = (theirs, ours) else { return Err(HelloError::Standalone) };

        // The delay is negative, because the dialler read its clock before this node did.
        let clock_ahead_ms =
            clock_ahead_ms(&ours, &theirs, -one_way_delay_ms(connection), processing_delay);
        // The peer may ask for a signed statement about another agent that has this node's key.
        let boots = ours.boot_id().zip(theirs.beside);
        let proof = boots.map(|(own, other)| DuplicateIdentityProof::sign(key, own, other));
        // Raise the flow-control limits before responding, because the peer can send more data as
        // soon as it reads the response.
        raise_flow_control_limits(connection);
        send_response(&mut send, &HelloResponse::Hello(Hello { word: proof, ..ours })).await?;
        let supersedes = theirs.supersedes;
        Ok(HelloOutcome { hello: Arc::new(theirs), clock_ahead_ms, supersedes })
    })
    .await
}

async fn send_response(send: &mut SendStream, response: &HelloResponse) -> Result<(), FrameError> {
    write_frame(send, &response.encode(), HELLO_BYTES_MAX).await?;
    // This fails only if the stream is already closed.
    let _ = send.finish();
    Ok(())
}

/// Runs one side of the exchange within [`HELLO_TIMEOUT`], and closes the connection if it fails.
async fn run_exchange(
    connection: &Connection,
    exchange: impl Future<Output = Result<HelloOutcome, HelloError>>,
) -> Result<HelloOutcome, HelloError> {
    let result = timeout(HELLO_TIMEOUT, exchange).await.unwrap_or(Err(HelloError::TooSlow));
    result.inspect_err(|error| close_with_error(connection, error))
}

async fn check_version_and_authorize(
    connection: &Connection,
    peer: NodeId,
    theirs: &Hello,
    gate: &dyn DynGate,
) -> Verdict {
    if theirs.wire_version < WIRE_VERSION_OLDEST {
        let message = format!(
            "the older node uses cluster protocol version {}, but the newer one needs \
             {WIRE_VERSION_OLDEST} or later: upgrade the older node",
            theirs.wire_version
        );
        return refusal_verdict(RefusalCode::Version, message);
    }
    if let Some(version) = theirs.version.as_deref().filter(|text| is_unsupported_version(text)) {
        let message =
            format!("{} runs version {version}, which is too old: {UPGRADE_PATH}", theirs.name);
        return refusal_verdict(RefusalCode::Version, message);
    }
    gate.judge(peer, theirs, canonical(connection.remote_address())).await
}

fn refusal_verdict(code: RefusalCode, message: impl Into<String>) -> Verdict {
    Verdict::Refuse(Refusal::new(code, message))
}

/// Returns how far the peer's clock is ahead of ours, in milliseconds. `later_ms` is how long after
/// ours the peer's clock was read. Returns `None` if the hello was delayed by more than
/// [`SAMPLE_WAIT_MAX`].
fn clock_ahead_ms(
    ours: &Hello,
    theirs: &Hello,
    later_ms: i64,
    processing_delay: Duration,
) -> Option<i64> {
    let ahead = i128::from(theirs.wall_ms) - i128::from(ours.wall_ms) - i128::from(later_ms);
    let ahead = ahead.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
    (processing_delay <= SAMPLE_WAIT_MAX).then_some(ahead)
}

/// Returns the one-way delay to the peer, estimated as half the RTT.
fn one_way_delay_ms(connection: &Connection) -> i64 {
    i64::try_from(connection.rtt().as_millis() / 2).unwrap_or(i64::MAX)
}

fn close_with_error(connection: &Connection, error: &HelloError) {
    let code = match error {
        HelloError::RefusedHere(_) => CloseCode::Refused,
        HelloError::Malformed(_) => CloseCode::Protocol,
        HelloError::TooSlow => CloseCode::TooSlow,
        HelloError::Standalone
        | HelloError::RefusedByPeer(_)
        | HelloError::Newer(_)
        | HelloError::Connection(_) => CloseCode::Done,
    };
    connection.close(code.number().into(), error.to_string().as_bytes());
}
