//! End-to-end tests of the CLI, its client, HTTP and the socket against real in-process agents,
//! with in-memory disks and a loopback network.

mod access;
mod agent;
mod allowlist;
mod calls;
mod certs;
mod cluster;
mod commands;
mod contract;
mod example;
mod following;
mod guide;
mod https;
mod import_proxmox;
mod input;
mod networks;
mod objects;
mod over_http;
mod settings;
mod web;

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_access::HostUser;
use peerage_api::Exit;
use peerage_cli::{CommandLine, Console, Terminal};

use crate::daemon::{BACKUPS, open_allowlist};

/// Timeout for every wait in these tests.
const DEADLINE: Duration = Duration::from_secs(60);

/// The output and exit code of a command.
#[derive(Debug)]
struct CliOutput {
    exit: Exit,
    out: String,
    err: String,
}

impl CliOutput {
    fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

async fn run_cli_on_socket(
    socket: &Path,
    arguments: &[&str],
    input: &str,
    terminal: Terminal,
) -> CliOutput {
    let line = std::iter::once("peerage").chain(arguments.iter().copied()).map(Into::into);
    let line = CommandLine::read(line).unwrap_or_else(|exit| panic!("{arguments:?}: {exit:?}"));
    let out = SharedBuffer::default();
    let err = SharedBuffer::default();
    let input = Box::new(io::Cursor::new(input.to_owned()));
    let mut console =
        Console::new(line.json, Box::new(out.clone()), Box::new(err.clone()), input, terminal);
    let command = line.command.expect("a command");
    let client =
        peerage_cli::Client::new(socket).through(line.through.as_deref()).with_backups(BACKUPS);
    let running =
        peerage_cli::run_command(command, client.with_allowlist(open_allowlist), &mut console);
    let exit = tokio::time::timeout(DEADLINE, running).await.expect("it ends in time");
    CliOutput { exit, out: out.text(), err: err.text() }
}

/// A shared output buffer that can be read while it is being written.
#[derive(Debug, Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl SharedBuffer {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An HTTP response.
#[derive(Debug)]
struct Reply {
    status: u16,
    head: String,
    body: String,
}

impl Reply {
    fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

fn build_http_request(line: &str, headers: &[&str], body: &str) -> Vec<u8> {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    format!(
        "{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    )
    .into_bytes()
}

fn send_and_read_reply(mut stream: UnixStream, request: &[u8]) -> Reply {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    parse_reply(&answer)
}

/// Parses an HTTP response.
fn parse_reply(answer: &[u8]) -> Reply {
    let (head, body) = split_bytes(answer, b"\r\n\r\n").unwrap_or((answer, &[]));
    let head = String::from_utf8_lossy(head);
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    // Lowercase only the header names, because values such as session tickets are case-sensitive.
    let lines = head.lines().map(|line| match line.split_once(':') {
        Some((name, value)) => format!("{}:{value}", name.to_ascii_lowercase()),
        None => line.to_owned(),
    });
    let head = lines.collect::<Vec<_>>().join("\n");
    let body = if head.contains("transfer-encoding: chunked") {
        decode_chunked_body(body)
    } else {
        body.into()
    };
    // Decode lossily, because the body of a download can be binary.
    let body = String::from_utf8_lossy(&body).into_owned();
    Reply { status: status.unwrap_or_else(|| panic!("no status in {head:?}")), head, body }
}

/// Decodes a chunked body (RFC 9112, section 7.1). A chunk can end within a character.
fn decode_chunked_body(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some((size, rest)) = split_bytes(chunks, b"\r\n") {
        let size = usize::from_str_radix(&String::from_utf8_lossy(size), 16)
            .expect("a chunk begins with its size");
        body.extend_from_slice(&rest[..size]);
        chunks = &rest[size + 2..];
    }
    body
}

fn split_bytes<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

/// Returns the username under which an agent sees the user who runs the tests.
fn current_username() -> String {
    let uid = rustix::process::geteuid().as_raw();
    HostUser::of(uid).map_or_else(|| format!("uid {uid}"), |user| user.name)
}

/// Polls until the condition holds.
async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, poll).await.unwrap_or_else(|_| panic!("never: {description}"));
}

/// Switches the test to virtual time, which passes only while all tasks wait.
///
/// tokio advances a paused clock to the next timer even if a socket has become readable. A timer
/// that fires every millisecond keeps timeouts from overtaking the data. The clock stands still
/// while a blocking task runs, so a request that waits for a timer must not be sent from one.
fn use_virtual_time() {
    tokio::time::pause();
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}
