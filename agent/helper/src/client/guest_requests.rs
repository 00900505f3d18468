//! The client's side of operations on guests, and of consoles.

use std::os::fd::OwnedFd;
use std::os::unix::net;
use std::path::PathBuf;
use std::time::Duration;

use peerage_base::descriptor::receive_fd;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::{GuestError, GuestOperation, GuestOutcome};
use peerage_helper_proto::{HelperResponse, REPORT_BYTES_MAX};
use peerage_types::features::Features;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{HelperClient, HelperError, helper_absent_message, with_response_timeout};
use crate::guest_protocol::{ConsoleTarget, GuestRequest, OutputHandler, OutputLine};

/// How long the helper may take to start a process.
const START_TIMEOUT: Duration = Duration::from_secs(30);

impl HelperClient {
    /// Has the helper carry out an operation. `configured_path` is the engine's socket or
    /// directory, if the configuration sets one. `on_output` gets each line that the engine logs.
    ///
    /// # Errors
    /// [`GuestError::NotAllowed`], or any error of the engine.
    pub async fn perform(
        &self,
        operation: &GuestOperation,
        configured_path: Option<PathBuf>,
        on_output: Option<OutputHandler<'_>>,
    ) -> Result<GuestOutcome, GuestError> {
        let request = GuestRequest::GuestOperation {
            operation: operation.clone(),
            configured_path,
            wants_output: on_output.is_some(),
        };
        Ok(self.exchange_guest(&request, operation.capability(), on_output).await?.0)
    }

    /// Starts a console, and returns the socket that carries its messages.
    ///
    /// # Errors
    /// The helper refuses it. An error of the engine arrives on the socket instead.
    pub async fn open_console(
        &self,
        target: ConsoleTarget,
        request: ConsoleRequest,
    ) -> Result<UnixStream, GuestError> {
        let capability = match target {
            ConsoleTarget::Host => "shell",
            ConsoleTarget::Guest { .. } => "consoles",
            ConsoleTarget::GuestAgent { .. } => "guest-agent",
        };
        self.request_socket(&GuestRequest::Console { target, request }, capability).await
    }

    /// Starts the observer of the VMs' addresses, and returns the socket to it.
    ///
    /// # Errors
    /// The helper refuses.
    pub async fn start_address_observer(&self) -> Result<UnixStream, GuestError> {
        self.request_socket(&GuestRequest::ObserveAddresses, "vms").await
    }

    /// Has the helper start a process, and returns the socket to it. If the helper is not running,
    /// the error suggests `peerage helper allow` with `capability` as its arguments.
    pub(super) async fn request_socket(
        &self,
        request: &GuestRequest,
        capability: &str,
    ) -> Result<UnixStream, GuestError> {
        let response = timeout(START_TIMEOUT, self.exchange_guest(request, capability, None)).await;
        let ((), socket) = response
            .map_err(|_| GuestError::failed("the privileged helper does not respond"))??;
        let socket = socket.ok_or_else(|| GuestError::failed(HelperError::SocketNotReceived))?;
        let socket = net::UnixStream::from(socket);
        socket.set_nonblocking(true).map_err(GuestError::failed)?;
        UnixStream::from_std(socket).map_err(GuestError::failed)
    }

    /// Returns the features that the helper advertises.
    pub(crate) async fn advertised_features(&self) -> Option<Features> {
        let line = self.exchange_line(&GuestRequest::Features).await.ok()?;
        let response: Result<String, GuestError> = serde_json::from_slice(&line).ok()?;
        Some(Features::parse(&response.ok()?))
    }

    /// Returns the error for a request that the helper could not read. The features are not cached,
    /// because the helper can be upgraded at any time.
    async fn explain_rejection(&self, why: String) -> GuestError {
        let is_outdated = self.advertised_features().await != Some(Features::current());
        if is_outdated { GuestError::HelperOutdated } else { GuestError::Failed(why) }
    }

    /// Sends a request, and returns its result and the socket that came with it, if any. Lines of output
    /// precede the result if there is an `on_output`.
    async fn exchange_guest<T: DeserializeOwned>(
        &self,
        request: &GuestRequest,
        capability: &str,
        on_output: Option<OutputHandler<'_>>,
    ) -> Result<(T, Option<OwnedFd>), GuestError> {
        let exchange = async {
            let stream = self.connect_and_send(request).await?;
            let (first_byte, socket) = receive_fd(&stream).await?;
            let mut line = vec![first_byte];
            let mut reader = BufReader::new(stream);
            loop {
                (&mut reader).take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).await?;
                let Some(on_output) = on_output else { break };
                let Ok(OutputLine { output }) = serde_json::from_slice(&line) else { break };
                on_output(&output);
                line.clear();
            }

            if let Ok(HelperResponse::Failed(why)) = serde_json::from_slice(&line) {
                return Ok(Err(self.explain_rejection(why).await));
            }
            let result = serde_json::from_slice::<Result<T, GuestError>>(&line)?;
            Ok(result.map(|value| (value, socket)))
        };
        let response = with_response_timeout(exchange).await.map_err(GuestError::failed)?;
        response.unwrap_or_else(|| {
            let absence = self.explain_absence(helper_absent_message(capability));
            Err(GuestError::NotAllowed(absence.to_string()))
        })
    }
}
