//! Logs changes to the host from the processes in which the agent's logger does not work.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;

use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;

/// The socket on which journald accepts messages in the format of syslog (RFC 3164).
const JOURNAL_SOCKET: &str = "/run/systemd/journal/dev-log";

/// Logs to standard error with the priority `notice` (sd-daemon(3)), because the unit of a host task
/// drops lower ones.
pub(crate) fn begin_for_host_task() {
    begin("<5>", io::stderr);
}

/// Logs to the journal what a command such as `peerage setup` changes. Its standard error is the
/// user's terminal.
pub fn begin_for_command() {
    let journal = (|| Journal).with_filter(|event| {
        event.target().starts_with("peerage_helper") || event.target().starts_with("peerage_uplink")
    });
    // The facility is `daemon`, and the priority `info`.
    begin("<30>peerage: ", journal);
}

/// Writes `prefix` before each field, so an event should have only a message.
fn begin(prefix: &'static str, output: impl for<'w> MakeWriter<'w> + Send + Sync + 'static) {
    let fields = debug_fn(move |line, _name, value| write!(line, "{prefix}{value:?}"));
    let builder = tracing_subscriber::fmt().without_time().with_level(false).with_target(false);
    // A log that cannot be written must not disturb the change. An earlier subscriber is kept.
    let _ = builder.log_internal_errors(false).fmt_fields(fields).with_writer(output).try_init();
}

struct Journal;

impl Write for Journal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(line, JOURNAL_SOCKET)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
