//! Request forwarding: a call that only another node can serve is proxied to it over the mesh.
//!
//! The target node authorizes the call itself and knows which member forwarded it. A call is
//! forwarded at most once. The caller waits at most two seconds for a node that does not accept the
//! call, and at most four for one that accepts it and then stops responding. It does not wait for a
//! node that is known to be down.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use peerage_access_proto::{CallHead, Caller, Forwarded};
use peerage_api::cluster::members::MemberState;
use peerage_api::encoding::{EncodedRequest, encode_error};
use peerage_api::{
    ApiError, ApiResult, ErrorCause, ErrorCode, FiniteResponse, HumanDuration, Operation, Output,
};
use peerage_base::http::HttpConnection;
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_inventory::Engine;
use peerage_mesh::{FrameError, Mesh, Session, read_frame, write_frame};
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use quinn::{RecvStream, SendStream};
use tokio::io::Join;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::failure::{refused_error, require_membership, resolve_error_to_api};
use super::{Agent, members};

/// Timeout for a node to accept a call.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between liveness probes of a node while it handles a forwarded request.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout for the response body, once the headers have arrived.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of one member's response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The bidirectional stream of a call. Carries HTTP/1.1.
pub(crate) type CallStream = Join<RecvStream, SendStream>;

/// An operation whose whole response one node can await from another.
pub(super) trait RemoteOperation: Operation<Answer: FiniteResponse> + Sync {}

impl<O: Operation<Answer: FiniteResponse> + Sync> RemoteOperation for O {}

/// The node that a request is addressed to.
pub enum Target {
    /// This node itself.
    Here,
    /// Another member.
    There(OtherNode),
}

/// Another member that calls can be forwarded to.
pub struct OtherNode {
    /// The member's name.
    pub name: String,
    /// The member's node ID.
    pub id: NodeId,
    mesh: Mesh,
}

/// An outgoing call that the other node has accepted.
pub struct OutgoingCall {
    stream: CallStream,
    node: OtherNode,
}

impl OutgoingCall {
    /// Sends a request and returns the response.
    ///
    /// # Errors
    /// [`ErrorCode::NodeUnreachable`] if the node stops responding or closes the stream.
    pub async fn send<B>(self, request: Request<B>) -> ApiResult<Response<Incoming>>
    where
        B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let Self { stream, node } = self;
        let connection =
            HttpConnection::handshake(stream).await.map_err(|error| broken_error(&node, &error))?;
        tokio::select! {
            response = connection.send_last_request(request) => {
                response.map_err(|error| broken_error(&node, &error))
            }
            error = node.wait_until_unresponsive() => Err(error),
        }
    }

    /// Sends an operation and returns its output.
    ///
    /// # Errors
    /// The error that the node returns, or any error of [`send`](Self::send).
    pub(super) async fn request<O: RemoteOperation>(self, operation: &O) -> ApiResult<Output<O>> {
        let name = self.node.name.clone();
        let body = self.exchange(EncodedRequest::new(operation)?).await?;
        serde_json::from_slice(&body)
            .map_err(|error| unreadable_error(ErrorCode::Failed, &name, &error))
    }

    /// Returns the body of a successful response. This is not generic, so it is compiled only once.
    async fn exchange(self, encoded: EncodedRequest) -> ApiResult<Bytes> {
        let name = self.node.name.clone();
        let mut request = Request::builder().method(encoded.method.name()).uri(encoded.uri);
        for (name, value) in encoded.headers {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::<Bytes>::from(encoded.body))
            .map_err(|error| encode_error(&error))?;
        let (head, body) = self.send(request).await?.into_parts();

        let body = timeout(BODY_TIMEOUT, Limited::new(body, RESPONSE_BYTES_MAX).collect()).await;
        let body =
            body.map_err(|elapsed| unreadable_error(ErrorCode::NodeUnreachable, &name, &elapsed))?;
        let body = match body {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(unreadable_error(ErrorCode::Failed, &name, &error));
            }
            Err(error) => return Err(unreadable_error(ErrorCode::NodeUnreachable, &name, &error)),
        };
        if head.status.is_success() {
            return Ok(body);
        }
        let error = serde_json::from_slice(&body);
        Err(error.unwrap_or_else(|error| unreadable_error(ErrorCode::Failed, &name, &error)))
    }
}

fn broken_error(node: &OtherNode, error: &hyper::Error) -> ApiError {
    let message = format!("the connection with {} broke: {error}", node.name);
    ApiError::new(ErrorCode::NodeUnreachable, message).hint(
        "it is unknown whether the request was carried out: check when the node is back \
                 online",
    )
}

impl OtherNode {
    /// Waits until the node stops responding to probes, then returns the error for the caller.
    async fn wait_until_unresponsive(&self) -> ApiError {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if !self.mesh.is_responsive(self.id, ACCEPT_TIMEOUT).await {
                let message = format!("{} accepted the request, but stopped responding", self.name);
                return ApiError::new(ErrorCode::NodeUnreachable, message).hint(
                    "it is unknown whether the request was carried out: check when the node is \
                     back online",
                );
            }
        }
    }
}

impl Agent {
    /// Resolves a node name or ID to the target of a call.
    ///
    /// # Errors
    /// The node does not exist or is no longer a member.
    pub fn resolve_target(&self, node: &str) -> ApiResult<Target> {
        let Some(membership) = self.node.membership() else {
            if self.node.name().eq_ignore_ascii_case(node) || self.id() == node {
                return Ok(Target::Here);
            }
            require_membership(&self.node)?;
            return Err(refused_error("this node has just joined a cluster").hint("try again"));
        };
        let roster = membership.roster();
        let member = roster.resolve(node).map_err(|error| resolve_error_to_api(&error))?;
        if member.id == membership.me {
            return Ok(Target::Here);
        }
        let name = member.name.clone();
        if !member.is_current() {
            let message = format!("{name} is no longer a member");
            return Err(ApiError::new(ErrorCode::NotFound, message));
        }
        Ok(Target::There(OtherNode { name, id: member.id, mesh: membership.mesh.clone() }))
    }

    /// Opens a call to another node.
    ///
    /// # Errors
    /// The node does not respond or declines the call, or the call has already been forwarded once.
    pub async fn call(&self, caller: &Caller, node: OtherNode) -> ApiResult<OutgoingCall> {
        let OtherNode { name, id, mesh } = &node;
        let asker =
            self.sign_in.rights().policy().identity_to_forward(caller).ok_or_else(|| {
                let message = "this request was already forwarded by another node, and cannot be \
                     forwarded again";
                refused_error(message).hint(format!("run the command directly on {name}"))
            })?;
        // A node that has just returned is connected before it counts as online.
        if self.is_known_to_be_down(id) && mesh.peer(*id).is_none_or(|peer| peer.doubted) {
            return Err(self.unreachable_error(id, name));
        }
        let head = CallHead { asker };
        match timeout(ACCEPT_TIMEOUT, open_call_stream(mesh, *id, &head)).await {
            Ok(Ok(stream)) => Ok(OutgoingCall { stream, node }),
            Ok(Err(CallOpenError::Busy)) => {
                let message = format!("{name} has reached its limit of forwarded calls");
                Err(ApiError::new(ErrorCode::Busy, message).hint("try again in a moment"))
            }
            Ok(Err(CallOpenError::Failed)) | Err(_) => Err(self.unreachable_error(id, name)),
        }
    }

    fn is_known_to_be_down(&self, id: &NodeId) -> bool {
        let status = self.node.membership().and_then(|membership| membership.members.status(id));
        status.is_some_and(|status| members::state_to_api(status.state) == MemberState::Down)
    }

    /// Like [`call`](Self::call), but takes a node ID.
    pub(super) async fn call_node_by_id(
        &self,
        caller: &Caller,
        id: NodeId,
    ) -> ApiResult<OutgoingCall> {
        let membership = require_membership(&self.node)?;
        let name = membership.roster().name_of(&id);
        let mesh = membership.mesh.clone();
        self.call(caller, OtherNode { name, id, mesh }).await
    }

    /// Runs an operation on another member, on behalf of the caller.
    ///
    /// A field that names the member should hold its ID, since it may know itself by another name.
    pub(super) async fn ask<O: RemoteOperation>(
        &self,
        caller: &Caller,
        node: OtherNode,
        operation: &O,
    ) -> ApiResult<Output<O>> {
        let name = node.name.clone();
        let result = self.call(caller, node).await?.request(operation).await;
        result.map_err(|error| explain_missing_route(error, &name))
    }

    /// Points to `guest recover` if a call about a libvirt VM has failed because its node is down.
    pub(super) fn suggest_recovery(
        &self,
        error: ApiError,
        node: NodeId,
        engine: Engine,
    ) -> ApiError {
        if error.code != ErrorCode::NodeUnreachable || engine != Engine::Libvirt {
            return error;
        }
        let id = node.to_string();
        let mut members = members::list_members(&self.node).into_iter();
        let down = members.find(|member| member.id == id && member.state == MemberState::Down);
        let Some(member) = down else { return error };

        let name = member.name;
        let message = format!("{name} does not answer; this node sees it as down");
        ApiError::new(ErrorCode::NodeUnreachable, message).hint(
            "`peerage node list` shows why; if the host is dead, its VMs with failover move by \
             themselves (see `peerage failover status`), and `peerage guest recover` moves its other \
             guests on shared storage or with a replica",
        )
    }

    /// Builds the error for an unresponsive node, with its state and when it was last seen.
    fn unreachable_error(&self, id: &NodeId, name: &str) -> ApiError {
        let id = id.to_string();
        let status = members::list_members(&self.node).into_iter().find(|member| member.id == id);
        let mut message = format!("{name} does not answer");
        if let Some(status) = &status {
            message += &format!("; this node sees it as {}", status.state);
            if let Some(seen_s) = status.seen_s {
                let ago = HumanDuration::ms((seen_s * 1000.0) as u64);
                message += &format!(", last seen {ago} ago");
            }
            if let Some(why) = &status.message {
                message += &format!(": {why}");
            }
        }
        ApiError::new(ErrorCode::NodeUnreachable, message)
            .hint("`peerage node list` shows the last known state of each node")
    }
}

fn explain_missing_route(error: ApiError, name: &str) -> ApiError {
    if error.cause != Some(ErrorCause::UnknownRoute) {
        return error;
    }
    let message = format!("{name} runs an older version, which does not support this");
    refused_error(message)
        .hint(format!("upgrade peerage on {name}"))
        .caused_by(ErrorCause::UnavailableOnNode)
}

fn unreadable_error(code: ErrorCode, name: &str, error: &dyn Display) -> ApiError {
    ApiError::new(code, format!("the answer of {name} cannot be read: {error}"))
}

/// Why a node did not accept a call.
enum CallOpenError {
    /// The node is at its limit of concurrent calls.
    Busy,
    /// The connection failed.
    Failed,
}

async fn open_call_stream(
    mesh: &Mesh,
    node: NodeId,
    head: &CallHead,
) -> Result<CallStream, CallOpenError> {
    let opened = mesh.open(node, StreamKind::Call).await;
    let (mut send, mut recv) = opened.map_err(|_| CallOpenError::Failed)?;
    // Ignore a write error. If the peer declined the call, the read below returns the reason.
    let _ = write_frame(&mut send, &head.encode(), CallHead::BYTES_MAX).await;
    match read_frame(&mut recv, CallHead::BYTES_MAX).await {
        Ok(Some(_)) => Ok(tokio::io::join(recv, send)),
        Err(FrameError::Stream(error)) => Err(match error.downcast::<quinn::ReadError>() {
            Ok(quinn::ReadError::Reset(code)) => match StreamCode::from(code.into_inner()) {
                StreamCode::Busy => CallOpenError::Busy,
                _ => CallOpenError::Failed,
            },
            _ => CallOpenError::Failed,
        }),
        _ => Err(CallOpenError::Failed),
    }
}

/// The queue of calls that other members forward to this node.
pub struct Calls(mpsc::Receiver<Session>);

/// A forwarded call whose header has not been read yet.
pub struct IncomingCall(Session);

/// A forwarded call that this node has accepted.
pub struct AcceptedCall {
    /// The original caller, and the member that forwarded the call.
    pub caller: Caller,
    /// The forwarding member.
    pub by: NodeId,
    /// The stream to the forwarding member.
    pub stream: CallStream,
}

impl Calls {
    /// Wraps the channel of incoming call streams.
    pub fn new(sessions: mpsc::Receiver<Session>) -> Self {
        Self(sessions)
    }

    /// Waits for the next call. Returns `None` once the channel is closed.
    pub async fn next(&mut self) -> Option<IncomingCall> {
        self.0.recv().await.map(IncomingCall)
    }
}

impl IncomingCall {
    /// Declines the call because this node is at capacity.
    pub fn decline_busy(self) {
        self.decline(StreamCode::Busy);
    }

    /// Declines the call by resetting the stream with the code `why`.
    pub fn decline(self, why: StreamCode) {
        let Session { mut send, mut recv, .. } = self.0;
        let code = why.number();
        let _ = (send.reset(code.into()), recv.stop(code.into()));
    }

    /// Reads the call header and acknowledges the call. Returns `None` if no valid header arrives
    /// in time.
    pub async fn accept(self) -> Option<AcceptedCall> {
        let Session { from, mut send, mut recv } = self.0;
        let handshake = async {
            let head = read_frame(&mut recv, CallHead::BYTES_MAX).await.ok()??;
            let head = CallHead::decode(&head);
            if let Err(DecodeError::Unknown(_)) = head {
                // The reset fails only if the forwarding member has already given up, so ignore the
                // result.
                let _ = send.reset(StreamCode::Unknown.number().into());
            }
            let CallHead { asker } = head.ok()?;
            write_frame(&mut send, &[], CallHead::BYTES_MAX).await.ok()?;
            Some(Caller::Forwarded(Forwarded { by: from, asker }))
        };
        let caller = timeout(ACCEPT_TIMEOUT, handshake).await.ok()??;
        Some(AcceptedCall { caller, by: from, stream: tokio::io::join(recv, send) })
    }
}
