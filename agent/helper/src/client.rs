//! The agent's client for the privileged helper.

pub(crate) mod error;
mod guest_requests;
pub(crate) mod vm_worker;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use peerage_base::descriptor::receive_fd;
use peerage_helper_proto::{
    BackupUpload, CommandError, FilesOutcome, FilesRequest, HelperResponse, HostRequest,
    HostResponse, REPORT_BYTES_MAX, RESPONSE_BYTES_MAX, Request,
};
use peerage_inventory::{Report, Source};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use self::error::HelperError;
use super::allowlist::TIMEOUT_SECONDS_MAX;
use crate::FILE;

/// Timeout for a response. Commands have their own, shorter timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2 * TIMEOUT_SECONDS_MAX + 60);

const NOT_RUNNING_MESSAGE: &str = "the privileged helper is not running on this node, so the \
     agent cannot write files or run commands: as root, run `systemctl enable --now \
     peerage-hands.socket`";

/// Replaces every message about a missing helper in the demo, where root has nothing to enable.
const DEMO_MESSAGE: &str = "this is a demo without root, so it cannot change the host: on a real \
     host, install the package and run `peerage setup` as root";

/// Timeout for the helper's next report about an engine. A listing takes at most 30 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(45);

/// The stream of the helper's reports about one engine.
#[derive(Debug)]
pub struct EngineReports(BufReader<UnixStream>);

impl EngineReports {
    /// Returns the next report, or `None` if the helper has exited or hangs.
    pub async fn next(&mut self) -> Option<Report> {
        self.read_line().await
    }

    async fn read_line<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.0).take(REPORT_BYTES_MAX);
        timeout(REPORT_TIMEOUT, bounded.read_until(b'\n', &mut line)).await.ok()?.ok()?;
        serde_json::from_slice(&line).ok()
    }
}

/// A client for the privileged helper.
#[derive(Debug, Clone)]
pub struct HelperClient {
    socket: PathBuf,
}

impl HelperClient {
    /// The file name that `peerage demo` configures as the helper's socket. Nothing listens there.
    pub const DEMO_SOCKET_NAME: &str = "demo-has-no-helper";

    /// Creates a client for the helper that listens on `socket`.
    pub fn at(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Returns whether this is the client of a node of `peerage demo`.
    pub fn is_demo(&self) -> bool {
        self.socket.ends_with(Self::DEMO_SOCKET_NAME)
    }

    /// Returns the error for a helper that is not listening. Outside the demo, it says `remedy`.
    fn explain_absence(&self, remedy: impl Into<String>) -> HelperError {
        let message = if self.is_demo() { DEMO_MESSAGE.to_owned() } else { remedy.into() };
        HelperError::NotRunning(message)
    }

    /// Sends a request and returns whether anything changed.
    ///
    /// # Errors
    /// A message that says why the request failed. It may have been partly executed.
    pub async fn request(&self, request: &Request) -> Result<bool, HelperError> {
        match self.call(request).await? {
            None => Err(self.explain_absence(NOT_RUNNING_MESSAGE)),
            Some(HelperResponse::Failed(why)) => Err(HelperError::Failed(why)),
            Some(HelperResponse::CommandFailed(error)) => Err(HelperError::Command(error)),
            Some(answer) => Ok(answer == HelperResponse::Done { changed: true }),
        }
    }

    /// Sends a [`Request::Run`].
    ///
    /// # Errors
    /// Why it failed, apart from the command's output.
    pub async fn run(&self, request: &Request) -> Result<(), CommandError> {
        match self.call(request).await? {
            None => Err(self.explain_absence(NOT_RUNNING_MESSAGE).into()),
            Some(HelperResponse::CommandFailed(error)) => Err(error),
            Some(HelperResponse::Failed(why)) => Err(CommandError::unseparated(why)),
            Some(HelperResponse::Done { .. } | HelperResponse::Off) => Ok(()),
        }
    }

    /// Installs or compares generated files. The outcome has one result for each file.
    ///
    /// # Errors
    /// The outer error means that the helper did not respond, so the outcome is unknown. The inner
    /// one means that it is not running, or reported a failure of the whole request.
    pub async fn request_files(
        &self,
        request: &FilesRequest,
    ) -> Result<Result<FilesOutcome, HelperError>, HelperError> {
        let exchange = async {
            let line = self.exchange_line(request).await?;
            Ok(match serde_json::from_slice(&line) {
                Ok(HelperResponse::Failed(why)) => Err(HelperError::Failed(why)),
                _ => Ok(serde_json::from_slice(&line)?),
            })
        };
        let outcome = with_response_timeout(exchange).await?;
        Ok(outcome.unwrap_or_else(|| Err(self.explain_absence(NOT_RUNNING_MESSAGE))))
    }

    /// Sends a request about the host's storage or network.
    ///
    /// # Errors
    /// A message that says why the request failed. It may have been partly executed.
    pub async fn request_host(&self, request: &HostRequest) -> Result<HostResponse, HelperError> {
        let capability = match request {
            HostRequest::ReconcileNetwork(_) => "network",
            HostRequest::CheckDisksWithCounters => "disks",
            HostRequest::ReadGuestLog { .. } => "logs",
            HostRequest::CheckUpdates { .. }
            | HostRequest::StartJob { .. }
            | HostRequest::CheckJob(_) => "updates",
            _ => "storage",
        };
        match self.exchange_host(request).await? {
            None => Err(self.explain_absence(helper_absent_message(capability))),
            Some(HostResponse::Failed(why)) => Err(HelperError::Failed(why)),
            Some(response) => Ok(response),
        }
    }

    /// Sends a backup to a storage, and returns the path of the file. Every backup younger than
    /// `age_min_s` is kept.
    ///
    /// # Errors
    /// If the helper does not run, does not allow the storage, or cannot write the file.
    pub async fn store_backup(
        &self,
        upload: BackupUpload,
        age_min_s: u64,
        file: File,
    ) -> Result<String, HelperError> {
        let exchange = async {
            let stream =
                self.connect_and_send(&HostRequest::StoreBackupKeeping(upload, age_min_s)).await?;
            let mut stream = BufReader::new(stream);
            let mut file = tokio::fs::File::from_std(file);
            loop {
                let mut line = Vec::new();
                (&mut stream).take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).await?;
                match serde_json::from_slice(&line)? {
                    // If the helper stops reading, its next line says why.
                    HostResponse::Allowed => {
                        let _ = tokio::io::copy(&mut file, &mut stream).await;
                        let _ = stream.shutdown().await;
                    }
                    response => return Ok(response),
                }
            }
        };
        match with_response_timeout(exchange).await? {
            Some(HostResponse::Stored(path)) => Ok(path),
            Some(HostResponse::Failed(why)) => Err(HelperError::Failed(why)),
            Some(_) => Err(HelperError::NotAllowed(
                "this node does not allow the storage: as root, run `peerage helper allow storage`"
                    .to_owned(),
            )),
            None => Err(self.explain_absence(helper_absent_message("storage"))),
        }
    }

    /// Returns whether each capability is allowed, or `None` if the helper does not run.
    ///
    /// # Errors
    /// The helper cannot read its allowlist.
    pub async fn list_capabilities(&self) -> Result<Option<BTreeMap<String, bool>>, HelperError> {
        match self.exchange_host(&HostRequest::ListCapabilities).await? {
            Some(HostResponse::Capabilities(capabilities)) => Ok(Some(capabilities)),
            Some(HostResponse::Failed(why)) => Err(HelperError::Failed(why)),
            _ => Ok(None),
        }
    }

    /// Checks that the helper runs, and allows `capability` and the parts of a setting in `check`.
    ///
    /// # Errors
    /// Why it would refuse the setting, and how root allows it.
    pub async fn check_allowlist(
        &self,
        capability: Option<&str>,
        check: &HostRequest,
    ) -> Result<(), HelperError> {
        let Some(capabilities) = self.list_capabilities().await? else {
            return Err(self.explain_absence(match capability {
                Some(name) => helper_absent_message(name),
                None => NOT_RUNNING_MESSAGE.to_owned(),
            }));
        };
        if let Some(name) = capability
            && capabilities.get(name) != Some(&true)
        {
            return Err(HelperError::NotAllowed(format!(
                "the helper of this node does not allow {name}: as root, run `peerage helper allow {name}`"
            )));
        }
        self.request_host(check).await.map(drop)
    }

    async fn exchange_host(
        &self,
        request: &HostRequest,
    ) -> Result<Option<HostResponse>, HelperError> {
        let exchange = async { Ok(serde_json::from_slice(&self.exchange_line(request).await?)?) };
        with_response_timeout(exchange).await
    }

    /// Returns whether the allowlist permits what `check` asks about.
    ///
    /// # Errors
    /// If the helper does not run, or cannot read the allowlist.
    pub async fn is_allowed(&self, check: &HostRequest) -> Result<bool, HelperError> {
        Ok(self.request_host(check).await? == HostResponse::Allowed)
    }

    /// Sends a request for a feature that is disabled unless the allowlist has this `table`. If it
    /// is disabled, returns a message that says how to enable it.
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    pub async fn request_if_enabled(
        &self,
        request: &Request,
        table: &str,
    ) -> Result<Option<String>, HelperError> {
        let name = table.strip_prefix("follow.").unwrap_or(table);
        let has_allow_command = ["hosts", "storage", "time", "trust"].contains(&name);
        let off = format!("it is disabled on this node: as root, add [{table}] to {FILE}");
        match self.call(request).await? {
            None if has_allow_command => {
                Ok(Some(self.explain_absence(helper_absent_message(name)).to_string()))
            }
            None => Ok(Some(self.explain_absence(NOT_RUNNING_MESSAGE).to_string())),
            Some(HelperResponse::Off) if has_allow_command => {
                Ok(Some(format!("{off}, which `peerage helper allow {name}` adds")))
            }
            Some(HelperResponse::Off) => Ok(Some(off)),
            Some(HelperResponse::Failed(why)) => Err(HelperError::Failed(why)),
            Some(HelperResponse::CommandFailed(error)) => Err(HelperError::Command(error)),
            Some(HelperResponse::Done { .. }) => Ok(None),
        }
    }

    /// Obtains a non-blocking listener on the http-01 port. Dropping it releases the port.
    ///
    /// # Errors
    /// If the allowlist does not permit it, or the port is in use. The message says what to do.
    pub async fn listen(&self) -> Result<TcpListener, HelperError> {
        let reply = with_response_timeout(self.send_and_receive(&Request::Listen)).await?;
        match reply.ok_or_else(|| self.explain_absence(NOT_RUNNING_MESSAGE))? {
            (HelperResponse::Failed(why), _) => Err(HelperError::Failed(why)),
            (_, Some(socket)) => Ok(socket.into()),
            (_, None) => Err(HelperError::SocketNotReceived),
        }
    }

    /// Subscribes to reports about an engine's guests. `configured_path` is the engine's socket or
    /// directory, if the configuration sets one.
    ///
    /// # Errors
    /// If the allowlist does not permit it. The message says how to allow it.
    pub async fn watch_guests(
        &self,
        source: Source,
        configured_path: Option<PathBuf>,
    ) -> Result<EngineReports, HelperError> {
        let stream = self
            .connect_and_send(&Request::Guests { source, place: configured_path })
            .await
            .map_err(|_| self.explain_absence(not_running_message(source, "list")))?;
        let mut reports = EngineReports(BufReader::new(stream));
        match reports.read_line().await {
            Some(HelperResponse::Failed(why)) => Err(HelperError::Failed(why)),
            Some(_) => Ok(reports),
            None => Err(HelperError::SubscriptionUnconfirmed),
        }
    }

    /// Returns the default paths of the allowlist and the helper's socket. One of
    /// these files changes whenever root allows something new.
    pub fn paths_to_watch(&self) -> Vec<PathBuf> {
        self.files().into()
    }

    /// Returns the default path of the allowlist and the path of the helper's socket.
    pub fn files(&self) -> [PathBuf; 2] {
        [FILE.into(), self.socket.clone()]
    }

    /// Sends a request with a timeout. Returns `None` if the helper is not listening.
    async fn call(&self, request: &Request) -> Result<Option<HelperResponse>, HelperError> {
        let reply = with_response_timeout(self.send_and_receive(request)).await?;
        Ok(reply.map(|(response, _)| response))
    }

    async fn send_and_receive(&self, request: &Request) -> io::Result<HelperReply> {
        let stream = self.connect_and_send(request).await?;
        let (first_byte, socket) = receive_fd(&stream).await?;
        let mut answer = vec![first_byte];
        BufReader::new(stream).take(RESPONSE_BYTES_MAX).read_until(b'\n', &mut answer).await?;
        Ok((serde_json::from_slice(&answer)?, socket))
    }

    /// Sends a request, and returns the first line of the response.
    async fn exchange_line(&self, request: &impl Serialize) -> io::Result<Vec<u8>> {
        let stream = self.connect_and_send(request).await?;
        let mut line = Vec::new();
        BufReader::new(stream).take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).await?;
        Ok(line)
    }

    async fn connect_and_send(&self, request: &impl Serialize) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        Ok(stream)
    }
}

/// Awaits an exchange with the helper. Returns `None` if the helper is not listening.
async fn with_response_timeout<T>(
    exchange: impl Future<Output = io::Result<T>>,
) -> Result<Option<T>, HelperError> {
    match timeout(RESPONSE_TIMEOUT, exchange).await {
        Ok(Ok(answer)) => Ok(Some(answer)),
        Ok(Err(error)) if is_helper_absent(&error) => Ok(None),
        Ok(Err(error)) if is_interrupted(&error) => Err(HelperError::Interrupted),
        Ok(Err(error)) => Err(HelperError::Io(error)),
        Err(_) => Err(HelperError::TimedOut),
    }
}

/// A response, and the socket that was passed with it, if any.
type HelperReply = (HelperResponse, Option<OwnedFd>);

fn helper_absent_message(capability: &str) -> String {
    format!(
        "the privileged helper does not run on this node: as root, run `peerage helper allow {capability}` and \
         `systemctl enable --now peerage-hands.socket`"
    )
}

/// Says how to allow an engine, and start the helper. `key` is a key of the `[guests]` table.
fn not_running_message(source: Source, key: &str) -> String {
    format!(
        "to allow it, run `peerage helper allow guests` as root, or set `{key} = [\"{}\"]` in \
         [guests] of {FILE}; then run `systemctl enable --now peerage-hands.socket`",
        source.engine
    )
}

fn is_helper_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

fn is_interrupted(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}
