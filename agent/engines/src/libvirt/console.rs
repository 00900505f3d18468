//! The serial port and the screen of a domain. libvirt provides both over its own socket, so they
//! need no TCP port and no VNC password.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use peerage_console::{Attachment, read_chunk};
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleKind, ConsoleRequest};
use peerage_guest::domain::ConsoleDevices;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{Domain, GET_XML, close_connection, open_domain};
use crate::discovery::EngineSite;
use crate::engine::ConsoleResult;
use crate::xdr::{LibvirtRpc, LibvirtStream};

/// Procedure numbers from libvirt's remote_protocol.x.
const OPEN_CONSOLE: u32 = 201;
const OPEN_GRAPHICS_FD: u32 = 343;

/// `VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH`.
const SKIP_AUTH: u32 = 1;

/// `VIR_ERR_OPERATION_FAILED`, with which libvirt refuses a second client of a serial port.
const OPERATION_FAILED: u32 = 9;

/// A port in use is tried again, since the user's previous console may just be closing.
const OPEN_ATTEMPTS_MAX: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn read_devices(
    site: &EngineSite,
    id: &str,
) -> Result<ConsoleDevices, GuestError> {
    let (mut rpc, domain) = open_domain(site, id).await?;
    let devices = devices_of(&mut rpc, &domain).await;
    close_connection(rpc).await;
    devices
}

async fn devices_of(rpc: &mut LibvirtRpc, domain: &Domain) -> Result<ConsoleDevices, GuestError> {
    let xml = rpc.call_procedure(GET_XML, domain.encode().put_u32(0)).await??.read_string()?;
    ConsoleDevices::parse(&xml).map_err(GuestError::failed)
}

pub(super) async fn open(site: &EngineSite, id: &str, request: &ConsoleRequest) -> ConsoleResult {
    let (mut rpc, domain) = open_domain(site, id).await?;
    let devices = devices_of(&mut rpc, &domain).await?;
    if request.console == ConsoleKind::Screen {
        let arguments = domain.encode().put_u32(devices.vnc?).put_u32(SKIP_AUTH);
        rpc.call_procedure(OPEN_GRAPHICS_FD, arguments).await??;
        let socket = std::os::unix::net::UnixStream::from(rpc.receive_descriptor().await?);
        close_connection(rpc).await;
        let socket = socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket));
        let (output, input) = socket.map_err(GuestError::failed)?.into_split();
        return Ok(Box::new(Screen { input: Mutex::new(input), output: Mutex::new(output) }));
    }
    let alias = devices.serial?;
    for _ in 0..OPEN_ATTEMPTS_MAX {
        let arguments = domain.encode().put_optional_string(alias.as_deref());
        match rpc.call_procedure(OPEN_CONSOLE, arguments.put_u32(request.force.into())).await? {
            Ok(_) => return Ok(Box::new(SerialPort(rpc.into_stream(OPEN_CONSOLE)))),
            // The message is in the daemon's language, so only the code identifies the error.
            Err(_) if rpc.error_code == OPERATION_FAILED && !request.force => {
                sleep(RETRY_DELAY).await
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(GuestError::InUse)
}

/// A connection to QEMU's VNC server.
struct Screen {
    input: Mutex<OwnedWriteHalf>,
    output: Mutex<OwnedReadHalf>,
}

#[async_trait]
impl Attachment for Screen {
    async fn write(&self, data: Bytes) -> io::Result<()> {
        self.input.lock().await.write_all(&data).await
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError> {
        Ok(read_chunk(&mut *self.output.lock().await).await.map(|data| (Channel::Main, data)))
    }
}

struct SerialPort(LibvirtStream);

#[async_trait]
impl Attachment for SerialPort {
    async fn write(&self, data: Bytes) -> io::Result<()> {
        self.0.write(&data).await
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError> {
        Ok(self.0.read().await?.map(|data| (Channel::Main, data)))
    }

    /// Frees the port before the client learns that its console is closed.
    async fn hang_up(&self) {
        self.0.finish().await;
    }
}
