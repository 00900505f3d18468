//! The process that serves one console.
//!
//! Each console has a process of its own, outside the helper's sandbox, which a root shell must not
//! inherit. It survives a restart of the helper, and a flood delays no other request. The agent
//! gets only a socket to it, never an engine's socket or a terminal.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::{User, geteuid};
use peerage_api::duplex::Control;
use peerage_api::guests::consoles::console_error;
use peerage_api::{ApiError, ErrorCode};
use peerage_console::{AttachedProcess, Attachment, MessageSocket, Role, serve_attachment};
use peerage_engines::EngineSite;
use peerage_guest::GuestError;
use peerage_guest::console::{ConsoleKind, ConsoleRequest};
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::allowlist::Allowlist;
use super::guest_protocol::ConsoleTarget;
use super::unconfined::{spawn_with_socket, unconfined_command};
use crate::allowlist::guests::EngineAccess;

/// The first argument that selects the process.
pub const CONSOLE: &str = "@console";

/// How long an engine may take to open a console, and to end one.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const HANG_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which an open console reads the allowlist again.
const ALLOWLIST_INTERVAL: Duration = Duration::from_secs(1);

const SHELL_REMEDY: &str = "to allow it, run `peerage helper allow shell` as root on that host; every \
    member of the cluster then has root there";

/// The input of the process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ConsoleSpec {
    pub(super) allowlist_path: PathBuf,
    pub(super) target: ConsoleTarget,
    pub(super) request: ConsoleRequest,
}

impl ConsoleSpec {
    /// Checks the allowlist, and returns a guest's engine, or `None` for the host's console. A guest
    /// console that `has_host_access` also needs `[shell]`. May block.
    pub(super) fn authorize(
        &self,
        has_host_access: bool,
    ) -> Result<Option<EngineSite>, GuestError> {
        let allowlist = Allowlist::read(&self.allowlist_path)?;
        let needs_shell = has_host_access || matches!(self.target, ConsoleTarget::Host);
        if needs_shell && allowlist.shell.is_none() {
            return Err(GuestError::NotAllowed(SHELL_REMEDY.to_owned()));
        }
        let (access, guest, path) = match &self.target {
            ConsoleTarget::Host => return Ok(None),
            ConsoleTarget::Guest { guest, configured_path, .. } => {
                (EngineAccess::Consoles, guest, configured_path)
            }
            ConsoleTarget::GuestAgent { guest, configured_path } => {
                (EngineAccess::GuestAgent, guest, configured_path)
            }
        };
        Ok(Some(allowlist.find_engine(access, guest.source, path.as_deref())?))
    }

    /// Starts the process, and returns it with the agent's end of its socket.
    pub(super) async fn spawn_process(&self) -> io::Result<(Child, OwnedFd)> {
        // As with sshd, what a shell has started with nohup or tmux outlives it.
        let command = unconfined_command("peerage console", &["KillMode=process"])?;
        spawn_with_socket(command, CONSOLE, self).await
    }

    /// Opens the console, and returns whether it gives access to the host.
    async fn open(&self) -> Result<(Box<dyn Attachment>, bool), GuestError> {
        self.request.validate().map_err(GuestError::failed)?;
        let with_host_access = true;
        let without_host_access = false;
        match (&self.target, self.authorize(without_host_access)?) {
            (ConsoleTarget::GuestAgent { guest, .. }, Some(site)) => {
                let session =
                    peerage_engines::open_guest_agent(&site, guest, &self.request).await?;
                Ok((session, without_host_access))
            }
            // A shell would run the contents of the file.
            _ if self.request.file.is_some() => {
                Err(GuestError::failed("only a guest agent takes a file"))
            }
            (ConsoleTarget::Guest { guest, may_access_host, .. }, Some(site)) => {
                let may_access_host = *may_access_host && self.authorize(with_host_access).is_ok();
                peerage_engines::open_console(&site, guest, &self.request, may_access_host).await
            }
            (ConsoleTarget::Host, _) if self.request.console == ConsoleKind::Shell => {
                Ok((Box::new(start_host_shell(&self.request)?), with_host_access))
            }
            _ => Err(GuestError::failed("a node has only a console of the kind shell")),
        }
    }

    /// Converts an error, and names the engine that has failed or the permission that is missing.
    fn explain(&self, error: GuestError) -> ApiError {
        match (&self.target, error) {
            (
                ConsoleTarget::Guest { guest, .. },
                GuestError::Failed(why) | GuestError::Denied(why),
            ) => {
                let engine = guest.source.engine;
                ApiError::new(ErrorCode::Failed, format!("the console failed in {engine}: {why}"))
                    .hint("`peerage guest list` reports engines that do not respond")
            }
            (
                ConsoleTarget::Guest { may_access_host: true, .. },
                error @ GuestError::HostAccess(_),
            ) => console_error(error).hint(SHELL_REMEDY),
            (_, error) => console_error(error),
        }
    }

    /// Relays the console until it ends or the allowlist withdraws it, and returns its exit code.
    async fn serve(&self, socket: &MessageSocket) -> Result<Option<u8>, GuestError> {
        // A command would inherit signals that are ignored, as under nohup, but not handlers.
        let _handlers =
            [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()].map(signal);
        let mut terminate = signal(SignalKind::terminate()).map_err(GuestError::failed)?;
        let (attachment, host_access) =
            timeout(OPEN_TIMEOUT, self.open()).await.map_err(|_| GuestError::TimedOut)??;
        socket.send(Control::Opened { task: String::new(), host_access }).await;
        let withdrawn = async {
            loop {
                sleep(ALLOWLIST_INTERVAL).await;
                self.authorize(host_access)?;
            }
        };
        let end = tokio::select! {
            end = serve_attachment(socket, &*attachment, &self.request) => end,
            end = withdrawn => end,
            _ = terminate.recv() => Err(GuestError::failed("the console's process was stopped on its host")),
        };
        if end.is_err() {
            let _ = timeout(HANG_UP_TIMEOUT, attachment.hang_up()).await;
        }
        end
    }
}

/// Starts the login shell of the helper's user, or a command in that user's home directory.
fn start_host_shell(request: &ConsoleRequest) -> Result<AttachedProcess, GuestError> {
    let user = User::from_uid(geteuid()).ok().flatten();
    let home = user.as_ref().map(|user| &user.dir).filter(|home| home.is_dir());
    let home = home.and_then(|home| home.to_str()).unwrap_or("/");
    let shell = user.as_ref().map(|user| &user.shell).filter(|shell| shell.is_file());
    let shell = shell.and_then(|shell| shell.to_str()).unwrap_or("/bin/sh");
    let name = user.as_ref().map_or("", |user| &user.name);
    let argv =
        if request.command.is_empty() { vec![shell, "-l"] } else { request.command_or_shell() };
    let variables = [("HOME", home), ("SHELL", shell), ("USER", name), ("LOGNAME", name)];
    AttachedProcess::start(&argv, Path::new(home), &variables, None, request)
}

/// Serves the console that standard input describes, on the socket that is standard output.
///
/// # Errors
/// The helper has not started this process.
pub fn console_main() -> io::Result<()> {
    let spec: ConsoleSpec = serde_json::from_reader(io::stdin().lock())?;
    let socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket =
            MessageSocket::new(tokio::net::UnixStream::from_std(socket)?, Role::Server).await;
        let last = match spec.serve(&socket).await {
            Ok(code) => Control::Exit { code },
            Err(error) => Control::Error(spec.explain(error)),
        };
        socket.close(Some(last)).await;
        Ok(())
    })
}
