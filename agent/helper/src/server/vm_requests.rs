//! Starts a worker for each request about VMs and images.
//!
//! A worker runs outside the helper's sandbox, since it needs devices, and it survives a restart of
//! the helper. A storage that hangs blocks only the workers that use it.

use peerage_base::descriptor::send_fd;
use peerage_guest::GuestError;
use peerage_guest::vm::{VmContext, VmRequest};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::sync::SemaphorePermit;

use super::{HelperServer, respond};
use crate::unconfined::{spawn_with_socket, unconfined_command};
use crate::vms::{OBSERVER, WORKER, WorkerInput};

/// Maximum number of workers.
pub(super) const WORKERS_MAX: usize = 64;

/// The sandbox of the address observer, which reads what guests send.
const OBSERVER_PROPERTIES: [&str; 8] = [
    "CapabilityBoundingSet=CAP_NET_RAW CAP_DAC_READ_SEARCH",
    "NoNewPrivileges=yes",
    "ProtectSystem=strict",
    "RestrictAddressFamilies=AF_PACKET AF_NETLINK AF_UNIX",
    "MemoryMax=512M",
    "LimitNOFILE=16384",
    "TimeoutStopSec=2",
    "LogLevelMax=notice",
];

impl HelperServer {
    /// Starts a worker, responds to the agent, and holds a permit until the worker exits.
    pub(super) async fn serve_vm_request(
        &self,
        request: VmRequest,
        context: VmContext,
        stream: UnixStream,
    ) {
        let input = WorkerInput { allowlist_path: self.allowlist_path.clone(), request, context };
        let started = self.start_worker(input, &stream).await;
        respond_and_wait(stream, started).await;
    }

    /// Starts the address observer, which counts as a worker.
    pub(super) async fn serve_address_observer(&self, stream: UnixStream) {
        let started = self.start_observer(&stream).await;
        respond_and_wait(stream, started).await;
    }

    async fn start_observer(
        &self,
        stream: &UnixStream,
    ) -> Result<(Child, SemaphorePermit<'_>), GuestError> {
        // The observer has no `VmRequest`. It needs the same permission as this one.
        let permit = self.admit_worker(&VmRequest::DescribeHost).await?;
        let command = unconfined_command("peerage VM address observer", &OBSERVER_PROPERTIES)
            .map_err(subprocess_error)?;
        let (child, socket) = spawn_with_socket(command, OBSERVER, &self.allowlist_path)
            .await
            .map_err(subprocess_error)?;
        send_fd(stream, socket).await.map_err(subprocess_error)?;
        Ok((child, permit))
    }

    /// Checks the request against the allowlist, spawns a worker, and sends its socket on `stream`.
    async fn start_worker(
        &self,
        input: WorkerInput,
        stream: &UnixStream,
    ) -> Result<(Child, SemaphorePermit<'_>), GuestError> {
        let permit = self.admit_worker(&input.request).await?;
        let properties = ["TimeoutStopSec=2", "LogLevelMax=notice"];
        let command =
            unconfined_command("peerage VM worker", &properties).map_err(subprocess_error)?;
        let (child, socket) =
            spawn_with_socket(command, WORKER, &input).await.map_err(subprocess_error)?;
        send_fd(stream, socket).await.map_err(subprocess_error)?;
        Ok((child, permit))
    }

    async fn admit_worker(&self, request: &VmRequest) -> Result<SemaphorePermit<'_>, GuestError> {
        let allowlist = self.read_allowlist().await?;
        // The conversion fails if the allowlist forbids the request.
        allowlist.into_vm_policy(request)?;

        self.vm_workers.try_acquire().map_err(|_| {
            GuestError::Failed(format!(
                "the node has reached its limit of {WORKERS_MAX} operations on VMs and images: \
                 try again later"
            ))
        })
    }
}

async fn respond_and_wait(
    mut stream: UnixStream,
    started: Result<(Child, SemaphorePermit<'_>), GuestError>,
) {
    respond(&mut stream, &started.as_ref().map(|_| ())).await;
    drop(stream);

    if let Ok((mut child, _permit)) = started {
        // The exit status is not needed: the process reports to the agent.
        let _ = child.wait().await;
    }
}

pub(super) fn subprocess_error(error: std::io::Error) -> GuestError {
    GuestError::Failed(format!("the helper's subprocess failed: {error}"))
}
