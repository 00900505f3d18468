//! The session of an upload, on the storage's node or on the node that forwards it.
//!
//! It uses the transport of consoles, which passes reverse proxies without being buffered, and
//! resumes when the mesh replaces a connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_access_proto::Caller;
use peerage_api::duplex::{Control, Duplex, Message};
use peerage_api::guests::images::{UPLOAD_CHUNK_BYTES, UPLOAD_WINDOW_BYTES, UploadImage};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation};
use peerage_console::{MessageSocket, RelayEnd, SocketError, Traffic, relay};
use peerage_vms::images::ImageSource;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::api::agent::FORWARDED_UPLOADS_MAX;
use crate::api::failure::{bad_request, failed_error, require_membership};
use crate::api::{Agent, DuplexClient, DuplexReply, OtherNode, Serve, Target, authorize};

/// Capacity of the queue to the job. It holds a whole flow-control window and the end-of-file mark,
/// so a slow storage leaves no unread data in the mesh.
const QUEUE_CHUNKS: usize = UPLOAD_WINDOW_BYTES / UPLOAD_CHUNK_BYTES + 1;

/// How long the start of an upload may stall. vzdump in a pipe first shuts its VM down.
const PEEK_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which the privilege for a running upload is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Serve<UploadImage> for Agent {
    async fn serve(&self, caller: &Caller, request: UploadImage) -> ApiResult<DuplexReply> {
        let target = self.locate_storage(caller, &request.storage, request.node.as_deref()).await?;
        Ok(request.into_session(self, caller, target))
    }
}

impl UploadRequest for UploadImage {
    fn for_node(&self, id: String) -> Self {
        Self { node: Some(id), ..self.clone() }
    }

    async fn consume(self, agent: &Agent, caller: &Caller, source: UploadSource) -> ApiResult<()> {
        let socket = source.socket.clone();
        let replica = require_membership(&agent.node)?.replica.clone();
        let job =
            agent.images.start_upload(self, &agent.caller_label(caller), replica, source).await?;
        socket.send(Control::Opened { task: job.saved_id().await, host_access: false }).await;
        job.wait().await.map(drop)
    }
}

/// An operation whose client sends a file.
pub(in crate::api) trait UploadRequest:
    Operation<Answer = Duplex> + Clone + Send + Sync + 'static
{
    /// Returns the request that is forwarded to the node with this ID.
    fn for_node(&self, id: String) -> Self;

    /// Starts the job that takes the data, sends `opened`, and waits for the job.
    fn consume(
        self,
        agent: &Agent,
        caller: &Caller,
        source: UploadSource,
    ) -> impl Future<Output = ApiResult<()>> + Send;

    /// Returns the session that receives the upload, or forwards it to another node.
    fn into_session(self, agent: &Agent, caller: &Caller, target: Target) -> DuplexReply {
        let other = match target {
            Target::Here => None,
            Target::There(other) => Some(other),
        };
        let session = UploadSession { agent: agent.clone(), caller: caller.clone(), request: self };
        DuplexReply {
            forwarded_to: other.as_ref().map(|node| (node.id, node.name.clone())),
            traffic: Traffic::Bulk,
            run: Box::new(|client| Box::pin(session.run(client, other))),
        }
    }
}

struct UploadSession<R> {
    agent: Agent,
    caller: Caller,
    request: R,
}

impl<R: UploadRequest> UploadSession<R> {
    /// Receives the upload, or forwards it to `other`. Returns the last message for the client.
    async fn run(self, client: DuplexClient, other: Option<OtherNode>) -> Option<Control> {
        let DuplexClient { socket, interrupted, record_activity } = client;
        let on_control = |control: &Control| {
            if *control == Control::Activity {
                record_activity();
            }
        };
        let transfer = async {
            match other {
                Some(other) => self.forward(&socket, other, on_control).await,
                None => self.receive(&socket, on_control).await,
            }
        };

        let end = tokio::select! {
            end = transfer => end,
            error = interrupted => Err(error),
            error = self.keep_authorizing() => error,
        };
        match end {
            Ok(()) => Some(Control::Exit { code: Some(0) }),
            Err(error) => Some(Control::Error(error)),
        }
    }

    /// Checks the caller's privilege periodically. Returns only when the caller has lost it.
    async fn keep_authorizing(&self) -> ApiResult<()> {
        loop {
            sleep(CHECK_INTERVAL).await;
            let policy = self.agent.sign_in.rights().policy_for(&self.caller);
            authorize(&policy, &self.caller, self.request.requirement())?;
        }
    }

    /// Relays the upload between the client and the storage's node.
    async fn forward(
        &self,
        client: &MessageSocket,
        other: OtherNode,
        on_control: impl Fn(&Control),
    ) -> ApiResult<()> {
        let name = other.name.clone();
        let permit = self.agent.upload_permits.semaphore_for_peer(other.id).try_acquire_owned();
        let _permit = permit.map_err(|_| {
            let message = format!(
                "this node is already forwarding {FORWARDED_UPLOADS_MAX} uploads to {name}"
            );
            ApiError::new(ErrorCode::Busy, message).hint("try again when one of them has ended")
        })?;

        let request = self.request.for_node(other.id.to_string());
        let upstream = self.agent.open_duplex(&self.caller, other, &request, Traffic::Bulk).await?;
        match relay(client, &upstream, on_control, |_| {}).await {
            RelayEnd::Exit(_) => Ok(()),
            RelayEnd::Error(error) => Err(error),
            RelayEnd::Client(error) => Err(client_error(error)),
            RelayEnd::Upstream(error) => {
                let message = format!("the upload was cut off from {name}: {error}");
                Err(ApiError::new(ErrorCode::NodeUnreachable, message)
                    .hint("`peerage node list` shows the last known state of each node"))
            }
        }
    }

    /// Queues the client's data for the job. The job outlives this future, to clean up.
    async fn receive(
        &self,
        socket: &Arc<MessageSocket>,
        on_control: impl Fn(&Control),
    ) -> ApiResult<()> {
        let (queue, chunks) = mpsc::channel(QUEUE_CHUNKS);
        let source = UploadSource { chunks, replay: VecDeque::new(), socket: socket.clone() };
        let reading = async {
            loop {
                // A failed send is ignored: the queue closes when the job fails, and the job's
                // result has the cause.
                match socket.receive().await.map_err(client_error)? {
                    Message::Data(_, data) => drop(queue.send(Some(data)).await),
                    Message::Control(Control::Eof) => drop(queue.send(None).await),
                    Message::Control(control) => on_control(&control),
                }
            }
        };
        tokio::select! {
            result = self.request.clone().consume(&self.agent, &self.caller, source) => result,
            error = reading => error,
        }
    }
}

/// The data of an upload, which is acknowledged as the job takes it.
pub(in crate::api) struct UploadSource {
    /// `None` marks the end of the file.
    chunks: mpsc::Receiver<Option<Bytes>>,
    /// What [`Self::peek`] has taken from `chunks`.
    replay: VecDeque<Option<Bytes>>,
    pub(in crate::api) socket: Arc<MessageSocket>,
}

impl UploadSource {
    /// Returns up to `length` bytes from the start, which the job then gets again.
    pub(in crate::api) async fn peek(&mut self, length: usize) -> ApiResult<Bytes> {
        let mut head = Vec::new();
        while head.len() < length {
            let next = timeout(PEEK_TIMEOUT, self.next_chunk()).await;
            let Some(chunk) = next.map_err(|_| client_error(SocketError::Lost))?? else {
                self.replay.push_back(None);
                break;
            };
            head.extend_from_slice(&chunk);
        }
        let head = Bytes::from(head);
        self.replay.push_front(Some(head.clone()));
        Ok(head.slice(..head.len().min(length)))
    }
}

impl ImageSource for UploadSource {
    async fn next_chunk(&mut self) -> ApiResult<Option<Bytes>> {
        if let Some(chunk) = self.replay.pop_front() {
            return Ok(chunk);
        }
        let chunk = self.chunks.recv().await.ok_or_else(|| client_error(SocketError::Lost))?;
        if let Some(data) = &chunk {
            self.socket.send(Control::Ack { bytes: data.len() as u32 }).await;
        }
        Ok(chunk)
    }
}

fn client_error(error: SocketError) -> ApiError {
    match error {
        SocketError::Protocol(error) => bad_request(error).hint("see `peerage guide images`"),
        _ => failed_error("the upload was interrupted before the end of the file")
            .hint("check the connection, and add the image again"),
    }
}
