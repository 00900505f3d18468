//! Runs a command in a container (Docker Engine API, "Exec").

use std::time::Duration;
use std::{fs, io};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use hyper::header::{CONNECTION, UPGRADE};
use hyper::{Method, Request, StatusCode};
use peerage_api::text::url_encoded;
use peerage_console::{Attachment, end_processes};
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleRequest, TerminalSize, UnsupportedError};
use peerage_guest::docker_stream::Demultiplexer;
use rustix::process::{Pid, Uid};
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::read_ahead::ReadAhead;
use super::{Docker, success_body};
use crate::discovery::EngineSite;
use crate::driver::{Driver as _, EngineError};
use crate::engine::ConsoleResult;
use crate::http::{EngineHttpClient, UpgradedStream, parse_json};

/// The engine's detach sequence cannot be turned off, and its first key is held back until the next
/// one. The default would do that to Ctrl-P, so this starts with our own escape key.
const DETACH_KEYS: &str = "ctrl-],ctrl-@,ctrl-_,ctrl-^,ctrl-@,ctrl-^,ctrl-_,ctrl-@";

/// How long the engine may take to report the exit code, once the output has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a hang-up waits for a command that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Podman rejects a resize until the command has started.
const RESIZE_ATTEMPTS_MAX: usize = 40;

const EXIT_NOT_EXECUTABLE: i32 = 126;
const EXIT_NOT_FOUND: i32 = 127;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreatedExec {
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExecState {
    running: bool,
    exit_code: Option<i32>,
    #[serde(default)]
    pid: i32,
    #[serde(default, rename = "ContainerID")]
    container_id: String,
}

#[derive(Clone)]
struct ExecInstance {
    site: EngineSite,
    /// Its URL path.
    path: String,
}

struct DockerExec {
    instance: ExecInstance,
    is_podman: bool,
    input: Mutex<WriteHalf<UpgradedStream>>,
    output: Mutex<ExecOutput>,
}

struct ExecOutput {
    stream: ReadAhead,
    /// `None` for a terminal, whose output is not multiplexed.
    decoder: Option<Demultiplexer>,
    buffer: BytesMut,
}

pub(super) async fn start(site: &EngineSite, id: &str, request: &ConsoleRequest) -> ConsoleResult {
    let mut docker = Docker::new(site);
    docker.connect().await?;

    // Create the exec instance.
    let has_terminal = request.terminal.is_some();
    let size = request.terminal.map(|size| [size.rows, size.columns]);
    let config = json!({
        "AttachStdin": true,
        "AttachStdout": true,
        "AttachStderr": true,
        "Tty": has_terminal,
        "ConsoleSize": size,
        "DetachKeys": DETACH_KEYS,
        "Env": Vec::from_iter(has_terminal.then(|| format!("TERM={}", request.term()))),
        "Cmd": request.command_or_shell(),
    });
    let container = format!("{}/containers/{}", docker.prefix, url_encoded(id, false));
    if request.command.is_empty() && lacks_shell(site, &container).await {
        return Err(UnsupportedError::NoShell.into());
    }
    let path = format!("{container}/exec");
    let created =
        success_body(docker.client.request(Method::POST, &path, &config.to_string()).await?)?;
    let CreatedExec { id } = parse_json(created).await?;
    let path = format!("{}/exec/{}", docker.prefix, url_encoded(&id, false));

    // Start it, and attach to its streams. Podman takes the size as `h` and `w`.
    let [h, w] = size.unwrap_or_default();
    let options =
        json!({"Detach": false, "Tty": has_terminal, "ConsoleSize": size, "h": h, "w": w});
    let start =
        Request::post(format!("{path}/start")).header(CONNECTION, "Upgrade").header(UPGRADE, "tcp");
    let (stream, input) =
        tokio::io::split(docker.client.upgrade(start, &options.to_string()).await?);

    let instance = ExecInstance { site: site.clone(), path };
    let watched = instance.clone();
    let output = ExecOutput {
        stream: ReadAhead::spawn(stream, move || watched.clone().check_running()),
        decoder: (!has_terminal).then(Demultiplexer::default),
        buffer: BytesMut::new(),
    };
    let exec = DockerExec {
        instance,
        is_podman: docker.is_podman,
        input: Mutex::new(input),
        output: Mutex::new(output),
    };
    // Docker ignores `ConsoleSize` before API 1.42.
    if let Some(size) = request.terminal.filter(|_| !docker.is_podman) {
        let _ = exec.instance.try_resize(size).await;
    }
    Ok(Box::new(exec))
}

/// Returns whether the container at this URL path exists, and has no /bin/sh.
async fn lacks_shell(site: &EngineSite, container: &str) -> bool {
    file_status(site, container, "/bin/sh").await == Some(StatusCode::NOT_FOUND)
        && file_status(site, container, "/").await == Some(StatusCode::OK)
}

async fn file_status(site: &EngineSite, container: &str, file: &str) -> Option<StatusCode> {
    let path = format!("{container}/archive?path={file}");
    Some(EngineHttpClient::new(site).request(Method::HEAD, &path, "").await.ok()?.status())
}

impl ExecInstance {
    async fn check_running(self) -> bool {
        self.fetch_state().await.is_ok_and(|state| state.running)
    }

    async fn fetch_state(&self) -> Result<ExecState, EngineError> {
        parse_json(self.call(Method::GET, "json").await?).await
    }

    async fn call(&self, method: Method, action: &str) -> Result<Bytes, EngineError> {
        let path = format!("{}/{action}", self.path);
        success_body(EngineHttpClient::new(&self.site).request(method, &path, "").await?)
    }

    async fn try_resize(
        &self,
        TerminalSize { columns, rows }: TerminalSize,
    ) -> Result<Bytes, EngineError> {
        self.call(Method::POST, &format!("resize?h={rows}&w={columns}")).await
    }

    async fn poll_until(
        &self,
        is_wanted: fn(&ExecState) -> bool,
    ) -> Result<ExecState, EngineError> {
        loop {
            match self.fetch_state().await? {
                state if is_wanted(&state) => return Ok(state),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

#[async_trait]
impl Attachment for DockerExec {
    async fn write(&self, data: Bytes) -> io::Result<()> {
        self.input.lock().await.write_all(&data).await
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError> {
        let ExecOutput { stream, decoder, buffer } = &mut *self.output.lock().await;
        let Some(decoder) = decoder else {
            return Ok(stream.read().await.map(|data| (Channel::Main, data)));
        };
        loop {
            if let Some(output) = decoder.decode(buffer).map_err(GuestError::failed)? {
                return Ok(Some(output));
            }
            match stream.read().await {
                Some(data) => buffer.extend_from_slice(&data),
                None => return decoder.finish(buffer).map(|()| None).map_err(GuestError::failed),
            }
        }
    }

    async fn close_input(&self) {
        let _ = self.input.lock().await.shutdown().await;
    }

    async fn resize(&self, size: TerminalSize) {
        for _ in 0..RESIZE_ATTEMPTS_MAX {
            if self.instance.try_resize(size).await.is_ok() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait(&self) -> Result<Option<u8>, GuestError> {
        let exit = self.instance.poll_until(|state| !state.running && state.exit_code.is_some());
        let state = timeout(EXIT_TIMEOUT, exit).await.map_err(|_| {
            GuestError::failed("the engine did not report the command's exit code")
        })??;
        // Docker prints the cause to the command's stdout, which may go to a file. Podman resets the PID
        // at every exit.
        let never_started = !self.is_podman && state.pid == 0;
        if never_started && matches!(state.exit_code, Some(EXIT_NOT_EXECUTABLE | EXIT_NOT_FOUND)) {
            return Err(GuestError::failed(
                "Docker could not start the command: check that the container has that program",
            ));
        }
        Ok(state.exit_code.map(|code| u8::try_from(code).unwrap_or(u8::MAX)))
    }

    /// Both engines let a command run on when its client disconnects, and have no call to end it.
    async fn hang_up(&self) {
        let start = self.instance.poll_until(|state| state.pid > 0);
        let Ok(Ok(state)) = timeout(START_TIMEOUT, start).await else { return };
        // A user's engine can name any PID, so it is signalled with that user's permissions. Root's
        // engine means another process if it runs in another PID namespace.
        let user = self.instance.site.source.user.map(Uid::from_raw);
        let cgroup = fs::read_to_string(format!("/proc/{}/cgroup", state.pid)).unwrap_or_default();
        let is_in_container =
            !state.container_id.is_empty() && cgroup.contains(&state.container_id);
        if state.running && (user.is_some() || is_in_container) {
            end_processes(Vec::from_iter(Pid::from_raw(state.pid)), user).await;
        }
    }
}
