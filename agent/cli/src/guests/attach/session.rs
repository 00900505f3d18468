//! The client's end of a console.

use std::future::pending;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::consoles::{Channel, ConsoleRequest};
use peerage_api::{ApiError, ErrorCode};
use peerage_console::{Endpoint, MessageSocket, SocketError};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::terminal::{self, RawMode};

/// The signals whose default action would leave the terminal in raw mode.
const FATAL_SIGNALS: [Signal; 7] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::ALARM,
    Signal::USR1,
    Signal::USR2,
];

/// How long a user who disconnects waits for the other end to confirm it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct SessionOptions {
    pub(super) reads_stdin: bool,
    pub(super) is_raw: bool,
    /// A serial console never ends by itself, so it ends with the reader of its output.
    pub(super) is_serial: bool,
    pub(super) escape: Option<u8>,
}

pub(super) enum SessionEnd {
    /// The console has ended, with its command's exit code.
    Exit(Option<u8>),
    /// The guest has migrated to the node with this ID.
    Moved(String),
    /// The user has pressed the escape key.
    Escape,
    /// This process has received a signal, or its output was closed.
    Signal(i32),
}

/// Standard input, which outlasts a session if its guest migrates. Its thread starts at the first use.
#[derive(Default)]
pub(super) struct Input(Option<(mpsc::Receiver<io::Result<Bytes>>, oneshot::Receiver<()>)>);

/// Sends the request, and waits until the console is ready. Returns the guest's new node instead, if
/// it has just migrated.
pub(super) async fn open(
    socket: &MessageSocket,
    request: ConsoleRequest,
) -> Result<Option<String>, ApiError> {
    socket.send(Control::Open(request)).await;
    loop {
        match socket.receive().await.map_err(disconnect_error)? {
            Message::Control(Control::Opened { .. }) => return Ok(None),
            Message::Control(Control::Moved { node }) => return Ok(Some(node)),
            Message::Control(Control::Error(error)) => return Err(error),
            _ => {}
        }
    }
}

/// Connects the standard streams to an open console until it ends.
pub(super) async fn run(
    socket: &MessageSocket,
    options: SessionOptions,
    Input(stdin): &mut Input,
) -> Result<SessionEnd, ApiError> {
    // Without raw mode, signals keep their disposition, as under nohup.
    let fatal = FATAL_SIGNALS
        .iter()
        .filter(|_| options.is_raw)
        .map(|number| signal(SignalKind::from_raw(number.as_raw())));
    let mut fatal = fatal.collect::<io::Result<Vec<_>>>().map_err(setup_error)?;
    let mut resizes = signal(SignalKind::window_change()).map_err(setup_error)?;
    let mut raw_mode = options.is_raw.then(RawMode::enter).transpose().map_err(setup_error)?;

    let endpoint = Endpoint::new(socket);
    let (stdin, escaped) = stdin.get_or_insert_with(|| {
        let (escape, escaped) = oneshot::channel();
        (
            if options.reads_stdin {
                terminal::read_stdin(options.escape, escape)
            } else {
                mpsc::channel(1).1
            },
            escaped,
        )
    });
    let can_escape = !escaped.is_terminated();
    let input = async {
        while let Some(data) = stdin.recv().await {
            endpoint
                .write(Channel::Main, data.map_err(|error| io_error("cannot read stdin", &error))?)
                .await;
        }
        socket.send(Control::Eof).await;
        pending().await
    };
    let resizing = async {
        loop {
            // The first message covers a resize while the console was being opened.
            socket.send(Control::Resize(terminal::size())).await;
            resizes.recv().await;
        }
    };
    let signalled =
        async { select_all(fatal.iter_mut().map(|signal| Box::pin(signal.recv()))).await.1 };
    let end = tokio::select! {
        biased;
        index = signalled, if options.is_raw => Ok(SessionEnd::Signal(FATAL_SIGNALS[index].as_raw())),
        never = resizing => never,
        error = input => error,
        Ok(()) = escaped, if can_escape => Ok(SessionEnd::Escape),
        end = receive_output(socket, &endpoint) => end,
        () = terminal::stdout_closed(), if options.is_serial => Ok(SessionEnd::Signal(Signal::PIPE.as_raw())),
    };
    if let (Some(raw_mode), Ok(SessionEnd::Exit(Some(..128)) | SessionEnd::Moved(_))) =
        (&mut raw_mode, &end)
    {
        raw_mode.is_cut_off = false;
    }
    drop(raw_mode);
    let _ = timeout(CLOSE_TIMEOUT, socket.close(None)).await;
    end
}

fn setup_error(error: io::Error) -> ApiError {
    io_error("cannot set up the terminal", &error)
}

/// Writes all output, and then returns how the console has ended.
async fn receive_output(
    socket: &MessageSocket,
    endpoint: &Endpoint<'_>,
) -> Result<SessionEnd, ApiError> {
    let (queue, written) = terminal::write_output();
    let receiving = async {
        let end = loop {
            match endpoint.next_control().await {
                Ok(Control::Exit { code }) => break Ok(SessionEnd::Exit(code)),
                Ok(Control::Moved { node }) => break Ok(SessionEnd::Moved(node)),
                Ok(Control::Error(error)) => break Err(error),
                Ok(_) => {}
                Err(error) => break Err(disconnect_error(error)),
            }
        };
        endpoint.end_data();
        let _ = timeout(CLOSE_TIMEOUT, socket.close(None)).await;
        Ok(end)
    };
    let queueing = async move {
        while let Some(output) = endpoint.read().await {
            let _ = queue.send(output).await;
        }
        Ok(())
    };
    match tokio::try_join!(receiving, queueing, async { written.await.map_err(io::Error::other)? })
    {
        Ok((end, (), ())) => end,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(SessionEnd::Signal(Signal::PIPE.as_raw()))
        }
        Err(error) => Err(io_error("cannot write", &error)),
    }
}

fn io_error(action: &str, error: &io::Error) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("{action}: {error}"))
}

fn disconnect_error(error: SocketError) -> ApiError {
    ApiError::new(
        ErrorCode::Unreachable,
        format!("the console was cut off from the agent: {error}"),
    )
    .hint("check the agent with `peerage status`, or connect from another node")
}
