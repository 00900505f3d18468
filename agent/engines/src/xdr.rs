//! libvirt's RPC protocol: XDR (RFC 4506) packets over a Unix socket.
//!
//! A packet consists of a length, then program, version, procedure, type, serial and status, then
//! the arguments or the result.

use std::path::Path;

use bytes::{Buf as _, Bytes, BytesMut};
use peerage_model::guests::Health;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::driver::EngineError;

const PROGRAM: u32 = 0x2000_8086;
const HEADER_BYTES: usize = 28;

/// Maximum size of a packet, in bytes.
const PACKET_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Packet types that libvirt sends.
const REPLY: u32 = 1;
const MESSAGE: u32 = 2;

/// libvirt error codes that mean permission denied (virterror.h).
const DENIED: [u32; 5] = [29, 45, 79, 88, 94];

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
}

/// A decoder for the result of a call.
pub(super) struct XdrReader(Bytes);

impl XdrReader {
    pub(super) fn read_u32(&mut self) -> Result<u32, EngineError> {
        Ok(self.read_opaque(4)?.get_u32())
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
}

/// An RPC connection to libvirt.
pub(super) struct LibvirtRpc {
    stream: UnixStream,
    buffer: BytesMut,
    serial: u32,
    /// Whether an event arrived while waiting for a reply.
    pub(super) has_event: bool,
}

impl LibvirtRpc {
    pub(super) async fn connect(socket: &Path) -> Result<Self, EngineError> {
        let stream = UnixStream::connect(socket)
            .await
            .map_err(|error| EngineError::from_io(socket, &error))?;
        Ok(Self { stream, buffer: BytesMut::new(), serial: 0, has_event: false })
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
        self.serial = self.serial.wrapping_add(1);
        let length = (HEADER_BYTES + arguments.0.len()) as u32;
        let header = [length, PROGRAM, 1, procedure, 0, self.serial, 0].into_iter();
        let packet = header.fold(XdrWriter::default(), XdrWriter::put_u32).put_opaque(&arguments.0);
        self.stream.write_all(&packet.0).await.map_err(|_| closed_error())?;
        loop {
            let (kind, serial, status, mut body) = self.read_packet().await?;
            self.has_event |= kind == MESSAGE;
            if (kind, serial) != (REPLY, self.serial) {
                continue;
            }
            if status == 0 {
                return Ok(Ok(body));
            }
            let (code, _part, has_message) =
                (body.read_u32()?, body.read_u32()?, body.read_u32()? != 0);
            let message = if has_message { body.read_string()? } else { format!("error {code}") };
            let health = if DENIED.contains(&code) { Health::Denied } else { Health::Failed };
            return Ok(Err(EngineError::new(health, message)));
        }
    }

    /// Waits for an event. Returns `false` if the connection has ended. Cancel-safe.
    pub(super) async fn wait_for_event(&mut self) -> bool {
        self.has_event || self.read_packet().await.is_ok()
    }

    /// Reads the next packet and returns its type, serial, status and body.
    async fn read_packet(&mut self) -> Result<(u32, u32, u32, XdrReader), EngineError> {
        loop {
            if let Some(length) =
                self.buffer.first_chunk().map(|word| u32::from_be_bytes(*word) as usize)
            {
                if !(HEADER_BYTES..=PACKET_BYTES_MAX).contains(&length) {
                    return Err(EngineError::failed(format!(
                        "the response is too large ({length} bytes)"
                    )));
                }
                if self.buffer.len() >= length {
                    let mut packet = self.buffer.split_to(length).freeze();
                    packet.advance(16);
                    return Ok((
                        packet.get_u32(),
                        packet.get_u32(),
                        packet.get_u32(),
                        XdrReader(packet),
                    ));
                }
            }
            self.buffer.reserve(4096);
            if self.stream.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                return Err(closed_error());
            }
        }
    }
}

fn closed_error() -> EngineError {
    EngineError::new(Health::Absent, "it closed the connection without a response")
}
