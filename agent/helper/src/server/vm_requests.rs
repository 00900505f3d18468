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
use crate::vms::{WORKER, WorkerInput};

/// Maximum number of workers.
pub(super) const WORKERS_MAX: usize = 64;

impl HelperServer {
    /// Starts a worker, responds to the agent, and holds a permit until the worker exits.
    pub(super) async fn serve_vm_request(
        &self,
        request: VmRequest,
        context: VmContext,
        mut stream: UnixStream,
    ) {
        let input = WorkerInput { allowlist_path: self.allowlist_path.clone(), request, context };
        let started = self.start_worker(input, &stream).await;
        respond(&mut stream, &started.as_ref().map(|_| ())).await;
        drop(stream);

        if let Ok((mut child, _permit)) = started {
            // The exit status is not needed: the worker reports its result to the agent.
            let _ = child.wait().await;
        }
    }

    /// Checks the request against the allowlist, spawns a worker, and sends its socket on `stream`.
    async fn start_worker(
        &self,
        input: WorkerInput,
        stream: &UnixStream,
    ) -> Result<(Child, SemaphorePermit<'_>), GuestError> {
        let allowlist = self.read_allowlist().await.map_err(GuestError::NotAllowed)?;
        allowlist.into_vm_policy(&input.request)?;

        let permit = self.vm_workers.try_acquire().map_err(|_| {
            GuestError::Failed(format!(
                "the node has reached its limit of {WORKERS_MAX} operations on VMs and images: \
                 try again later"
            ))
        })?;

        let failed = |error| GuestError::Failed(format!("the helper's subprocess failed: {error}"));
        let properties = ["TimeoutStopSec=2", "LogLevelMax=notice"];
        let command = unconfined_command("peerage VM worker", &properties).map_err(failed)?;
        let (child, socket) = spawn_with_socket(command, WORKER, &input).await.map_err(failed)?;
        send_fd(stream, socket).await.map_err(failed)?;
        Ok((child, permit))
    }
}
