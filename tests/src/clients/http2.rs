//! A frame-level HTTP/2 client (RFC 9113). It can act as an abusive client that never finishes its
//! requests or never reads responses, and it can inspect individual frames.

use std::io::{self, Read};

/// The client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Frame types (section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// The frame type with which a server aborts a request.
pub const RST_STREAM: u8 = 3;

/// The flag that marks the last frame of a stream.
pub const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The setting for the initial flow-control window of each stream.
const INITIAL_WINDOW_SIZE: u16 = 4;

/// The default flow-control window of a connection, in bytes.
const WINDOW_BYTES: usize = 65_535;

/// The kind of abusive request.
#[derive(Debug, Clone, Copy)]
pub enum AbuseKind {
    /// Sends a form body that never ends.
    Endless,
    /// Never accepts any of the response body.
    Unread,
}

/// Returns the bytes that a client sends to open a connection with `count` abusive requests.
pub fn abusive_requests(abuse: AbuseKind, count: u32) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    let no_window = [INITIAL_WINDOW_SIZE.to_be_bytes().as_slice(), &[0; 4]].concat();
    let settings = match abuse {
        AbuseKind::Endless => Vec::new(),
        AbuseKind::Unread => no_window,
    };
    bytes.extend(encode_frame(SETTINGS, 0, 0, &settings));
    let mut left = WINDOW_BYTES;
    for number in 0..count {
        let stream = 2 * number + 1;
        match abuse {
            AbuseKind::Endless => {
                bytes.extend(encode_frame(
                    HEADERS,
                    END_HEADERS,
                    stream,
                    &header_block(POST, SIGN_IN),
                ));
                let form = left.min(15_000);
                left -= form;
                bytes.extend(encode_frame(DATA, 0, stream, &vec![b'a'; form]));
            }
            AbuseKind::Unread => {
                bytes.extend(encode_frame(
                    HEADERS,
                    END_HEADERS | END_STREAM,
                    stream,
                    &header_block(GET, SIGN_IN),
                ));
            }
        }
    }
    bytes
}

/// The HPACK encodings of the `GET` and `POST` methods, as indices into the static table (RFC 7541,
/// appendix A).
const GET: u8 = 0x82;
const POST: u8 = 0x83;

/// A page that needs no authentication.
const SIGN_IN: &str = "/sign-in";

/// Returns the bytes that open a connection and start a POST, without its body.
pub fn post_request_head(path: &str) -> Vec<u8> {
    let head = encode_frame(HEADERS, END_HEADERS, 1, &header_block(POST, path));
    [PREFACE, &encode_frame(SETTINGS, 0, 0, &[]), &head].concat()
}

/// Returns the frames that complete a POST: its body, then a PING. Once the server acknowledges the
/// PING, it has processed the body.
pub fn body_and_ping_frames(body: &[u8]) -> Vec<u8> {
    [encode_frame(DATA, END_STREAM, 1, body), encode_frame(PING, 0, 0, &[0; 8])].concat()
}

/// Reads a frame.
///
/// # Errors
/// If the connection breaks.
pub fn read_frame(stream: &mut impl Read) -> io::Result<Frame> {
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    let [a, b, c, kind, flags, ..] = head;
    let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
    stream.read_exact(&mut payload)?;
    Ok(Frame {
        kind,
        flags,
        is_stream_frame: head[5..] != [0; 4],
        is_pong: kind == PING && flags == 1,
    })
}

/// A frame that a server has sent.
#[derive(Debug, Clone, Copy)]
pub struct Frame {
    /// The frame type.
    pub kind: u8,
    /// The frame flags.
    pub flags: u8,
    /// Whether the frame belongs to a stream rather than to the connection.
    pub is_stream_frame: bool,
    /// Whether the frame is a PING acknowledgement.
    pub is_pong: bool,
}

/// Encodes the header block of a request.
fn header_block(method: u8, path: &str) -> Vec<u8> {
    const HTTPS: u8 = 0x87;
    const PATH: u8 = 0x04;
    const AUTHORITY: u8 = 0x01;
    let mut head = vec![method, HTTPS];
    for (name, value) in [(PATH, path), (AUTHORITY, "localhost")] {
        head.extend([name, value.len() as u8]);
        head.extend(value.as_bytes());
    }
    head
}

fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = &(payload.len() as u32).to_be_bytes()[1..];
    [length, &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
