//! Pages of a log, and the parsers for the formats in which engines return logs.
//!
//! A log is followed by asking again with the cursor of the last page, so no connection to an
//! engine, the helper or another node stays open.

use std::fmt;

use data_encoding::HEXLOWER;
use peerage_inventory::Source;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum number of lines in a page.
pub const LINES_MAX: usize = 5_000;

/// Maximum size of a page, and of one line. The rest of a line is dropped.
const PAGE_BYTES_MAX: usize = 400 * 1024;
const LINE_CHARS_MAX: usize = 4_000;

/// What a line costs beside its text.
const LINE_OVERHEAD: usize = 40;

/// A cursor in a file or buffer has this many of the bytes before its position.
const CURSOR_CONTEXT: usize = 48;

/// Selects lines of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogQuery {
    /// The number of last lines.
    pub tail: usize,
    /// The earliest time, in Unix milliseconds.
    pub since_ms: u64,
    /// The cursor of the previous page.
    pub after: Option<String>,
}

impl LogQuery {
    /// Returns whether it wants every line after its cursor. A page then has the first lines that fit
    /// instead of the last, and its cursor leads to the others.
    pub fn follows(&self) -> bool {
        self.after.is_some() && self.tail == LINES_MAX
    }
}

/// Counts the lines of a page that follows a cursor.
struct PageBudget {
    is_limited: bool,
    lines: usize,
    bytes: usize,
}

impl PageBudget {
    fn of(query: &LogQuery) -> Self {
        Self { is_limited: query.follows(), lines: 0, bytes: 0 }
    }

    /// Counts another line, and returns whether it still fits on the page.
    fn admits(&mut self, line: &LogLine) -> bool {
        self.lines += 1;
        self.bytes += line.text.len() + LINE_OVERHEAD;
        // `LogPage::new` takes a page of exactly `LINES_MAX` lines for one that has lost lines.
        let fits = self.lines < LINES_MAX && self.bytes <= PAGE_BYTES_MAX;
        !self.is_limited || fits
    }
}

/// Asks for the log of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestLogQuery {
    /// Its engine.
    pub source: Source,
    /// Its ID in the engine.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The lines.
    pub lines: LogQuery,
}

/// A line of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// When it was written, in Unix milliseconds. Null if the log does not record that.
    pub time_ms: Option<u64>,
    /// Its text. Control characters other than tabs are written as escapes, such as `\u{1b}`.
    pub text: String,
}

impl LogLine {
    /// Converts untrusted bytes to text.
    pub fn new(time_ms: Option<u64>, bytes: &[u8]) -> Self {
        let mut text = String::new();
        let original = String::from_utf8_lossy(bytes);
        let mut characters = original.trim_end_matches(['\r', '\n']).chars();
        for character in characters.by_ref().take(LINE_CHARS_MAX) {
            // Bidirectional overrides could make a line read differently than it is.
            let is_override =
                matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if is_override || (character.is_control() && character != '\t') {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        if characters.next().is_some() {
            text.push('…');
        }
        Self { time_ms, text }
    }
}

/// Lines of a log, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPage {
    /// The lines.
    pub lines: Vec<LogLine>,
    /// Pass it as `after` to get the lines that follow.
    pub cursor: Option<String>,
    /// Why lines are missing, or why an option had no effect.
    pub note: Option<String>,
}

impl LogPage {
    /// Keeps the last lines that the query asks for and that fit.
    pub fn new(mut lines: Vec<LogLine>, cursor: Option<String>, query: &LogQuery) -> Self {
        let is_since_ignored = query.since_ms > 0
            && query.after.is_none()
            && !lines.is_empty()
            && lines.iter().all(|line| line.time_ms.is_none());
        lines.retain(|line| line.time_ms.is_none_or(|time_ms| time_ms >= query.since_ms));
        let mut bytes = 0;
        let newest = lines.iter().rev().take(query.tail);
        let fitting = newest.take_while(|line| {
            bytes += line.text.len() + LINE_OVERHEAD;
            bytes <= PAGE_BYTES_MAX
        });
        let kept = fitting.count();
        let note = if kept < lines.len().min(query.tail) || kept == LINES_MAX {
            Some("earlier lines are left out, because there are too many")
        } else {
            is_since_ignored.then_some("this log has no timestamps, so older lines are shown too")
        };
        Self {
            lines: lines.split_off(lines.len() - kept),
            cursor: cursor.or_else(|| query.after.clone()),
            note: note.map(str::to_owned),
        }
    }

    /// Reads the end of a file or a ring buffer, which starts at `offset` of the whole log. A line
    /// without a time gets that of the line before it. The cursor is `POSITION-CONTEXT`: the byte
    /// offset of the page's end, and the bytes before that in hex.
    pub fn from_buffer(
        bytes: &[u8],
        offset: u64,
        query: &LogQuery,
        time_of: impl Fn(&str) -> Option<u64>,
    ) -> Self {
        let first_whole_line = if offset == 0 {
            0
        } else {
            bytes.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1)
        };
        let resumed = query.after.as_ref().and_then(|after| resume_position(bytes, offset, after));
        let start = resumed.unwrap_or(first_whole_line);
        let mut time_ms = None;
        let mut budget = PageBudget::of(query);
        let mut bytes = bytes;
        if query.follows() {
            let lines = bytes[start..].split_inclusive(|byte| *byte == b'\n');
            let admitted = lines.take_while(|line| budget.admits(&LogLine::new(None, line)));
            bytes = &bytes[..start + admitted.map(<[u8]>::len).sum::<usize>()];
        }
        let newest_first = Vec::from_iter(
            bytes[start..].split_inclusive(|byte| *byte == b'\n').rev().take(LINES_MAX),
        );
        let lines = newest_first.into_iter().rev().map(|line| {
            let line = LogLine::new(None, line);
            time_ms = time_of(&line.text).or(time_ms);
            LogLine { time_ms, ..line }
        });
        let context = HEXLOWER.encode(&bytes[bytes.len().saturating_sub(CURSOR_CONTEXT)..]);
        let cursor = format!("{}-{context}", offset + bytes.len() as u64);
        Self::new(lines.collect(), Some(cursor), query)
    }

    /// Parses the output of `journalctl --output=json`.
    pub fn from_journal(output: &[u8], query: &LogQuery) -> Self {
        let mut lines = Vec::new();
        let mut cursor = None;
        let mut budget = PageBudget::of(query);
        for json in output.split(|byte| *byte == b'\n') {
            let Ok(entry) = serde_json::from_slice::<Value>(json) else { continue };
            // A message with control characters is an array of bytes.
            let message = match &entry["MESSAGE"] {
                Value::Array(bytes) => {
                    bytes.iter().filter_map(|value| u8::try_from(value.as_u64()?).ok()).collect()
                }
                text => text.as_str().unwrap_or_default().as_bytes().to_vec(),
            };
            let micros = entry["__REALTIME_TIMESTAMP"].as_str().unwrap_or_default();
            let time_ms = micros.parse::<u64>().ok().map(|micros| micros / 1000);
            let line = LogLine::new(time_ms, &message);
            if !budget.admits(&line) {
                break;
            }
            lines.push(line);
            cursor = entry["__CURSOR"].as_str().map(str::to_owned);
        }
        Self::new(lines, cursor, query)
    }

    /// Parses the response to Docker's `GET /containers/ID/logs?timestamps=1`. The cursor is the last
    /// time in nanoseconds and the number of lines with that time, because Podman before 5.8 gives
    /// whole seconds.
    pub fn from_docker(
        body: &[u8],
        query: &LogQuery,
        parse_time_ms: impl Fn(&str) -> Option<u64>,
    ) -> Self {
        let after = query.after.as_deref().and_then(DockerCursor::parse);
        let mut lines = Vec::new();
        let mut last = after;
        let mut budget = PageBudget::of(query);
        let mut lines_at_cursor_time = 0;
        for message in docker_messages(body) {
            let end = message.iter().position(|byte| *byte == b' ');
            let stamp = end.and_then(|end| str::from_utf8(&message[..end]).ok());
            let (Some(stamp), Some(time_ms)) = (stamp, stamp.and_then(&parse_time_ms)) else {
                lines.push(LogLine::new(None, message));
                continue;
            };
            let nanos = u128::from(time_ms / 1000) * 1_000_000_000 + subsecond_nanos(stamp);

            // Skip the lines that the previous page had.
            if let Some(after) = after.filter(|after| nanos <= after.nanos) {
                lines_at_cursor_time += usize::from(nanos == after.nanos);
                if nanos < after.nanos || lines_at_cursor_time <= after.lines {
                    continue;
                }
            }
            let line = LogLine::new(Some(time_ms), &message[stamp.len() + 1..]);
            if !budget.admits(&line) {
                break;
            }
            lines.push(line);
            last = match last {
                Some(last) if last.nanos > nanos => Some(last),
                Some(last) if last.nanos == nanos => {
                    Some(DockerCursor { lines: last.lines + 1, ..last })
                }
                _ => Some(DockerCursor { nanos, lines: 1 }),
            };
        }
        Self::new(lines, last.map(|cursor| cursor.to_string()), query)
    }
}

/// Splits the body of a Docker log into lines.
fn docker_messages(mut body: &[u8]) -> Vec<&[u8]> {
    // Without a TTY, each message has an 8-byte header: the stream's number, three zeros and the
    // length. With a TTY, the body starts with a digit of the timestamp.
    let mut messages = Vec::new();
    while let Some(([0..=3, 0, 0, 0, length @ ..], rest)) = body.split_first_chunk::<8>() {
        let (message, rest) = rest.split_at(rest.len().min(u32::from_be_bytes(*length) as usize));
        messages.extend(message.split_inclusive(|byte| *byte == b'\n'));
        body = rest;
    }
    messages.extend(body.split_inclusive(|byte| *byte == b'\n'));
    messages
}

/// Returns the fraction of a second in an RFC 3339 time, in nanoseconds.
fn subsecond_nanos(stamp: &str) -> u128 {
    let (_, rest) = stamp.split_once('.').unwrap_or_default();
    let fraction: String = rest.chars().take_while(char::is_ascii_digit).collect();
    format!("{fraction:0<9.9}").parse().unwrap_or_default()
}

/// Returns where in `bytes`, which begin at `offset` of the log, the lines after `cursor` start.
fn resume_position(bytes: &[u8], offset: u64, cursor: &str) -> Option<usize> {
    let (position, context) = cursor.split_once('-')?;
    let context = HEXLOWER.decode(context.as_bytes()).ok()?;
    let position: u64 = position.parse().ok()?;
    let expected = position.checked_sub(offset).and_then(|at| usize::try_from(at).ok());

    // If the buffer has moved on, look for the context. If the file was replaced, start again.
    let mut candidates = expected.into_iter().chain((0..=bytes.len()).rev());
    candidates.find(|at| bytes.get(..*at).is_some_and(|before| before.ends_with(&context)))
}

/// A position in the log of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DockerCursor {
    /// The time of the last line, in nanoseconds since 1970.
    pub nanos: u128,
    /// How many lines with that time have been read. `usize::MAX` stands for all of them.
    pub lines: usize,
}

impl DockerCursor {
    /// Parses a cursor. One without a count is after all lines with its time.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text.split_once('-') {
            Some((nanos, lines)) => Self { nanos: nanos.parse().ok()?, lines: lines.parse().ok()? },
            None => Self { nanos: text.parse().ok()?, lines: usize::MAX },
        })
    }

    /// Returns its time in whole seconds.
    pub fn seconds(self) -> u128 {
        self.nanos / 1_000_000_000
    }

    /// Returns whether its time has no fraction, as with an engine that gives whole seconds.
    pub fn is_whole_second(self) -> bool {
        self.nanos.is_multiple_of(1_000_000_000)
    }

    /// Returns the position before the first line of the next second.
    #[must_use]
    pub fn next_second(self) -> Self {
        Self { nanos: (self.seconds() + 1).saturating_mul(1_000_000_000), lines: 0 }
    }
}

impl fmt::Display for DockerCursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lines {
            usize::MAX => write!(formatter, "{}", self.nanos),
            lines => write!(formatter, "{}-{lines}", self.nanos),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(page: &LogPage) -> Vec<&str> {
        page.lines.iter().map(|line| line.text.as_str()).collect()
    }

    fn after(page: &LogPage) -> LogQuery {
        LogQuery { tail: LINES_MAX, since_ms: 0, after: page.cursor.clone() }
    }

    #[test]
    fn buffer_is_followed_when_it_grows_moves_or_is_replaced() {
        let read = |text: &str, query: &LogQuery| {
            LogPage::from_buffer(text.as_bytes(), 0, query, |_| None)
        };
        let long = "x".repeat(CURSOR_CONTEXT);
        let first = read(&format!("a\n{long}\n"), &LogQuery { tail: 1, ..LogQuery::default() });
        assert_eq!(texts(&first), [&long]);
        assert_eq!(
            texts(&read(&format!("a\n{long}\npartial\n{long}\n"), &after(&first))),
            ["partial", &long]
        );
        assert_eq!(texts(&read(&format!("{long}\nb\n"), &after(&first))), ["b"]);
        assert_eq!(texts(&read("\x1b[2Jnew", &after(&first))), ["\\u{1b}[2Jnew"]);
    }

    #[test]
    fn docker_log_is_read_with_and_without_headers() {
        let lines = ["1.5Z one\n", "1.500000001Z two\n"];
        let framed = lines
            .map(|line| [&[1, 0, 0, 0, 0, 0, 0, line.len() as u8], line.as_bytes()].concat())
            .concat();
        let query = LogQuery { tail: 9, since_ms: 0, after: Some("1500000000".to_owned()) };
        for body in [framed, lines.concat().into_bytes()] {
            let page = LogPage::from_docker(&body, &query, |_| Some(1500));
            assert_eq!((texts(&page), page.cursor.as_deref()), (vec!["two"], Some("1500000001-1")));
        }
    }

    #[test]
    fn oversized_page_says_that_it_is_cut() {
        let lines = vec![LogLine::new(None, &[b'x'; 9_000]); 500];
        let page = LogPage::new(lines, None, &LogQuery { tail: 500, ..LogQuery::default() });
        assert!(page.lines.len() < 110 && page.note.is_some() && page.lines[0].text.ends_with('…'));
    }

    #[test]
    fn lines_of_the_same_second_are_each_followed_once() {
        let read = |count: usize, query: &LogQuery| {
            let body = String::from_iter((0..count).map(|number| format!("1Z {number}\n")));
            LogPage::from_docker(body.as_bytes(), query, |_| Some(1000))
        };
        let first = read(2, &LogQuery { tail: 1, ..LogQuery::default() });
        let second = read(4, &after(&first));
        assert_eq!((texts(&first), texts(&second)), (vec!["1"], vec!["2", "3"]));
        assert!(read(4, &after(&second)).lines.is_empty());
    }

    #[test]
    fn burst_that_exceeds_a_page_is_followed_without_loss() {
        let body = String::from_iter((0..300).map(|number| format!("1Z {number:4000}\n")));
        let readers: [&dyn Fn(&LogQuery) -> LogPage; 2] =
            [&|query| LogPage::from_docker(body.as_bytes(), query, |_| Some(1000)), &|query| {
                LogPage::from_buffer(body.as_bytes(), 0, query, |_| None)
            }];
        for (read, start) in readers.into_iter().zip(["0", "0-"]) {
            let mut page = LogPage { cursor: Some(start.into()), ..LogPage::default() };
            let mut count = 0;
            for _ in 0..5 {
                page = read(&after(&page));
                count += page.lines.len();
                assert_eq!(page.note, None);
            }
            assert_eq!(count, 300);
        }
    }

    /// <https://github.com/docker/for-linux/issues/140>
    #[test]
    fn error_in_the_middle_of_a_log_is_shown_after_its_lines() {
        let body = b"\x01\0\0\0\0\0\0\x051Z a\n\x03\0\0\0\0\0\0\x14Error grabbing logs\n";
        let query = LogQuery { tail: 9, ..LogQuery::default() };
        let page = LogPage::from_docker(body, &query, |stamp| (stamp == "1Z").then_some(1000));
        assert_eq!(texts(&page), ["a", "Error grabbing logs"]);
    }
}
