//! Runs a command in an instance (`instance_exec.go` of Incus).
//!
//! The operation has a WebSocket for control messages, and one for the terminal or for each
//! standard stream. Data is in binary messages, and a text message ends it.

use std::future::ready;
use std::io;
use std::sync::OnceLock;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, SplitSink};
use futures_util::{SinkExt as _, Stream, StreamExt as _};
use hyper::{Method, Request};
use peerage_api::text::url_encoded;
use peerage_base::task::spawn;
use peerage_console::{Attachment, HANG_UP_GRACE, handshake};
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleRequest, TerminalSize};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::task::AbortOnDropHandle;

use super::{Incus, instance_path};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::ConsoleResult;
use crate::http::UpgradedStream;

/// Maximum size of a message from the engine, in bytes.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

type Sink = SplitSink<WebSocketStream<UpgradedStream>, Message>;
type Output = BoxStream<'static, (Channel, Bytes)>;

struct IncusExec {
    control: Mutex<Sink>,
    input: Mutex<Sink>,
    output: Mutex<Output>,
    /// Waits for the operation from its start, because the engine forgets it 5 s after its end.
    operation: Mutex<Option<AbortOnDropHandle<Result<Value, EngineError>>>>,
    exit_code: OnceLock<u8>,
    _ping_readers: Vec<AbortOnDropHandle<usize>>,
}

pub(super) async fn start(site: &EngineSite, id: &str, request: &ConsoleRequest) -> ConsoleResult {
    let mut incus = Incus::new(site);
    let size = request.terminal.unwrap_or_default();
    let options = json!({
        "command": request.command_or_shell(),
        "environment": {"TERM": request.term()},
        "interactive": request.terminal.is_some(),
        "width": size.columns,
        "height": size.rows,
        "wait-for-websocket": true,
    });
    let created = incus
        .request::<Value>(Method::POST, &instance_path(id, "/exec"), &options.to_string())
        .await?;
    let path = created.operation_path();
    let created = created.metadata.unwrap_or_default();
    let connect = |name: &str| {
        let secret =
            url_encoded(created["metadata"]["fds"][name].as_str().unwrap_or_default(), false);
        let mut request = Request::get(format!("{path}/websocket?secret={secret}"));
        if let Some(headers) = request.headers_mut() {
            headers.extend(handshake::request_headers());
        }
        incus.client.upgrade(request, "")
    };

    let (control, pings) = to_websocket(connect("control").await?).await.split();
    let mut ping_readers = vec![read_pings(pings)];
    let (input, from_input) = to_websocket(connect("0").await?).await.split();
    let output = if request.terminal.is_some() {
        data_of(from_input, Channel::Main)
    } else {
        ping_readers.push(read_pings(from_input));
        // Pongs are discarded: one that fails after the engine has closed would end the reading.
        let read_only = |stream| to_websocket(tokio::io::join(stream, tokio::io::sink()));
        let stdout = read_only(connect("1").await?).await;
        let stderr = read_only(connect("2").await?).await;
        stream::select(data_of(stdout, Channel::Main), data_of(stderr, Channel::Stderr)).boxed()
    };
    let operation = spawn(async move { incus.get_metadata(&format!("{path}/wait")).await });
    Ok(Box::new(IncusExec {
        control: Mutex::new(control),
        input: Mutex::new(input),
        output: Mutex::new(output),
        operation: Mutex::new(Some(AbortOnDropHandle::new(operation))),
        exit_code: OnceLock::new(),
        _ping_readers: ping_readers,
    }))
}

async fn to_websocket<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> WebSocketStream<S> {
    let limit = Some(MESSAGE_BYTES_MAX);
    let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
    WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await
}

/// Drains a socket that carries no data, because tungstenite answers pings only while it is read.
fn read_pings(messages: impl Stream + Send + 'static) -> AbortOnDropHandle<usize> {
    AbortOnDropHandle::new(spawn(messages.count()))
}

fn data_of(
    messages: impl Stream<Item = tungstenite::Result<Message>> + Send + 'static,
    channel: Channel,
) -> Output {
    let messages = messages.take_while(|received| {
        ready(received.as_ref().is_ok_and(|message| !message.is_text() && !message.is_close()))
    });
    let binary = messages.filter_map(|received| ready(received.ok().filter(Message::is_binary)));
    binary.map(move |message| (channel, message.into_data())).boxed()
}

impl IncusExec {
    /// Waits for the exit code, once. Returns the error that comes with it, such as "Command not found".
    async fn finish(&self) -> Result<Option<EngineError>, GuestError> {
        let Some(operation) = self.operation.lock().await.take() else { return Ok(None) };
        // With a terminal, the operation lasts until both directions have ended.
        let _ = timeout(HANG_UP_GRACE, self.close_input()).await;
        let operation = operation.await.map_err(GuestError::failed)??;
        let error =
            operation["err"].as_str().filter(|error| !error.is_empty()).map(EngineError::failed);
        let code = operation["metadata"]["return"].as_u64();
        let Some(Ok(code)) = code.map(u8::try_from) else {
            let unknown = EngineError::failed("the engine did not report the command's exit code");
            return Err(error.unwrap_or(unknown).into());
        };
        let _ = self.exit_code.set(code);
        Ok(error)
    }

    async fn send_control(&self, message: Value) {
        let _ = self.control.lock().await.send(Message::text(message.to_string())).await;
    }
}

#[async_trait]
impl Attachment for IncusExec {
    async fn write(&self, data: Bytes) -> io::Result<()> {
        self.input.lock().await.send(Message::Binary(data)).await.map_err(io::Error::other)
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError> {
        match self.output.lock().await.next().await {
            // After the last output, pass on the engine's error as if the command had printed it.
            None => {
                Ok(self.finish().await?.map(|error| (Channel::Stderr, format!("{error}\n").into())))
            }
            output => Ok(output),
        }
    }

    async fn close_input(&self) {
        let _ = self.input.lock().await.send(Message::text("")).await;
    }

    async fn resize(&self, size: TerminalSize) {
        let args = json!({"width": size.columns.to_string(), "height": size.rows.to_string()});
        self.send_control(json!({"command": "window-resize", "args": args})).await;
    }

    async fn wait(&self) -> Result<Option<u8>, GuestError> {
        Ok(self.exit_code.get().copied())
    }

    /// The engine kills the command once the control socket is dropped.
    async fn hang_up(&self) {
        self.send_control(json!({"command": "signal", "signal": Signal::HUP.as_raw()})).await;
        let _ =
            timeout(HANG_UP_GRACE, async { while let Ok(Some(_)) = self.read().await {} }).await;
    }
}
