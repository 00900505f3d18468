//! Handlers for the consoles of guests, for their guest agents, and for the shell of a node.
//!
//! Each agent on the way relays the messages, and keeps checking the caller's privileges. The
//! guest's node also records the console as a task.

use std::future::pending;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use peerage_access_proto::{Caller, Privilege, Requirement, Resource};
use peerage_api::duplex::{Control, Message, ProtocolError};
use peerage_api::guests::consoles::{
    ConsoleRequest, GuestConsole, ListConsoles, OpenGuestConsole, OpenNodeShell, console_error,
    guest_agent_error,
};
use peerage_api::guests::guest_agent::{FileTransfer, OpenGuestAgent};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _};
use peerage_console::{MessageSocket, RelayEnd, Role, SocketError, Traffic, relay};
use peerage_helper::ConsoleTarget;
use peerage_host::config::WEB_LIBRARIES;
use peerage_inventory::{Engine, GuestKey};
use peerage_jobs::JobSpec;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_types::id::NodeId;
use tokio::time::{sleep, timeout};

use crate::api::calls::OtherNode;
use crate::api::duplex::{DuplexClient, DuplexReply};
use crate::api::failure::{failed_error, refused_error};
use crate::api::{Agent, Serve, Target, authorize};

/// How long a client may take to send its first message.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which the privileges for an open console are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const CANCEL_EFFECT: &str = "the console is closed, and its command is ended";

impl Serve<ListConsoles> for Agent {
    async fn serve(&self, caller: &Caller, request: ListConsoles) -> ApiResult<Vec<GuestConsole>> {
        let policy = self.sign_in.rights().policy();
        authorize(&policy, caller, Privilege::GuestAudit.on(request.resource()))?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ListConsoles { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let _permit = self.diagnosis_permits.acquire().await;
        self.guests.list_consoles(&GuestKey { engine: request.engine, key: request.key }).await
    }
}

impl Serve<OpenGuestConsole> for Agent {
    async fn serve(&self, caller: &Caller, request: OpenGuestConsole) -> ApiResult<DuplexReply> {
        let OpenGuestConsole { node, engine, key } = request;
        self.prepare_console(caller, &node, Some(GuestKey { engine, key }), Privilege::GuestConsole)
    }
}

impl Serve<OpenGuestAgent> for Agent {
    async fn serve(&self, caller: &Caller, request: OpenGuestAgent) -> ApiResult<DuplexReply> {
        let OpenGuestAgent { node, engine, key } = request;
        self.prepare_console(caller, &node, Some(GuestKey { engine, key }), Privilege::GuestAgent)
    }
}

impl Serve<OpenNodeShell> for Agent {
    async fn serve(&self, caller: &Caller, request: OpenNodeShell) -> ApiResult<DuplexReply> {
        self.prepare_console(caller, &request.node, None, Privilege::NodeShell)
    }
}

impl Agent {
    /// Returns the directory in which the web UI first looks for xterm.js and noVNC.
    pub fn console_library_dir(&self) -> &Path {
        self.config.as_ref().map_or(Path::new(WEB_LIBRARIES), |config| config.web_libraries())
    }

    /// Prepares the console of `guest`, or the node's own shell for `None`.
    fn prepare_console(
        &self,
        caller: &Caller,
        node: &str,
        guest: Option<GuestKey>,
        privilege: Privilege,
    ) -> ApiResult<DuplexReply> {
        let other = match self.resolve_target(node)? {
            Target::Here => None,
            Target::There(other) => Some(other),
        };
        let session = ConsoleSession {
            agent: self.clone(),
            caller: caller.clone(),
            node_id: other.as_ref().map_or_else(|| self.id(), |member| member.id.to_string()),
            has_host_access: AtomicBool::new(guest.is_none()),
            guest,
            privilege,
        };
        session.authorize()?;
        Ok(DuplexReply {
            forwarded_to: other.as_ref().map(|member| (member.id, member.name.clone())),
            traffic: Traffic::Interactive,
            run: Box::new(|client| Box::pin(session.run(client, other))),
        })
    }
}

/// One console, on its own node or on the node that forwards it.
struct ConsoleSession {
    agent: Agent,
    caller: Caller,
    /// The ID of the console's node, which a rename does not change.
    node_id: String,
    /// `None` for the node's own shell.
    guest: Option<GuestKey>,
    /// The privilege of the operation that has opened it.
    privilege: Privilege,
    /// Whether the console gives access to the host, so that it needs `node.shell` too.
    has_host_access: AtomicBool,
}

impl ConsoleSession {
    fn uses_guest_agent(&self) -> bool {
        self.privilege == Privilege::GuestAgent
    }

    fn require(&self, requirement: Requirement<'_>) -> ApiResult<()> {
        authorize(&self.agent.sign_in.rights().policy_for(&self.caller), &self.caller, requirement)
    }

    fn require_host_access(&self) -> ApiResult<()> {
        self.require(Privilege::NodeShell.on(Resource::Node(&self.node_id)))
    }

    fn authorize(&self) -> ApiResult<()> {
        if let Some(GuestKey { engine, key }) = &self.guest {
            let guest = Resource::Guest { node: &self.node_id, engine: engine.as_str(), key };
            if self.uses_guest_agent() {
                return self.agent.authorize_guest_agent(&self.caller, guest);
            }
            self.require(Privilege::GuestConsole.on(guest))?;
            // A rule that hides a guest also hides its console.
            self.require(Privilege::GuestAudit.on(guest))?;
        }
        if self.has_host_access.load(Ordering::Relaxed) {
            self.require_host_access()?;
        }
        Ok(())
    }

    /// Runs the console, or forwards it to `other`. Returns the last message for the client.
    async fn run(self, client: DuplexClient, other: Option<OtherNode>) -> Option<Control> {
        match self.open(client, other).await.unwrap_or_else(RelayEnd::Error) {
            RelayEnd::Exit(code) => Some(Control::Exit { code }),
            RelayEnd::Error(error) => Some(Control::Error(error)),
            RelayEnd::Client(SocketError::Protocol(error)) => {
                Some(Control::Error(bad_request(error)))
            }
            RelayEnd::Client(_) | RelayEnd::Upstream(_) => None,
        }
    }

    /// Waits for the client's request, and then relays the console until it ends.
    async fn open(
        &self,
        mut client: DuplexClient,
        other: Option<OtherNode>,
    ) -> ApiResult<RelayEnd> {
        let request = read_request(&mut client).await?;
        self.authorize()?;
        if let Some(other) = other {
            return self.forward(client, other, request).await;
        }

        let socket = client.socket.clone();
        let end = self.open_here(client, request).await;
        // A client that followed the VM would run its command twice.
        if let Some(node) = self.migrated_to()
            && !self.uses_guest_agent()
            && !matches!(end, Ok(RelayEnd::Client(_)))
        {
            socket.send(Control::Moved { node: node.to_string() }).await;
        }
        end
    }

    /// Returns the node to which the guest has just migrated.
    fn migrated_to(&self) -> Option<NodeId> {
        let guest = self.guest.as_ref().filter(|guest| guest.engine == Engine::Libvirt)?;
        self.agent.vms.departure(&guest.key.parse().ok()?)
    }

    async fn forward(
        &self,
        client: DuplexClient,
        other: OtherNode,
        request: ConsoleRequest,
    ) -> ApiResult<RelayEnd> {
        let Self { agent, caller, .. } = self;
        let node = self.node_id.clone();
        let name = other.name.clone();
        let upstream = match self.guest.clone() {
            Some(GuestKey { engine, key }) if self.uses_guest_agent() => {
                let operation = OpenGuestAgent { node, engine, key };
                agent.open_duplex(caller, other, &operation, Traffic::Interactive).await?
            }
            Some(GuestKey { engine, key }) => {
                let operation = OpenGuestConsole { node, engine, key };
                agent.open_duplex(caller, other, &operation, Traffic::Interactive).await?
            }
            None => {
                let operation = OpenNodeShell { node };
                agent.open_duplex(caller, other, &operation, Traffic::Interactive).await?
            }
        };
        upstream.send(Control::Open(request)).await;
        match self.relay(client, upstream, None, pending()).await? {
            RelayEnd::Upstream(error) => Err(ApiError::new(
                ErrorCode::NodeUnreachable,
                format!("the console was cut off from {name}: {error}"),
            )
            .hint("`peerage node list` shows the last known state of each node")),
            end => Ok(end),
        }
    }

    async fn open_here(
        &self,
        client: DuplexClient,
        request: ConsoleRequest,
    ) -> ApiResult<RelayEnd> {
        let agent = &self.agent;
        let has_command = !request.command.is_empty() || request.file.is_some();
        // The command is not recorded, since it can contain a secret.
        let (record, target) = match &self.guest {
            Some(key) if self.uses_guest_agent() => {
                let (name, guest, configured_path) = agent.guests.find_guest_agent(key).await?;
                let action = match request.file {
                    Some(FileTransfer::Read { .. }) => "guest.download",
                    Some(FileTransfer::Write { .. }) => "guest.upload",
                    None => "guest.exec",
                };
                let record =
                    TaskRecord::new(action, &name, format!("guest/{}/{}", key.engine, key.key));
                (record, ConsoleTarget::GuestAgent { guest, configured_path })
            }
            Some(guest) => {
                // A console that follows a fast migration can arrive before this node lists the VM.
                if guest.engine == Engine::Libvirt && self.migrated_to().is_none() {
                    agent.guests.wait_until_listed(guest).await;
                }
                let may_access_host = self.require_host_access().is_ok();
                let (name, target) =
                    agent.guests.find_console(guest, request.console, may_access_host).await?;
                let action = if has_command { "guest.exec" } else { "guest.console" };
                let subject = format!("guest/{}/{}", guest.engine, guest.key);
                (TaskRecord::new(action, &name, subject), target)
            }
            None => {
                let action = if has_command { "node.exec" } else { "node.shell" };
                let subject = format!("node/{}", self.node_id);
                (TaskRecord::new(action, &agent.node.name(), subject), ConsoleTarget::Host)
            }
        };

        let record = record.by(&agent.caller_label(&self.caller));
        let spec = JobSpec::cancellable(record, self.privilege, CANCEL_EFFECT);
        let job = agent.jobs().begin(spec.owned_by(&self.caller));

        let session = async {
            let socket = match agent.guests.helper().open_console(target, request).await {
                Ok(socket) => socket,
                Err(error) if self.uses_guest_agent() => return Err(guest_agent_error(error)),
                Err(error) => return Err(console_error(error)),
            };
            let upstream = MessageSocket::new(socket, Role::Client).await;
            match self.relay(client, upstream, Some(job.id()), job.cancelled()).await? {
                RelayEnd::Upstream(_) => {
                    Err(failed_error("the console's process has ended unexpectedly")
                        .hint("see `journalctl -u peerage-hands` on its host"))
                }
                end => Ok(end),
            }
        };
        let end = session.await.unwrap_or_else(RelayEnd::Error);

        let (status, text) = task_result(&end, has_command);
        let is_cancelled = job.is_cancelled() && matches!(end, RelayEnd::Error(_));
        job.end(if is_cancelled { TaskStatus::Interrupted } else { status }, &text);
        Ok(end)
    }

    /// Relays until the console ends. Dropping `upstream` hangs up on the guest. Only the console's
    /// own node has a `task_id`, which it tells the client.
    ///
    /// # Errors
    /// The console was cancelled, or the caller may no longer use it.
    async fn relay(
        &self,
        client: DuplexClient,
        upstream: MessageSocket,
        task_id: Option<&str>,
        cancelled: impl Future<Output = ()>,
    ) -> ApiResult<RelayEnd> {
        let on_client_control = |control: &Control| {
            if *control == Control::Activity {
                (client.record_activity)();
            }
        };
        let on_upstream_control = |control: &mut Control| {
            if let Control::Opened { task, host_access } = control {
                self.has_host_access.fetch_or(*host_access, Ordering::Relaxed);
                if let Some(id) = task_id {
                    id.clone_into(task);
                }
            }
        };
        let access_revoked = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.authorize()?;
            }
        };
        let end = tokio::select! {
            end = relay(&client.socket, &upstream, on_client_control, on_upstream_control) => end,
            error = client.interrupted => return Err(error),
            () = cancelled => return Err(refused_error("the console's task was cancelled")),
            error = access_revoked => return error,
        };
        // A client that closes in order can open the same serial port again at once.
        if end == RelayEnd::Client(SocketError::Closed) {
            upstream.close(None).await;
        }
        Ok(end)
    }
}

async fn read_request(client: &mut DuplexClient) -> ApiResult<ConsoleRequest> {
    let first = tokio::select! {
        biased;
        error = &mut client.interrupted => return Err(error),
        first = timeout(OPEN_TIMEOUT, client.socket.receive()) => first,
    };
    match first {
        Ok(Ok(Message::Control(Control::Open(request)))) => {
            request.validate().map(|()| request).map_err(bad_request)
        }
        Ok(Err(error)) => Err(bad_request(error)),
        _ => Err(bad_request(ProtocolError::NotOpened)),
    }
}

fn bad_request(error: impl std::error::Error) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, error.to_string()).hint("see `peerage guide consoles`")
}

/// Returns the status and the output of a console's task. A shell's exit code is only that of its
/// last command, so it is no failure.
fn task_result(end: &RelayEnd, has_command: bool) -> (TaskStatus, String) {
    match end {
        RelayEnd::Exit(Some(code)) => {
            let status =
                if has_command && *code != 0 { TaskStatus::Failed } else { TaskStatus::Ok };
            (status, format!("it has ended with exit code {code}"))
        }
        RelayEnd::Exit(None) => (TaskStatus::Ok, "the engine has closed the console".to_owned()),
        RelayEnd::Error(error) => (TaskStatus::Failed, error.message.clone()),
        RelayEnd::Client(SocketError::Closed) if !has_command => {
            (TaskStatus::Ok, "the user has closed the console".to_owned())
        }
        RelayEnd::Client(error) | RelayEnd::Upstream(error) => {
            (TaskStatus::Interrupted, error.to_string())
        }
    }
}
