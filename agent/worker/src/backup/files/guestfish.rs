//! A client for guestfish(1), which reads commands from its standard input.
//!
//! guestfish does not delimit its output, so each command is followed by the `echo` of a random
//! marker, which the guest cannot know. A command has failed if it has printed an error by then.

use std::io::{ErrorKind, Read as _, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peerage_guest::vm::{VmError, VmErrorKind, printable};
use peerage_vm::{Result, fail};

use super::BUFFER_BYTES;
use crate::channel::Channel;
use crate::error::AtPath as _;

pub(super) const PROGRAM: &str = "guestfish";

/// How long a command may print nothing. In emulation, the appliance takes minutes to boot.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// guestfish reads a line into 8 KiB, and would take the rest for another command.
const LINE_BYTES_MAX: usize = 8000;

/// The most output that is kept of a command. The guest decides how much there is.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// The command that only checks the appliance.
const PING: &str = "ping-daemon";

pub(super) struct Guestfish {
    channel: Arc<Channel>,
    stdio: UnixStream,
    stderr: UnixStream,
    marker: String,
    buffer: Vec<u8>,
}

impl Guestfish {
    pub(super) fn new(
        channel: &Arc<Channel>,
        stdio: UnixStream,
        stderr: UnixStream,
    ) -> Result<Self> {
        stdio.set_read_timeout(Some(CANCEL_INTERVAL)).at(PROGRAM)?;
        stderr.set_nonblocking(true).at(PROGRAM)?;
        let marker = format!("{:032x}\n", rand::random::<u128>());
        Ok(Self { channel: channel.clone(), stdio, stderr, marker, buffer: vec![0; BUFFER_BYTES] })
    }

    /// Runs a command, and returns its output without the last line feed.
    pub(super) fn call(&mut self, command: &str, arguments: &[&[u8]]) -> Result<Vec<u8>> {
        let mut output = Vec::new();
        self.stream(command, arguments, &mut |data| {
            if output.len() < OUTPUT_BYTES_MAX {
                output.extend(data);
            }
            Ok(())
        })?;
        output.pop_if(|byte| *byte == b'\n');
        Ok(output)
    }

    /// Runs a command, and passes its output to `on_output`, whose errors must be fatal.
    pub(super) fn stream(
        &mut self,
        command: &str,
        arguments: &[&[u8]],
        on_output: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let line = command_line(command, arguments);
        if line.len() > LINE_BYTES_MAX {
            fail!(Refused, "this path cannot be read by itself: download a folder above it");
        }
        let script = [&line[..], b"\necho ", self.marker.as_bytes()].concat();
        if self.stdio.write_all(&script).is_err() {
            return Err(self.failure());
        }
        self.read_to_marker(on_output)?;

        let Some(printed) = self.take_errors() else { return Ok(()) };
        let kind = if command == PING || self.call(PING, &[]).is_err() {
            VmErrorKind::Failed
        } else if printed.ends_with("No such file or directory")
            || printed.ends_with("Not a directory")
        {
            VmErrorKind::NotFound
        } else {
            VmErrorKind::Refused
        };
        Err(unreadable(kind, &printed))
    }

    fn read_to_marker(&mut self, on_output: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let mut pending = Vec::new();
        let mut last_output = Instant::now();
        loop {
            self.channel.check_cancelled()?;
            match self.stdio.read(&mut self.buffer) {
                Ok(length @ 1..) => pending.extend(&self.buffer[..length]),
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
                        && last_output.elapsed() < SILENCE_TIMEOUT =>
                {
                    continue;
                }
                _ => return Err(self.failure()),
            }

            // Nothing follows the marker, so only the last bytes can belong to it.
            let data_bytes = pending.len().saturating_sub(self.marker.len());
            on_output(&pending[..data_bytes])?;
            pending.drain(..data_bytes);
            if pending == self.marker.as_bytes() {
                return Ok(());
            }
            last_output = Instant::now();
        }
    }

    /// Returns the errors that were printed since the last call.
    fn take_errors(&mut self) -> Option<String> {
        let mut bytes = Vec::new();
        // This ends with `WouldBlock`, and keeps what it has read.
        let _ = self.stderr.read_to_end(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        let mut errors = Vec::new();
        for line in text.lines().filter(|line| !is_warning(line)) {
            errors.push(line.split_once("libguestfs: error: ").map_or(line, |(_, why)| why));
        }
        if errors.is_empty() { None } else { Some(errors.join(" ")) }
    }

    fn failure(&mut self) -> VmError {
        match self.take_errors() {
            Some(printed) => unreadable(VmErrorKind::Failed, &printed),
            None => VmErrorKind::Failed
                .error("guestfish has stopped answering: check the node's journal"),
        }
    }
}

/// An error can quote a file name, and so contain anything.
fn is_warning(line: &str) -> bool {
    line.contains("libguestfs: warning: ") && !line.contains("libguestfs: error: ")
}

fn unreadable(kind: VmErrorKind, printed: &str) -> VmError {
    kind.error(format_args!("guestfish cannot read the backup: {why}", why = printable(printed)))
}

/// Puts the quoted `arguments` in place of the words `%` in `command`. The leading hyphen keeps
/// guestfish running after an error.
pub(super) fn command_line(command: &str, arguments: &[&[u8]]) -> Vec<u8> {
    let mut line = vec![b'-'];
    for (position, part) in command.split('%').enumerate() {
        line.extend(part.as_bytes());
        let Some(argument) = arguments.get(position) else { continue };
        line.push(b'"');
        for &byte in *argument {
            if byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"/._- ".contains(&byte) {
                line.push(byte);
            } else {
                line.extend(format!(r"\x{byte:02x}").as_bytes());
            }
        }
        line.push(b'"');
    }
    line
}
