//! The HTTP client for an agent: on its Unix socket, or over HTTPS.

mod connect_error;
pub(crate) mod https;
pub(crate) mod offline;
pub(crate) mod passphrase;
mod peer_process;
pub(crate) mod source;
pub(crate) mod sse;

use std::error::Error as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use peerage_api::duplex::Duplex;
use peerage_api::encoding::{EncodedRequest, encode_error};
use peerage_api::{
    ApiError, ErrorCode, FiniteResponse, Operation, Outline, Output, READ_TIMEOUT, Raw, Restricted,
    Streamed,
};
use peerage_base::http::HttpConnection;
use peerage_console::{MessageSocket, Role, handshake};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use self::connect_error::connect_error;
use self::https::Server;
use self::offline::{Backups, ListMissingSecrets};
use self::peer_process::{AgentPeerProcess, HANGING_HINT, invalid_response_error};
use self::source::BackupInput;
use self::sse::Subscription;
use super::allowlist_file::OpenAllowlist;
use super::installer::Installer;

/// Maximum size of a response, in bytes. It is much larger than all settings of a cluster together.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// Timeout for the agent to accept a connection, and the retry interval.
const CONNECT_TIMEOUT: Duration = READ_TIMEOUT;
const CONNECT_EVERY: Duration = Duration::from_millis(50);

/// Idle timeout while reading a response body.
const IDLE_TIMEOUT: Duration = READ_TIMEOUT;

/// Where a client connects.
#[derive(Debug, Clone)]
enum Endpoint {
    Socket(PathBuf),
    Server(Arc<Server>),
}

/// A client for one agent. Opens a new connection for each operation.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: Endpoint,
    /// The node to forward requests to, if it is not the agent's own.
    node: Option<String>,
    backups: Option<Backups>,
    list_missing_secrets: Option<ListMissingSecrets>,
    open_allowlist: Option<OpenAllowlist>,
    installer: Option<Installer>,
    /// The backup file to query instead of an agent.
    file: Option<Arc<BackupInput>>,
}

impl Client {
    /// Creates a client for the agent on this socket. Does not connect yet.
    pub fn new(socket: &Path) -> Self {
        Self::with_endpoint(Endpoint::Socket(socket.to_owned()))
    }

    /// Creates a client for the agent behind a URL. Does not connect yet.
    pub(super) fn for_server(server: Server) -> Self {
        Self::with_endpoint(Endpoint::Server(Arc::new(server)))
    }

    fn with_endpoint(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            node: None,
            backups: None,
            list_missing_secrets: None,
            open_allowlist: None,
            installer: None,
            file: None,
        }
    }

    /// Returns the server, unless the agent is that of this host.
    pub(super) fn server(&self) -> Option<&Server> {
        match &self.endpoint {
            Endpoint::Socket(_) => None,
            Endpoint::Server(server) => Some(server),
        }
    }

    /// Refuses `what`, which needs this host's files, if the agent is not that of this host.
    pub(super) fn require_local(&self, what: &str) -> Result<(), ApiError> {
        match self.server() {
            Some(server) => Err(server.local_only_error(what, "the node that it concerns")),
            None => Ok(()),
        }
    }

    /// Enables reading backup files.
    #[must_use]
    pub fn with_backups(self, backups: Backups) -> Self {
        Self { backups: Some(backups), ..self }
    }

    /// Enables warnings about the secrets that a backup lacks.
    #[must_use]
    pub fn with_secrets_check(self, list: ListMissingSecrets) -> Self {
        Self { list_missing_secrets: Some(list), ..self }
    }

    /// Describes the secrets that a new cluster would not get from a backup.
    pub(super) fn missing_secrets(&self, backup: &Path) -> Result<Vec<String>, ApiError> {
        self.list_missing_secrets.map_or(Ok(Vec::new()), |list| list(backup))
    }

    /// Returns a client that queries the backup at `file`, if given, instead of an agent.
    #[must_use]
    pub(super) fn with_backup_file(&self, file: Option<BackupInput>) -> Self {
        let file = file.map(Arc::new);
        Self { file, ..self.clone() }
    }

    /// Returns the backup reader, or an error if none was set.
    pub(super) fn backups(&self) -> Result<Backups, ApiError> {
        self.backups
            .ok_or_else(|| ApiError::new(ErrorCode::Internal, "this program cannot read backups"))
    }

    /// Enables editing the helper's allowlist.
    #[must_use]
    pub fn with_allowlist(self, open: OpenAllowlist) -> Self {
        Self { open_allowlist: Some(open), ..self }
    }

    /// Returns the function that opens the allowlist, or an error if none was set.
    pub(super) fn allowlist_opener(&self) -> Result<OpenAllowlist, ApiError> {
        self.require_local("this command")?;
        self.open_allowlist.ok_or_else(|| {
            ApiError::new(ErrorCode::Internal, "this program cannot edit the allowlist")
        })
    }

    /// Enables installing packages.
    #[must_use]
    pub fn with_installer(self, installer: Installer) -> Self {
        Self { installer: Some(installer), ..self }
    }

    /// Returns the installer, or an error if none was set.
    pub(super) fn installer(&self) -> Result<Installer, ApiError> {
        self.require_local("this command")?;
        self.installer.ok_or_else(|| {
            ApiError::new(ErrorCode::Internal, "this program cannot install packages")
        })
    }

    /// Makes the agent forward requests to `node`.
    #[must_use]
    pub fn through(self, node: Option<&str>) -> Self {
        Self { node: node.map(str::to_owned), ..self }
    }

    pub(super) fn forwarded_to(&self) -> Option<&str> {
        self.node.as_deref()
    }

    pub(super) fn is_forwarding(&self) -> bool {
        self.node.is_some()
    }

    /// Calls an operation and waits for the response, up to the operation's timeout.
    ///
    /// # Errors
    /// The agent's error, or [`ErrorCode::Unreachable`] if no agent is listening or it hangs.
    pub async fn call<O: Operation<Answer: FiniteResponse>>(
        &self,
        operation: &O,
    ) -> Result<Output<O>, ApiError> {
        let fields = serde_json::to_value(operation);
        let body = self.call_with_json(fields, Outline::of::<O>(), operation.timeout()).await?;
        serde_json::from_slice(&body).map_err(|error| invalid_response_error(&error))
    }

    /// Sends an operation that is already serialized, and returns the JSON response body. This
    /// function is not generic, so that it is compiled only once for all operations.
    async fn call_with_json(
        &self,
        fields: serde_json::Result<Value>,
        outline: Outline,
        time_limit: Duration,
    ) -> Result<Bytes, ApiError> {
        let fields = fields.map_err(|error| encode_error(&error))?;
        if let Some(file) = &self.file {
            let answer = (self.backups()?.ask)(file.path(), outline, fields);
            return Ok(answer.map_err(|error| file.rename_in(error))?.to_string().into());
        }
        let request = build_http_request(fields, outline, self.node.as_deref())?;
        let (answer, agent) = self.send_request(request, time_limit).await?;
        read_body(answer.into_body(), &agent).await
    }

    /// Downloads a file and passes each chunk to `keep`.
    ///
    /// # Errors
    /// Same as [`call`](Self::call), or if `keep` fails.
    pub async fn save(
        &self,
        operation: &impl Operation<Answer = Raw>,
        mut keep: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), ApiError> {
        let request = self.request_for_operation(operation)?;
        let (answer, agent) = self.send_request(request, operation.timeout()).await?;
        let mut body = answer.into_body();
        while let Some(piece) = next_chunk(&mut body, &agent).await? {
            let write_error =
                |error| ApiError::new(ErrorCode::Failed, format!("cannot write: {error}"));
            keep(&piece).map_err(write_error)?;
        }
        Ok(())
    }

    /// Opens a stream of items.
    ///
    /// # Errors
    /// Same as [`call`](Self::call).
    pub async fn follow<T: Restricted>(
        &self,
        operation: &impl Operation<Answer = Streamed<T>>,
    ) -> Result<Subscription<T>, ApiError> {
        let request = self.request_for_operation(operation)?;
        let (answer, agent) = self.send_request(request, operation.timeout()).await?;
        Ok(Subscription::new(answer.into_body(), agent))
    }

    /// Opens the WebSocket of a duplex operation.
    pub(super) async fn open_duplex(
        &self,
        operation: &impl Operation<Answer = Duplex>,
    ) -> Result<MessageSocket, ApiError> {
        let mut request = self.request_for_operation(operation)?;
        request.headers_mut().extend(handshake::request_headers());
        let (response, _) = self.send_request(request, operation.timeout()).await?;
        let upgraded =
            hyper::upgrade::on(response).await.map_err(|error| self.disconnect_error(&error))?;
        Ok(MessageSocket::new(TokioIo::new(upgraded), Role::Client).await.with_timeout())
    }

    /// Builds the HTTP request for an operation, following the conventions of [`peerage_api`].
    fn request_for_operation<O: Operation>(
        &self,
        operation: &O,
    ) -> Result<Request<Full<Bytes>>, ApiError> {
        let fields = serde_json::to_value(operation).map_err(|error| encode_error(&error))?;
        build_http_request(fields, Outline::of::<O>(), self.node.as_deref())
    }

    /// Sends a request. Returns the successful response and the agent process that sent it.
    async fn send_request(
        &self,
        mut request: Request<Full<Bytes>>,
        time_limit: Duration,
    ) -> Result<(Response<Incoming>, AgentPeerProcess), ApiError> {
        // Only an operation that writes gets more time than a read.
        let writes = time_limit > READ_TIMEOUT;
        let (agent, connection) = match &self.endpoint {
            Endpoint::Socket(socket) => {
                let stream = Self::connect(socket).await?;
                let agent = AgentPeerProcess::from_stream(&stream, writes);
                (agent, HttpConnection::handshake(stream).await)
            }
            Endpoint::Server(server) => {
                // The future is boxed, or its TLS state would be part of every command's future.
                let connecting = async {
                    let stream = Box::new(server.connect().await?);
                    Ok::<_, ApiError>(HttpConnection::handshake(stream).await)
                };
                let connection = Box::pin(connecting).await?;
                server.add_headers(request.headers_mut());
                (AgentPeerProcess::remote(server.url.to_string(), writes), connection)
            }
        };

        let connection = connection.map_err(|error| self.disconnect_error(&error))?;
        let response = timeout(time_limit, connection.send_last_request(request))
            .await
            .map_err(|_| agent.timeout_error_through(self.node.as_deref(), time_limit))?
            .map_err(|error| self.disconnect_error(&error))?;
        if response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok((response, agent));
        }

        let status = response.status();
        let body = read_body(response.into_body(), &agent).await?;
        Err(match (self.server(), serde_json::from_slice(&body).ok()) {
            (Some(server), error) => server.response_error(status, error),
            (None, Some(error)) => error,
            (None, None) => {
                ApiError::new(ErrorCode::Failed, format!("the agent answered {status}"))
            }
        })
    }

    /// Connects to the socket. An agent whose accept queue stays full is treated as hung.
    async fn connect(socket: &Path) -> Result<UnixStream, ApiError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            match UnixStream::connect(socket).await {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                connected => return connected.map_err(|error| connect_error(socket, &error)),
            }
            if Instant::now() >= deadline {
                let socket = socket.display();
                let message = format!(
                    "the agent does not answer: the accept queue of the socket {socket} is full"
                );
                return Err(ApiError::new(ErrorCode::Unreachable, message).hint(HANGING_HINT));
            }
            sleep(CONNECT_EVERY).await;
        }
    }

    fn disconnect_error(&self, error: &hyper::Error) -> ApiError {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let message = format!("the agent closed the connection before responding ({error}{cause})");
        ApiError::new(ErrorCode::Unreachable, message)
            .hint("it may be shutting down or at its connection limit: try again")
    }
}

async fn read_body(body: Incoming, agent: &AgentPeerProcess) -> Result<Bytes, ApiError> {
    let mut body = Limited::new(body, RESPONSE_BYTES_MAX);
    let mut bytes = BytesMut::new();
    while let Some(piece) = next_chunk(&mut body, agent).await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.freeze())
}

/// Reads the next chunk of a body, or `None` at its end.
async fn next_chunk<B>(body: &mut B, agent: &AgentPeerProcess) -> Result<Option<Bytes>, ApiError>
where
    B: Body<Data = Bytes, Error: std::fmt::Display> + Unpin,
{
    let frame =
        timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| agent.timeout_error(IDLE_TIMEOUT))?;
    let frame = frame.transpose().map_err(|error| {
        ApiError::new(ErrorCode::Unreachable, format!("the agent's response was cut off: {error}"))
    })?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Builds the HTTP request for an operation from its serialized fields. If `node` is set, the
/// request asks the agent to forward it to that node.
fn build_http_request(
    fields: Value,
    outline: Outline,
    node: Option<&str>,
) -> Result<Request<Full<Bytes>>, ApiError> {
    let encoded = EncodedRequest::from_fields(fields, outline, node)?;
    let mut request = Request::builder().method(encoded.method.name()).uri(encoded.uri);
    for (name, value) in encoded.headers {
        request = request.header(name, value);
    }
    request.body(Full::from(encoded.body)).map_err(|error| encode_error(&error))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::num::NonZeroU32;

    use peerage_api::cluster::members::RenameMember;
    use peerage_api::cluster::node::GetStatus;
    use peerage_api::monitor::events::FollowEvents;
    use peerage_api::settings::SetFields;
    use peerage_api::{Exit, Span, Wait};
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_agent_is_reported_with_its_pid() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        let _silent = tokio::net::UnixListener::bind(&socket).unwrap();
        let client = Client::new(&socket);
        let began = Instant::now();
        let error = client.call(&GetStatus {}).await.unwrap_err();
        assert_eq!((error.code, error.code.exit()), (ErrorCode::Unreachable, Exit::Unreachable));
        let process = format!("the agent (pid {}) does not answer", std::process::id());
        assert!(error.message.contains(&process), "{error}");
        assert!(error.hint.unwrap().contains("systemctl restart peerage"));
        assert_eq!(began.elapsed().as_secs(), 10);

        let began = Instant::now();
        let wait = SetFields {
            path: "a".into(),
            wait: Wait::All,
            timeout: Some(Span::seconds(7200)),
            ..SetFields::default()
        };
        let error = client.call(&wait).await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), 7260, "a wait is waited for");
        assert!(error.hint.unwrap().contains("check before you retry"));

        let error = client.follow(&FollowEvents::default()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unreachable);
    }

    #[tokio::test(start_paused = true)]
    async fn full_accept_queue_times_out() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        let silent = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        rustix::net::listen(&silent, 0).unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = UnixStream::connect(&socket).await {
            waiting.push(stream);
        }
        let began = Instant::now();
        let error = Client::new(&socket).call(&GetStatus {}).await.unwrap_err();
        assert_eq!(error.code.exit(), Exit::Unreachable);
        assert!(error.message.contains("the agent does not answer"), "{error}");
        assert_eq!(began.elapsed().as_secs(), 10);
    }

    #[tokio::test]
    async fn stalled_response_or_stream_times_out() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let text = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n9\r\nid: 7-1\n\n\r\n";
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, text.as_bytes()).await;
                open.push(stream);
            }
        });
        let client = Client::new(&socket);
        let (answer, agent) = client
            .send_request(build_request(&GetStatus {}, None).unwrap(), READ_TIMEOUT)
            .await
            .unwrap();
        let mut stream = client.follow(&FollowEvents::default()).await.unwrap();
        while stream.last_event_id().is_none() {
            let _ = timeout(Duration::from_millis(5), stream.next()).await;
        }
        assert_eq!(stream.last_event_id(), Some("7-1"));

        // The server sends nothing more, so pause tokio's clock to reach the timeouts without
        // waiting.
        tokio::time::pause();
        let began = Instant::now();
        let broken = stream.next().await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), 15);
        for error in [broken, read_body(answer.into_body(), &agent).await.unwrap_err()] {
            assert_eq!(error.code, ErrorCode::Unreachable);
            assert!(error.message.contains("does not answer"), "{error}");
        }
    }

    #[tokio::test]
    async fn fields_go_into_path_query_header_and_body() {
        let operation = SetFields {
            path: "storage/a b/é%2F".into(),
            set: BTreeMap::from([("x".to_owned(), json!(1))]),
            if_match: Some("7.1".into()),
            wait: Wait::Majority,
            ..SetFields::default()
        };
        let request = build_request(&operation, None).unwrap();
        assert_eq!(request.method(), "PATCH");
        let uri = "/api/v1/settings/storage/a%20b/%C3%A9%252F?wait=majority";
        assert_eq!(request.uri(), uri);
        assert_eq!(request.headers()["if-match"], "\"7.1\"");
        let body = request.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(
            serde_json::from_slice::<Value>(&body).unwrap(),
            json!({"set": {"x": 1}, "unset": []})
        );
    }

    #[test]
    fn slash_in_a_name_is_percent_encoded() {
        let operation = RenameMember { node: "a/b".into(), name: "c".into() };
        assert_eq!(build_request(&operation, None).unwrap().uri(), "/api/v1/members/a%2Fb");
    }

    fn build_request<O: Operation>(
        operation: &O,
        node: Option<&str>,
    ) -> Result<Request<Full<Bytes>>, ApiError> {
        Client::new(Path::new("s")).through(node).request_for_operation(operation)
    }

    #[test]
    fn forwarded_request_names_the_node_in_the_path() {
        let request = build_request(&GetStatus {}, Some("pve/3")).unwrap();
        assert_eq!(request.uri(), "/api/v1/nodes/pve%2F3/status");
    }

    #[test]
    fn an_empty_path_is_not_sent() {
        let error = build_request(&SetFields::default(), None).unwrap_err();
        assert_eq!(
            (error.code, error.message.as_str()),
            (ErrorCode::BadRequest, "the path is empty")
        );
    }

    #[test]
    fn last_event_id_is_sent_as_a_header() {
        let operation = FollowEvents {
            follow: false,
            last_event_id: Some("41".into()),
            limit: NonZeroU32::new(3),
            ..FollowEvents::default()
        };
        let request = build_request(&operation, None).unwrap();
        assert_eq!(request.uri(), "/api/v1/events?follow=false&limit=3");
        assert_eq!(request.headers()["last-event-id"], "41");
    }
}
