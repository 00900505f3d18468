//! Both ends of a duplex operation that is forwarded over the mesh.
//!
//! It is a forwarded call that is upgraded to a [resumable] stream, which carries the WebSocket. The
//! forwarding node names the stream, and after a broken connection resumes it with another call.

use std::collections::HashMap;
use std::future::pending;
use std::io::Cursor;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use peerage_access_proto::Caller;
use peerage_api::duplex::{Duplex, MESSAGE_BYTES_MAX};
use peerage_api::encoding::{EncodedRequest, encode_error};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation};
use peerage_console::{Connection, MessageSocket, Reconnect, Role, Traffic, handshake, resumable};
use peerage_types::id::NodeId;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Agent;
use super::calls::{CallStream, OtherNode};
use crate::api::failure::refused_error;

/// The header with the stream's number, which is random.
pub(crate) const STREAM_HEADER: &str = "x-peerage-stream";

/// The path at which a member resumes a stream.
pub(crate) const RESUME_PATH: &str = "/resume-stream";

/// The QUIC priority of a stream. It is below that of relayed packets, which carry other nodes'
/// heartbeats.
const STREAM_PRIORITY: i32 = -2;

/// How long another node may take to accept a stream.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval between attempts to resume a stream, and between checks of whether that can still happen.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Wraps the stream of a forwarded call after its upgrade. `buffered` was read with the headers.
pub(crate) fn mesh_connection(stream: CallStream, buffered: Bytes) -> Connection {
    let (receive, send) = stream.into_inner();
    let _ = send.set_priority(STREAM_PRIORITY);
    (Box::new(Cursor::new(buffered).chain(receive)), Box::new(send))
}

impl Agent {
    /// Opens a duplex operation on another member, on behalf of the caller.
    pub(super) async fn open_duplex(
        &self,
        caller: &Caller,
        OtherNode { id, name, .. }: OtherNode,
        operation: &impl Operation<Answer = Duplex>,
        traffic: Traffic,
    ) -> ApiResult<MessageSocket> {
        let stream = OutgoingStream {
            agent: self.clone(),
            caller: caller.clone(),
            node: id,
            name: name.clone(),
            number: rand::random(),
        };
        // An object that does not exist is reported on the socket, so only the route can be unknown.
        let first =
            stream.connect(&EncodedRequest::new(operation)?.uri).await?.ok_or_else(|| {
                refused_error(format!("{name} runs an older version, which does not support this"))
                    .hint(format!("upgrade peerage on {name}"))
            })?;
        let stream = resumable(first, stream, traffic);
        Ok(MessageSocket::for_traffic(stream, Role::Client, traffic).await.with_timeout())
    }

    /// Returns the number that a connected peer changes with each start of its agent.
    fn boot_of(&self, node: NodeId) -> Option<u64> {
        Some(self.node.membership()?.mesh.peer(node)?.boot)
    }
}

struct OutgoingStream {
    agent: Agent,
    caller: Caller,
    node: NodeId,
    name: String,
    number: u64,
}

impl OutgoingStream {
    /// Makes a call and upgrades it. Returns `None` for the status 404.
    async fn connect(&self, uri: &str) -> ApiResult<Option<Connection>> {
        let request =
            Request::get(uri).header(HOST, "localhost").header(STREAM_HEADER, self.number);
        let mut request =
            request.body(Empty::<Bytes>::new()).map_err(|error| encode_error(&error))?;
        request.headers_mut().extend(handshake::request_headers());
        let name = &self.name;
        let no_answer =
            || ApiError::new(ErrorCode::NodeUnreachable, format!("{name} does not answer"));
        let opening = async {
            let response =
                self.agent.call_node_by_id(&self.caller, self.node).await?.send(request).await?;
            match response.status() {
                StatusCode::SWITCHING_PROTOCOLS => {
                    let upgraded = hyper::upgrade::on(response).await.map_err(|_| no_answer())?;
                    let parts =
                        upgraded.downcast::<TokioIo<CallStream>>().map_err(|_| no_answer())?;
                    Ok(Some(mesh_connection(parts.io.into_inner(), parts.read_buf)))
                }
                StatusCode::NOT_FOUND => Ok(None),
                _ => {
                    let body =
                        Limited::new(response.into_body(), MESSAGE_BYTES_MAX).collect().await;
                    Err(serde_json::from_slice(&body.unwrap_or_default().to_bytes())
                        .unwrap_or_else(|_| no_answer()))
                }
            }
        };
        timeout(HANDSHAKE_TIMEOUT, opening).await.map_err(|_| no_answer())?
    }
}

#[async_trait]
impl Reconnect for OutgoingStream {
    async fn next_connection(&mut self, is_broken: bool) -> Option<Connection> {
        if !is_broken {
            return pending().await;
        }
        loop {
            sleep(RETRY_INTERVAL).await;
            if let Ok(connection) = self.connect(RESUME_PATH).await {
                return connection;
            }
        }
    }
}

/// The forwarding member, which the connection proves, and its number for a stream.
pub(crate) type StreamKey = (NodeId, u64);

/// The streams that other members have opened here.
#[derive(Clone, Default)]
pub(crate) struct IncomingStreams(Arc<Mutex<HashMap<StreamKey, mpsc::Sender<Connection>>>>);

impl IncomingStreams {
    /// Starts a stream on its first connection.
    pub(crate) async fn accept(
        &self,
        agent: &Agent,
        key: StreamKey,
        first: Connection,
        traffic: Traffic,
    ) -> MessageSocket {
        let (sender, connections) = mpsc::channel(1);
        {
            let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            streams.retain(|_, stream| !stream.is_closed());
            streams.insert(key, sender);
        }
        let (node, _) = key;
        let stream =
            IncomingStream { agent: agent.clone(), node, boot: agent.boot_of(node), connections };
        let stream = resumable(first, stream, traffic);
        MessageSocket::for_traffic(stream, Role::Server, traffic).await.with_timeout()
    }

    /// Returns the queue for a stream's next connection, unless the stream has ended.
    pub(crate) fn find(&self, key: &StreamKey) -> Option<mpsc::Sender<Connection>> {
        let streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        streams.get(key).filter(|stream| !stream.is_closed()).cloned()
    }
}

struct IncomingStream {
    agent: Agent,
    node: NodeId,
    boot: Option<u64>,
    connections: mpsc::Receiver<Connection>,
}

/// Returns whether a member is known to have restarted since it opened a stream.
fn has_restarted(boot_at_open: Option<u64>, current_boot: Option<u64>) -> bool {
    matches!((boot_at_open, current_boot), (Some(at_open), Some(current)) if at_open != current)
}

#[async_trait]
impl Reconnect for IncomingStream {
    async fn next_connection(&mut self, is_broken: bool) -> Option<Connection> {
        // An agent that has restarted resumes nothing, and its user may want the serial port again.
        let restarted = async {
            while !has_restarted(self.boot, self.agent.boot_of(self.node)) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            connection = self.connections.recv() => connection,
            () = restarted, if is_broken => None,
        }
    }
}
