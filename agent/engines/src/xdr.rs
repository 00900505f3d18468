//! libvirt's RPC protocol: XDR (RFC 4506) packets over a Unix socket.
//!
//! A packet consists of a length, then program, version, procedure, type, serial and status, then
//! the arguments or the result.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use bytes::{Buf as _, Bytes, BytesMut};
use peerage_base::descriptor::receive_fd;
use peerage_inventory::{GUESTS_MAX, Health};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;

use super::driver::{EngineError, connect_socket};

const PROGRAM: u32 = 0x2000_8086;
const PROTOCOL_VERSION: u32 = 1;
const HEADER_BYTES: usize = 28;

/// Maximum size of a packet, in bytes.
const PACKET_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Packet types (virnetprotocol.x).
const CALL: u32 = 0;
const REPLY: u32 = 1;
const MESSAGE: u32 = 2;
const STREAM: u32 = 3;
const REPLY_WITH_FDS: u32 = 5;

/// Packet statuses. A stream's data has `CONTINUE`, and any other status ends it.
const OK: u32 = 0;
const CONTINUE: u32 = 2;

/// libvirt error codes that mean permission denied (virterror.h).
const DENIED: [u32; 5] = [
    29, // VIR_ERR_OPERATION_DENIED
    45, // VIR_ERR_AUTH_FAILED
    79, // VIR_ERR_AUTH_CANCELLED
    88, // VIR_ERR_ACCESS_DENIED
    94, // VIR_ERR_AUTH_UNAVAILABLE
];

/// The types of a typed parameter (`virTypedParameterType`).
const TYPE_INT: u32 = 1;
const TYPE_UINT: u32 = 2;
const TYPE_LLONG: u32 = 3;
const TYPE_ULLONG: u32 = 4;
const TYPE_DOUBLE: u32 = 5;
const TYPE_BOOLEAN: u32 = 6;
pub(super) const TYPE_STRING: u32 = 7;

/// The value of a typed parameter. A double is given as its bits.
pub(super) enum TypedValue {
    Number(u64),
    Text(String),
}

/// An encoder for the arguments of a call.
#[derive(Default)]
pub(super) struct XdrWriter(Vec<u8>);

impl XdrWriter {
    pub(super) fn put_u32(mut self, number: u32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn put_opaque(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(super) fn put_string(self, text: &str) -> Self {
        self.put_u32(text.len() as u32).put_opaque(text.as_bytes())
    }

    pub(super) fn put_u64(self, number: u64) -> Self {
        self.put_opaque(&number.to_be_bytes())
    }

    /// Appends optional data (RFC 4506, section 4.19).
    pub(super) fn put_optional_string(self, text: Option<&str>) -> Self {
        match text {
            Some(text) => self.put_u32(1).put_string(text),
            None => self.put_u32(0),
        }
    }
}

/// A decoder for the result of a call.
pub(super) struct XdrReader(Bytes);

impl XdrReader {
    pub(super) fn read_u32(&mut self) -> Result<u32, EngineError> {
        Ok(self.read_opaque(4)?.get_u32())
    }

    pub(super) fn read_u64(&mut self) -> Result<u64, EngineError> {
        Ok(self.read_opaque(8)?.get_u64())
    }

    pub(super) fn read_opaque(&mut self, length: usize) -> Result<Bytes, EngineError> {
        let padded = length.checked_next_multiple_of(4).filter(|padded| *padded <= self.0.len());
        let padded = padded.ok_or_else(|| EngineError::failed("its response is truncated"))?;
        Ok(self.0.split_to(padded).split_to(length))
    }

    pub(super) fn read_string(&mut self) -> Result<String, EngineError> {
        let length = self.read_u32()? as usize;
        Ok(String::from_utf8_lossy(&self.read_opaque(length)?).into_owned())
    }

    /// Reads the type and the value of a typed parameter.
    pub(super) fn read_typed_value(&mut self) -> Result<TypedValue, EngineError> {
        Ok(match self.read_u32()? {
            TYPE_INT | TYPE_UINT | TYPE_BOOLEAN => TypedValue::Number(self.read_u32()?.into()),
            TYPE_LLONG | TYPE_ULLONG | TYPE_DOUBLE => TypedValue::Number(self.read_u64()?),
            TYPE_STRING => TypedValue::Text(self.read_string()?),
            kind => {
                let why = format!("it has sent a value of the unknown type {kind}");
                return Err(EngineError::failed(why));
            }
        })
    }
}

/// An RPC connection to libvirt.
pub(super) struct LibvirtRpc {
    reader: PacketReader,
    writer: OwnedWriteHalf,
    serial: u32,
    /// The `virErrorNumber` of the last call that libvirt has refused.
    pub(super) error_code: u32,
    /// Whether an event arrived while waiting for a reply.
    pub(super) has_event: bool,
    /// The names of the domains that events were about.
    pub(super) changed_domains: BTreeSet<String>,
}

impl LibvirtRpc {
    pub(super) async fn connect(socket: &Path) -> Result<Self, EngineError> {
        let (stream, writer) = connect_socket(socket).await?.into_split();
        let reader = PacketReader { stream, buffer: BytesMut::new() };
        Ok(Self {
            reader,
            writer,
            serial: 0,
            error_code: 0,
            has_event: false,
            changed_domains: BTreeSet::new(),
        })
    }

    /// Calls a procedure.
    ///
    /// # Errors
    /// The outer error is a connection failure; the inner one is an error returned by libvirt.
    pub(super) async fn call_procedure(
        &mut self,
        procedure: u32,
        arguments: XdrWriter,
    ) -> Result<Result<XdrReader, EngineError>, EngineError> {
        self.call_program(PROGRAM, procedure, arguments).await
    }

    /// Like [`call_procedure`](Self::call_procedure), in any of libvirt's programs.
    pub(super) async fn call_program(
        &mut self,
        program: u32,
        procedure: u32,
        arguments: XdrWriter,
    ) -> Result<Result<XdrReader, EngineError>, EngineError> {
        self.serial = self.serial.wrapping_add(1);
        let packet = encode_packet(program, [procedure, CALL, self.serial, OK], &arguments.0);
        self.writer.write_all(&packet).await.map_err(|_| EngineError::closed())?;
        loop {
            let Packet { kind, serial, status, mut body } = self.reader.read_packet().await?;
            if kind == MESSAGE {
                self.has_event = true;
                self.note_changed_domain(&mut body);
            }
            if !matches!(kind, REPLY | REPLY_WITH_FDS) || serial != self.serial {
                continue;
            }
            if status == OK {
                return Ok(Ok(body));
            }
            let code = body.read_u32()?;
            let _part = body.read_u32()?;
            let has_message = body.read_u32()? != 0;
            let message = if has_message { body.read_string()? } else { format!("error {code}") };
            self.error_code = code;
            let health = if DENIED.contains(&code) { Health::Denied } else { Health::Failed };
            return Ok(Err(EngineError::new(health, without_command_line(&message))));
        }
    }

    /// Waits for an event. Returns `false` if the connection has ended. Cancel-safe.
    pub(super) async fn wait_for_event(&mut self) -> bool {
        if !self.has_event {
            let Ok(mut packet) = self.reader.read_packet().await else { return false };
            self.note_changed_domain(&mut packet.body);
        }
        true
    }

    /// Reads the start of a `remote_domain_event_callback_lifecycle_msg`.
    fn note_changed_domain(&mut self, event: &mut XdrReader) {
        if self.changed_domains.len() < GUESTS_MAX {
            self.changed_domains.extend(event.read_u32().and_then(|_callback| event.read_string()));
        }
    }

    /// Receives the descriptor that follows the last reply.
    pub(super) async fn receive_descriptor(&mut self) -> Result<OwnedFd, EngineError> {
        let (_, descriptor) =
            receive_fd(self.reader.stream.as_ref()).await.map_err(|_| EngineError::closed())?;
        descriptor.ok_or_else(|| EngineError::failed("libvirt did not pass a file descriptor"))
    }

    /// Returns the stream that the last call, of this procedure, has opened.
    pub(super) fn into_stream(self, procedure: u32) -> LibvirtStream {
        LibvirtStream {
            reader: Mutex::new(self.reader),
            writer: Mutex::new(self.writer),
            procedure,
            serial: self.serial,
        }
    }
}

/// A data stream that has a connection to itself.
pub(super) struct LibvirtStream {
    reader: Mutex<PacketReader>,
    writer: Mutex<OwnedWriteHalf>,
    procedure: u32,
    serial: u32,
}

impl LibvirtStream {
    pub(super) async fn write(&self, data: &[u8]) -> io::Result<()> {
        let packet = encode_packet(PROGRAM, [self.procedure, STREAM, self.serial, CONTINUE], data);
        self.writer.lock().await.write_all(&packet).await
    }

    /// Returns the next data, or `None` once the stream has ended or was aborted.
    pub(super) async fn read(&self) -> Result<Option<Bytes>, EngineError> {
        let mut reader = self.reader.lock().await;
        loop {
            if let Packet { kind: STREAM, status, body: XdrReader(data), .. } =
                reader.read_packet().await?
            {
                return Ok((status == CONTINUE && !data.is_empty()).then_some(data));
            }
        }
    }

    /// Closes the connection, and waits until libvirt has done so too.
    pub(super) async fn finish(&self) {
        let _ = self.writer.lock().await.shutdown().await;
        while let Ok(Some(_)) = self.read().await {}
    }
}

/// Encodes a packet from its procedure, type, serial and status. Stream data is not padded.
fn encode_packet(program: u32, fields: [u32; 4], body: &[u8]) -> Vec<u8> {
    let header =
        [(HEADER_BYTES + body.len()) as u32, program, PROTOCOL_VERSION].into_iter().chain(fields);
    [&header.fold(XdrWriter::default(), XdrWriter::put_u32).0, body].concat()
}

struct Packet {
    kind: u32,
    serial: u32,
    status: u32,
    body: XdrReader,
}

struct PacketReader {
    stream: OwnedReadHalf,
    buffer: BytesMut,
}

impl PacketReader {
    /// Reads the next packet. Cancel-safe.
    async fn read_packet(&mut self) -> Result<Packet, EngineError> {
        loop {
            let length = match self.buffer.first_chunk() {
                Some(word) => u32::from_be_bytes(*word) as usize,
                None => HEADER_BYTES,
            };
            if !(HEADER_BYTES..=PACKET_BYTES_MAX).contains(&length) {
                let why = format!("the response is too large ({length} bytes)");
                return Err(EngineError::failed(why));
            }
            let missing = length - self.buffer.len();
            if missing == 0 {
                let mut packet = self.buffer.split().freeze();
                // Skip the length, the program, the version and the procedure.
                packet.advance(16);
                let kind = packet.get_u32();
                let serial = packet.get_u32();
                let status = packet.get_u32();
                return Ok(Packet { kind, serial, status, body: XdrReader(packet) });
            }
            // Reading past the packet would discard a descriptor that follows it.
            self.buffer.reserve(missing);
            let read = (&mut self.stream).take(missing as u64).read_buf(&mut self.buffer).await;
            if read.unwrap_or(0) == 0 {
                return Err(EngineError::closed());
            }
        }
    }
}

/// Returns only the reason if peerage's hook has refused a start, or QEMU cannot open a disk. The
/// command line before it would use up the length of a message.
fn without_command_line(message: &str) -> &str {
    if let Some((_, after_hook)) = message.split_once("/qemu.d/peerage")
        && let Some((_, reason)) = after_hook.split_once(": ")
    {
        return reason;
    }
    if let Some((_, after_option)) = message.split_once(" -blockdev {")
        && let Some((_, reason)) = after_option.split_once("}: ")
    {
        return reason;
    }
    message
}
