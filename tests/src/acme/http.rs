//! Fully buffered HTTP/1.1 messages, which a proxy can inspect and modify.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde_json::Value;

/// Maximum size of a body or a chunk, in bytes.
const BODY_BYTES_MAX: usize = 4 << 20;

/// An HTTP request or response.
#[derive(Debug, Clone)]
pub struct Message {
    first_line: String,
    /// Headers with lowercase names, excluding Content-Length and Transfer-Encoding.
    headers: Vec<(String, String)>,
    /// The message body.
    pub body: String,
}

impl Message {
    /// Creates a request to `localhost`.
    pub fn new_request(method: &str, path: &str, body: &str) -> Self {
        Self::new(format!("{method} {path} HTTP/1.1"), body).with_header("host", "localhost")
    }

    pub(super) fn new_response(status: u16, content_type: &str, body: &str) -> Self {
        Self::new(format!("HTTP/1.1 {status} Reply"), body)
            .with_header("content-type", content_type)
    }

    fn new(first_line: String, body: &str) -> Self {
        Self { first_line, headers: Vec::new(), body: body.to_owned() }
    }

    /// Adds a header. `name` must be lowercase.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Returns the first header with this lowercase name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the status code of a response.
    pub fn status(&self) -> u16 {
        self.path().parse().unwrap_or_default()
    }

    pub(super) fn path(&self) -> &str {
        self.first_line.split(' ').nth(1).unwrap_or_default()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    pub(super) fn is_head(&self) -> bool {
        self.first_line.starts_with("HEAD ")
    }

    /// Sends this request and reads the response.
    pub fn send(&self, stream: &mut (impl Read + Write)) -> io::Result<Self> {
        self.write_to(stream)?;
        Self::read_from(stream, !self.is_head())
    }

    pub(super) fn write_to(&self, stream: &mut impl Write) -> io::Result<()> {
        let Self { first_line, headers, body } = self;
        let headers = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        let (headers, length) = (String::from_iter(headers), body.len());
        let text = format!("{first_line}\r\n{headers}content-length: {length}\r\n\r\n{body}");
        stream.write_all(text.as_bytes())?;
        stream.flush()
    }

    /// Reads one HTTP message. Pipelining is not supported: any bytes of a following message would
    /// be lost.
    pub(super) fn read_from(stream: &mut impl Read, has_body: bool) -> io::Result<Self> {
        let stream = &mut BufReader::new(stream);
        let mut message = Self::new(read_line(stream)?, "");
        let (mut length, mut is_chunked, mut body) = (0, false, Vec::new());
        while let Some((name, value)) = read_line(stream)?.split_once(':') {
            match name.to_lowercase().as_str() {
                "content-length" if has_body => length = parse_size(value, 10)?,
                "transfer-encoding" => is_chunked = has_body,
                "content-length" => {}
                name => message = message.with_header(name, value.trim()),
            }
        }
        body.extend(read_bytes(stream, length)?);
        while is_chunked {
            let length = parse_size(&read_line(stream)?, 16)?;
            body.extend(read_bytes(stream, length)?);
            read_line(stream)?;
            is_chunked = length > 0;
        }
        message.body = String::from_utf8(body).map_err(io::Error::other)?;
        Ok(message)
    }
}

fn parse_size(text: &str, radix: u32) -> io::Result<usize> {
    let size = usize::from_str_radix(text.trim(), radix).ok();
    size.filter(|size| *size <= BODY_BYTES_MAX).ok_or(io::ErrorKind::InvalidData.into())
}

fn read_bytes(stream: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    stream.lines().next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
}
