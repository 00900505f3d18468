//! The client's end of a console: [`open`] waits until it is ready, and [`run`] then passes input,
//! output and resizes until it ends.

use std::future::pending;
use std::io;
use std::time::Duration;

use futures_util::future::select_all;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::consoles::{Channel, ConsoleRequest};
use peerage_api::{ApiError, ErrorCode};
use peerage_console::{Endpoint, MessageSocket, SocketError};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::terminal::{self, RawMode, StdinReader};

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
pub(super) struct Input(Option<StdinReader>);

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
    let mut fatal_signals = Vec::new();
    if options.is_raw {
        for number in FATAL_SIGNALS {
            fatal_signals.push(signal(SignalKind::from_raw(number.as_raw())).map_err(setup_error)?);
        }
    }
    let mut resizes = signal(SignalKind::window_change()).map_err(setup_error)?;
    let mut raw_mode = options.is_raw.then(RawMode::enter).transpose().map_err(setup_error)?;

    let endpoint = Endpoint::new(socket);
    let StdinReader { chunks, escape_pressed } = stdin.get_or_insert_with(|| {
        if options.reads_stdin { StdinReader::spawn(options.escape) } else { StdinReader::empty() }
    });
    // A receiver that has completed in an earlier session must not be polled again.
    let can_escape = !escape_pressed.is_terminated();
    let send_input = async {
        while let Some(chunk) = chunks.recv().await {
            let data = chunk.map_err(|error| io_error("cannot read stdin", &error))?;
            endpoint.write(Channel::Main, data).await;
        }
        socket.send(Control::Eof).await;
        pending().await
    };
    let send_resizes = async {
        loop {
            // The first message covers a resize while the console was being opened.
            socket.send(Control::Resize(terminal::size())).await;
            resizes.recv().await;
        }
    };
    let fatal_signal = async {
        let arrivals = fatal_signals.iter_mut().map(|signal| Box::pin(signal.recv()));
        let (_, index, _) = select_all(arrivals).await;
        FATAL_SIGNALS[index].as_raw()
    };
    let end = tokio::select! {
        biased;
        number = fatal_signal, if options.is_raw => Ok(SessionEnd::Signal(number)),
        never = send_resizes => never,
        stdin_failure = send_input => stdin_failure,
        Ok(()) = escape_pressed, if can_escape => Ok(SessionEnd::Escape),
        end = receive_output(socket, &endpoint) => end,
        () = terminal::stdout_closed(), if options.is_serial => Ok(SessionEnd::Signal(Signal::PIPE.as_raw())),
    };

    // An exit code from 128 on means that a signal has ended the program.
    let is_clean_end = matches!(end, Ok(SessionEnd::Exit(Some(..128)) | SessionEnd::Moved(_)));
    if is_clean_end && let Some(raw_mode) = &mut raw_mode {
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
    let (queue, write_result) = terminal::write_output();
    // The outcome of the console is wrapped in `Ok`, so that only a failed write ends the join early.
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
    let writing = async { write_result.await.map_err(io::Error::other)? };
    match tokio::try_join!(receiving, queueing, writing) {
        Ok((end, (), ())) => end,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(SessionEnd::Signal(Signal::PIPE.as_raw()))
        }
        Err(error) => Err(io_error("cannot write", &error)),
    }
}

pub(super) fn io_error(action: &str, error: &io::Error) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("{action}: {error}"))
}

pub(super) fn disconnect_error(error: SocketError) -> ApiError {
    ApiError::new(
        ErrorCode::Unreachable,
        format!("the console was cut off from the agent: {error}"),
    )
    .hint("check the agent with `peerage status`, or connect from another node")
}
