//! `peerage guest console`, `guest exec` and `node shell`.
//!
//! Each opens a console over a WebSocket. `session` connects that to the standard streams, which
//! `terminal` reads and writes. If the guest migrates, the console is opened again on its new node.

pub(super) mod copy;
mod escape;
mod session;
mod terminal;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use peerage_api::duplex::Duplex;
use peerage_api::guests::Guest;
use peerage_api::guests::consoles::{
    ConsoleKind, ConsoleRequest, OpenGuestConsole, OpenNodeShell, console_error,
};
use peerage_api::guests::guest_agent::{OpenGuestAgent, uses_guest_agent};
use peerage_api::{ApiError, Operation};
use tokio::time::sleep;

use self::escape::EscapeKey;
use self::session::{Input, SessionEnd, SessionOptions};
use super::selector::usage_error;
use crate::completion::{guest_completer, node_completer};
use crate::{CliResult, Client, Console};

/// The exit code if a command's own is unknown, as in ssh. Our usual codes could be the command's.
const EXIT_UNKNOWN: i32 = 255;

/// As in a shell, the exit code after a signal is this plus the number of the signal.
const EXIT_SIGNAL_BASE: i32 = 128;

/// The pause before a console follows its VM, so that two nodes that name each other cause no busy loop.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct ConsoleArgs {
    /// The guest, as [NODE/][ENGINE:]NAME
    #[arg(add = guest_completer())]
    pub(crate) guest: String,
    /// Take a libvirt VM's serial console over from another session
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    escape: EscapeArgs,
}

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// The guest, as [NODE/][ENGINE:]NAME
    #[arg(add = guest_completer())]
    pub(crate) guest: String,
    /// The program and its arguments, which no shell interprets
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
    #[command(flatten)]
    streams: StreamArgs,
}

#[derive(Debug, Args)]
pub struct ShellArgs {
    /// The node's name, id or id prefix
    #[arg(add = node_completer())]
    node: String,
    /// A program to run instead of the shell, and its arguments
    #[arg(trailing_var_arg = true)]
    command: Vec<String>,
    #[command(flatten)]
    streams: StreamArgs,
}

#[derive(Debug, Args)]
struct StreamArgs {
    /// Give the command a terminal, except in a VM; its stderr then goes to stdout
    #[arg(long, short)]
    tty: bool,
    /// Do not read stdin, as in a loop that reads it
    #[arg(long, short)]
    no_stdin: bool,
    /// Pass stdin, which is the default
    #[arg(long, short, hide = true, conflicts_with = "no_stdin")]
    interactive: bool,
    #[command(flatten)]
    escape: EscapeArgs,
}

#[derive(Debug, Args)]
struct EscapeArgs {
    /// The key that disconnects a terminal, such as ctrl-o, or none
    #[arg(long, short, value_name = "KEY", default_value = "ctrl-]")]
    escape: EscapeKey,
}

pub(crate) async fn attach_to_guest(
    guest: Guest,
    args: ConsoleArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let has_serial = ConsoleKind::Serial.check_offered(guest.engine, guest.kind).is_ok();
    let kind = if has_serial { ConsoleKind::Serial } else { ConsoleKind::Shell };
    let request = ConsoleRequest { console: kind, force: args.force, ..ConsoleRequest::default() };
    let streams =
        StreamArgs { tty: false, no_stdin: false, interactive: true, escape: args.escape };
    let operation = operation_for(&guest, kind)?;
    let end = attach(&operation, &guest.full_name(), request, streams, client, console).await?;
    exit_after(Ok(end), console)
}

/// Takes the result of looking the guest up, because that error also has [`EXIT_UNKNOWN`].
pub(crate) async fn exec_in_guest(
    guest: Result<Guest, ApiError>,
    args: ExecArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = ConsoleRequest { command: args.command, ..ConsoleRequest::default() };
    let running = async {
        let guest = guest?;
        if uses_guest_agent(guest.engine) {
            let request = ConsoleRequest { keyboard: io::stdin().is_terminal(), ..request };
            return attach(
                &agent_of(&guest),
                &guest.full_name(),
                request,
                args.streams,
                client,
                console,
            )
            .await;
        }
        let operation = operation_for(&guest, request.console)?;
        attach(&operation, &guest.full_name(), request, args.streams, client, console).await
    };
    exit_after(running.await, console)
}

pub(crate) async fn open_node_shell(
    args: ShellArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let operation = OpenNodeShell { node: args.node };
    let has_command = !args.command.is_empty();
    let request = ConsoleRequest { command: args.command, ..ConsoleRequest::default() };
    match attach(&operation, &operation.node, request, args.streams, client, console).await {
        // Only the exit code of a command can be confused with our usual codes.
        Err(error) if !has_command => Err(error.into()),
        end => exit_after(end, console),
    }
}

fn operation_for(guest: &Guest, kind: ConsoleKind) -> Result<OpenGuestConsole, ApiError> {
    kind.check_offered(guest.engine, guest.kind).map_err(console_error)?;
    Ok(OpenGuestConsole {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
    })
}

fn agent_of(guest: &Guest) -> OpenGuestAgent {
    OpenGuestAgent { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() }
}

/// The request that opens a console.
trait ConsoleOperation: Operation<Answer = Duplex> + Clone {
    fn set_node(&mut self, node: String);
}

impl ConsoleOperation for OpenGuestConsole {
    fn set_node(&mut self, node: String) {
        self.node = node;
    }
}

impl ConsoleOperation for OpenGuestAgent {
    fn set_node(&mut self, node: String) {
        self.node = node;
    }
}

impl ConsoleOperation for OpenNodeShell {
    fn set_node(&mut self, node: String) {
        self.node = node;
    }
}

/// Runs a session, also on the nodes that its guest migrates to, and returns the exit code of this process.
async fn attach(
    operation: &impl ConsoleOperation,
    name: &str,
    mut request: ConsoleRequest,
    args: StreamArgs,
    client: &Client,
    console: &mut Console,
) -> Result<i32, ApiError> {
    let has_keyboard = !args.no_stdin && io::stdin().is_terminal();
    let has_command = !request.command.is_empty();
    if args.tty || (has_keyboard && !has_command) {
        request.terminal = Some(terminal::size());
        request.term = std::env::var("TERM").ok();
    }
    request.validate().map_err(usage_error)?;
    let is_raw = has_keyboard && request.terminal.is_some();
    let options = SessionOptions {
        reads_stdin: !args.no_stdin,
        is_raw,
        is_serial: request.console == ConsoleKind::Serial,
        escape: if is_raw { args.escape.escape.byte() } else { None },
    };

    let mut operation = operation.clone();
    let mut input = Input::default();
    let mut has_greeted = false;
    loop {
        // The operation names its node, so `--node` has nothing to add.
        let socket = client.clone().through(None).open_duplex(&operation).await?;
        let opening = session::open(&socket, request.clone());
        let new_node = console.with_progress(&format!("connecting to {name}"), opening).await?;
        if new_node.is_none() && is_raw && !has_command {
            if has_greeted {
                console.print_info("the VM has migrated, and the console has followed it");
            } else {
                console.print_info(greeting(name, args.escape.escape, options));
            }
            has_greeted = true;
        }

        let end = match new_node {
            Some(node) => SessionEnd::Moved(node),
            None => session::run(&socket, options, &mut input).await?,
        };
        let notice = match end {
            SessionEnd::Moved(node) => {
                operation.set_node(node);
                sleep(RECONNECT_DELAY).await;
                continue;
            }
            SessionEnd::Exit(Some(code)) => return Ok(code.into()),
            SessionEnd::Signal(number) => return Ok(EXIT_SIGNAL_BASE + number),
            SessionEnd::Exit(None) => {
                "the console was closed: the VM has stopped, or another session has taken it over"
            }
            SessionEnd::Escape => &format!("disconnected from {name}"),
        };
        console.print_info(notice);
        return Ok(if has_command { EXIT_UNKNOWN } else { 0 });
    }
}

fn greeting(name: &str, escape_key: EscapeKey, options: SessionOptions) -> String {
    let escape = options.escape.map(|_| format!("; {} disconnects", escape_key));
    let prompt = if options.is_serial { "; press Enter if there is no prompt" } else { "" };
    format!("connected to {name}{}{prompt}", escape.unwrap_or_default())
}

/// Ends the process, because [`Exit`](peerage_api::Exit) cannot hold a command's exit code.
fn exit_after(end: Result<i32, ApiError>, console: &mut Console) -> ! {
    std::process::exit(end.unwrap_or_else(|error| {
        let _ = console.report_outcome(Err(error.into()));
        EXIT_UNKNOWN
    }))
}
