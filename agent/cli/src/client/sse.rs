//! Parses a stream of server-sent events into items.

use std::marker::PhantomData;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use peerage_api::monitor::events::{HEARTBEAT, StreamEntry};
use peerage_api::{ApiError, ErrorCode};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::peer_process::{AgentPeerProcess, invalid_response_error};

/// Maximum size of an item, in bytes.
const ITEM_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Idle timeout of a stream. The agent sends a heartbeat every few seconds.
const IDLE_TIMEOUT: Duration = HEARTBEAT.saturating_mul(3);

/// An open server-sent event stream from the agent, which yields items of type `T`.
#[derive(Debug)]
pub struct Subscription<T> {
    body: Incoming,
    /// The agent process that sends the stream.
    agent: AgentPeerProcess,
    parser: SseParser,
    items: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Subscription<T> {
    pub(crate) fn new(body: Incoming, agent: AgentPeerProcess) -> Self {
        Self { body, agent, parser: SseParser::default(), items: PhantomData }
    }

    /// Returns the next item, a marker for missed items, or `None` if the agent ended the stream.
    ///
    /// # Errors
    /// [`ErrorCode::Unreachable`] if the stream broke or the agent hangs; another code if an item
    /// is invalid.
    pub async fn next(&mut self) -> Result<Option<StreamEntry<T>>, ApiError> {
        loop {
            if let Some(data) = self.parser.next_event_data()? {
                return serde_json::from_str(&data)
                    .map(Some)
                    .map_err(|e| invalid_response_error(&e));
            }
            let Ok(frame) = timeout(IDLE_TIMEOUT, self.body.frame()).await else {
                return Err(self.agent.timeout_error(IDLE_TIMEOUT));
            };
            match frame {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.parser.bytes.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => {
                    let message = format!("the stream broke off: {error}");
                    return Err(ApiError::new(ErrorCode::Unreachable, message));
                }
            }
        }
    }

    /// Returns the id of the last event received, from which a new stream can resume.
    pub fn last_event_id(&self) -> Option<&str> {
        self.parser.id.as_deref()
    }
}

/// An incremental parser for server-sent events, which yields the `data` of each event.
#[derive(Debug, Default)]
struct SseParser {
    bytes: Vec<u8>,
    /// Number of bytes already consumed as lines.
    consumed_bytes: usize,
    /// The offset up to which the buffer has been searched for a line ending. It avoids rescanning
    /// a long line that arrives in many chunks.
    search_offset: usize,
    data: String,
    /// The id of the event being parsed.
    next_id: Option<String>,
    /// The id of the last complete event.
    id: Option<String>,
}

impl SseParser {
    /// Returns the data of the next event, if it is complete.
    fn next_event_data(&mut self) -> Result<Option<String>, ApiError> {
        while let Some(length) = self.next_line_length() {
            let line = String::from_utf8_lossy(&self.bytes[self.consumed_bytes..][..length]);
            let line = line.trim_end_matches('\r');
            let ends_event = line.is_empty();
            // Only `data:` and `id:` lines matter. SSE comments and event names are ignored.
            if let Some(data) = line.strip_prefix("data:") {
                if !self.data.is_empty() {
                    self.data.push('\n');
                }
                self.data.push_str(data.strip_prefix(' ').unwrap_or(data));
            } else if let Some(id) = line.strip_prefix("id:") {
                self.next_id = Some(id.strip_prefix(' ').unwrap_or(id).to_owned());
            }
            self.consumed_bytes += length + 1;
            self.search_offset = self.consumed_bytes;
            if ends_event {
                self.id = self.next_id.take().or(self.id.take());
                if !self.data.is_empty() {
                    return Ok(Some(std::mem::take(&mut self.data)));
                }
            }
        }
        self.bytes.drain(..self.consumed_bytes);
        self.consumed_bytes = 0;
        self.search_offset = self.bytes.len();
        if self.bytes.len() + self.data.len() > ITEM_BYTES_MAX {
            return Err(ApiError::new(ErrorCode::Failed, "the agent sent an oversized item"));
        }
        Ok(None)
    }

    /// Returns the length of the next line, if it is complete.
    fn next_line_length(&self) -> Option<usize> {
        let from = self.search_offset.max(self.consumed_bytes);
        let found = self.bytes[from..].iter().position(|byte| *byte == b'\n')?;
        Some(from + found - self.consumed_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_at_any_chunk_size() {
        let text = ":\n\nid: 1\ndata: {\"a\":1}\n\nid: 2\r\ndata: x\r\ndata:y\r\n\r\nid: 3\n\nid: 4\ndata: rest";
        for size in 1..text.len() {
            let mut parser = SseParser::default();
            let mut items = Vec::new();
            for part in text.as_bytes().chunks(size) {
                parser.bytes.extend_from_slice(part);
                while let Some(item) = parser.next_event_data().unwrap() {
                    items.push(item);
                }
            }
            assert_eq!(items, ["{\"a\":1}", "x\ny"], "in parts of {size}");
            assert_eq!(parser.id.as_deref(), Some("3"), "an id without data is recorded too");
        }
    }

    #[test]
    fn unterminated_item_is_rejected_at_the_size_limit() {
        let mut parser =
            SseParser { bytes: vec![b'x'; ITEM_BYTES_MAX + 1], ..SseParser::default() };
        assert!(parser.next_event_data().is_err());
    }
}
