//! A small, strict, blocking HTTP/1.1 client for the agent's Unix socket.
//!
//! It is deliberately independent of the agent's own client, so that the two cannot share a bug.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;

/// Prefix of all API paths.
const ROOT: &str = "/api/v1/";

/// Timeout for a response. It is long because a join request can wait for several unresponsive
/// nodes before it returns.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum response size, in bytes. A larger one is a bug in the agent.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A failed API request.
#[derive(Debug, Clone)]
pub enum RequestFailure {
    /// The connection failed or broke.
    Unreachable(String),
    /// The agent returned an error response.
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error code.
        code: String,
        /// The error message, followed by the hint.
        message: String,
    },
}

impl RequestFailure {
    /// Returns the error code, or an empty string if the agent was unreachable.
    pub fn code(&self) -> &str {
        match self {
            Self::Unreachable(_) => "",
            Self::Refused { code, .. } => code,
        }
    }

    /// Asserts that the error text contains each of `substrings`, ignoring case.
    ///
    /// # Panics
    /// If one is missing.
    #[track_caller]
    pub fn assert_contains(&self, substrings: &[&str]) -> &Self {
        let text = self.to_string().to_lowercase();
        for word in substrings {
            assert!(text.contains(&word.to_lowercase()), "{word:?} is not in {text:?}");
        }
        self
    }
}

impl fmt::Display for RequestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) => write!(f, "no answer: {why}"),
            Self::Refused { status, code, message } => write!(f, "{status} {code}: {message}"),
        }
    }
}

impl From<io::Error> for RequestFailure {
    fn from(error: io::Error) -> Self {
        Self::Unreachable(error.to_string())
    }
}

/// An HTTP response from an agent.
#[derive(Debug, Clone)]
pub struct AgentResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers, by lower-case name.
    pub headers: BTreeMap<String, String>,
    /// The body as JSON, or as a string if it is not JSON; `null` if empty.
    pub body: Value,
}

impl AgentResponse {
    /// Returns the body of a 2xx response, and an error otherwise.
    pub fn into_result(self) -> Result<Value, RequestFailure> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        let text = |field: &str| self.body[field].as_str().unwrap_or_default().to_owned();
        let message = format!("{} {}", text("message"), text("hint"));
        Err(RequestFailure::Refused { status: self.status, code: text("code"), message })
    }
}

/// An API client that opens one connection per request. Paths are relative to the API root unless
/// they start with `/`.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Creates a client for the agent at this socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Sends a GET request.
    pub fn get(&self, path: &str) -> Result<Value, RequestFailure> {
        self.request("GET", path, None)?.into_result()
    }

    /// Sends a POST request.
    pub fn post(&self, path: &str, body: &Value) -> Result<Value, RequestFailure> {
        self.request("POST", path, Some(body))?.into_result()
    }

    /// Sends a PATCH request.
    pub fn patch(&self, path: &str, body: &Value) -> Result<Value, RequestFailure> {
        self.request("PATCH", path, Some(body))?.into_result()
    }

    /// Sends a DELETE request.
    pub fn delete(&self, path: &str) -> Result<Value, RequestFailure> {
        self.request("DELETE", path, None)?.into_result()
    }

    /// Sends a request and returns the full response, whatever its status.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> io::Result<AgentResponse> {
        Connection::open(&self.socket)?.request(method, path, body, &[])
    }

    /// Sends a request with extra headers and returns the full response, whatever its status.
    pub fn request_with_headers(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        headers: &[(&str, &str)],
    ) -> io::Result<AgentResponse> {
        Connection::open(&self.socket)?.request(method, path, body, headers)
    }

    /// Opens an event stream, resuming after the event ID `after` if given.
    pub fn open_event_stream(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> Result<Events, RequestFailure> {
        let mut connection = Connection::open(&self.socket)?;
        let mut headers = vec![("Accept", "text/event-stream")];
        headers.extend(after.map(|id| ("Last-Event-ID", id)));
        connection.send_request("GET", path, None, &headers)?;
        let (status, headers) = connection.read_head()?;
        if status != 200 {
            let body = connection.read_body(&headers)?;
            return Err(AgentResponse { status, headers, body }
                .into_result()
                .expect_err("it is not 200"));
        }
        let chunked = headers.get("transfer-encoding").is_some_and(|coding| coding == "chunked");
        Ok(Events { connection, chunked, pending: Vec::new(), has_ended: false })
    }
}

/// A keep-alive connection for sequential requests.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<UnixStream>,
}

impl Connection {
    /// Connects to the agent at this socket.
    pub fn open(socket: &Path) -> io::Result<Self> {
        Self::from_stream(UnixStream::connect(socket)?)
    }

    /// Wraps an open stream.
    ///
    /// # Errors
    /// If the read timeout cannot be set.
    pub fn from_stream(stream: UnixStream) -> io::Result<Self> {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends a request and waits for the response.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        headers: &[(&str, &str)],
    ) -> io::Result<AgentResponse> {
        self.send_request(method, path, body, headers)?;
        self.read_response()
    }

    /// Reads the response to a request that was already sent.
    ///
    /// # Errors
    /// If the response is truncated or is not HTTP.
    pub fn read_response(&mut self) -> io::Result<AgentResponse> {
        let (status, headers) = self.read_head()?;
        let body = self.read_body(&headers)?;
        Ok(AgentResponse { status, headers, body })
    }

    fn send_request(
        &mut self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        headers: &[(&str, &str)],
    ) -> io::Result<()> {
        let root = if path.starts_with('/') { "" } else { ROOT };
        let mut request = format!("{method} {root}{path} HTTP/1.1\r\nHost: peerage\r\n");
        for (name, value) in headers {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
        let body = body.map(Value::to_string).unwrap_or_default();
        if !body.is_empty() {
            request.push_str("Content-Type: application/json\r\n");
            request.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        request.push_str("\r\n");
        request.push_str(&body);
        self.stream.get_mut().write_all(request.as_bytes())
    }

    fn read_head(&mut self) -> io::Result<(u16, BTreeMap<String, String>)> {
        let first = self.read_line()?;
        let status = first.split(' ').nth(1).and_then(|word| word.parse().ok());
        let status = status.ok_or_else(|| malformed_error(&first))?;
        let mut headers = BTreeMap::new();
        loop {
            let line = self.read_line()?;
            if line.is_empty() {
                return Ok((status, headers));
            }
            let (name, value) = line.split_once(':').ok_or_else(|| malformed_error(&line))?;
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
    }

    fn read_body(&mut self, headers: &BTreeMap<String, String>) -> io::Result<Value> {
        let mut bytes = Vec::new();
        if let Some(length) = headers.get("content-length") {
            let length = length.parse().map_err(|_| malformed_error(length))?;
            self.read_bytes_into(length, &mut bytes)?;
        } else if headers.get("transfer-encoding").is_some_and(|coding| coding == "chunked") {
            while let Some(chunk) = self.read_chunk()? {
                bytes.extend(chunk);
            }
        }
        let text = || String::from_utf8_lossy(&bytes).into_owned();
        Ok(match bytes.is_empty() {
            true => Value::Null,
            false => serde_json::from_slice(&bytes).unwrap_or_else(|_| text().into()),
        })
    }

    /// Reads the next chunk, or returns `None` at the end of the body.
    fn read_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let size = self.read_line()?;
        let size = usize::from_str_radix(&size, 16).map_err(|_| malformed_error(&size))?;
        let mut bytes = Vec::new();
        self.read_bytes_into(size, &mut bytes)?;
        self.read_line()?;
        Ok(if size == 0 { None } else { Some(bytes) })
    }

    fn read_bytes_into(&mut self, length: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        if length > RESPONSE_BYTES_MAX {
            return Err(malformed_error("an answer without a bound"));
        }
        let start = bytes.len();
        bytes.resize(start + length, 0);
        self.stream.read_exact(&mut bytes[start..])
    }

    fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }
}

fn malformed_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not HTTP: {what:?}"))
}

/// One server-sent event.
#[derive(Debug, Clone)]
pub struct Event {
    /// The event ID, from which the stream can be resumed.
    pub id: String,
    /// The event data, as JSON.
    pub data: Value,
}

/// A stream of server-sent events.
#[derive(Debug)]
pub struct Events {
    connection: Connection,
    chunked: bool,
    pending: Vec<u8>,
    has_ended: bool,
}

impl Events {
    /// Returns the next event, or `None` on timeout or at the end of the stream.
    ///
    /// Do not call it again after `None`: the stream may be in the middle of an event.
    pub fn next(&mut self, wait: Duration) -> Option<Event> {
        let deadline = Instant::now() + wait;
        loop {
            if let Some(event) = take_event(&mut self.pending) {
                return Some(event);
            }
            let left = deadline.checked_duration_since(Instant::now())?;
            let timeout = Some(left.max(Duration::from_millis(1)));
            self.connection.stream.get_ref().set_read_timeout(timeout).ok()?;
            if self.chunked {
                let chunk = self.connection.read_chunk().ok()?;
                self.has_ended = chunk.is_none();
                self.pending.extend(chunk?);
            } else {
                self.pending.extend(self.connection.read_line().ok()?.bytes());
                self.pending.push(b'\n');
            }
        }
    }

    /// Returns whether [`next`](Self::next) has read the last chunk of the response. This tells the
    /// end of the stream from a timeout.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }
}

/// Removes the first complete event with data from the buffer and returns it.
pub fn take_event(pending: &mut Vec<u8>) -> Option<Event> {
    loop {
        let end = pending.windows(2).position(|pair| pair == b"\n\n")?;
        let block: Vec<u8> = pending.drain(..end + 2).collect();
        let text = String::from_utf8_lossy(&block);
        let field = |name: &str| {
            let lines = text.lines().filter_map(|line| line.strip_prefix(name));
            lines.map(|rest| rest.strip_prefix(' ').unwrap_or(rest)).collect::<Vec<_>>()
        };
        let data = field("data:").join("\n");
        // A block without JSON data, such as a keep-alive comment, is skipped.
        if let Ok(data) = serde_json::from_str(&data) {
            return Some(Event { id: field("id:").concat(), data });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::thread;

    use serde_json::json;

    use super::*;

    #[test]
    fn error_response_has_code_message_and_hint() {
        let text = r#"{"code":"refused","message":"it is used up","hint":"ask for another"}"#;
        let head = format!("HTTP/1.1 409 Conflict\r\nContent-Length: {}\r\n\r\n", text.len());
        let failure = with_mock_response(&format!("{head}{text}"), |client| client.get("members"));
        let failure = failure.unwrap_err();
        assert_eq!(failure.code(), "refused");
        failure.assert_contains(&["used up", "ANOTHER"]);
    }

    #[test]
    fn chunked_response_is_reassembled() {
        let text =
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\n[1,\r\n2\r\n2]\r\n0\r\n\r\n";
        let answer = with_mock_response(text, |client| client.get("members"));
        assert_eq!(answer.unwrap(), json!([1, 2]));
    }

    #[test]
    fn events_are_parsed_across_chunk_boundaries() {
        let parts = [": hello\n\nid: 7\nda", "ta: {\"x\":1}\n\nid: 8\ndata: 2\n", "\n"];
        let chunks = parts.map(|part| format!("{:x}\r\n{part}\r\n", part.len())).concat();
        let text = format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{chunks}");
        let mut events =
            with_mock_response(&text, |client| client.open_event_stream("events", None)).unwrap();
        let wait = crate::wait::SOON;
        let received = [events.next(wait).unwrap(), events.next(wait).unwrap()];
        assert_eq!(
            received.map(|event| (event.id, event.data)),
            [("7".to_owned(), json!({"x": 1})), ("8".to_owned(), json!(2)),]
        );
        assert!(events.next(wait).is_none(), "the stream has ended");
    }

    /// Calls `make_request` with a client of a mock server that responds with the raw HTTP in
    /// `text`.
    fn with_mock_response<T>(text: &str, make_request: impl FnOnce(Client) -> T) -> T {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 1000];
                assert!(stream.read(&mut request).unwrap() > 0);
                stream.write_all(text.as_bytes()).unwrap();
            });
            make_request(Client::new(socket))
        })
    }
}
