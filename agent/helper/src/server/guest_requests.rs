//! Serves operations on guests, and starts consoles.

use std::path::PathBuf;

use peerage_base::descriptor::send_fd;
use peerage_base::task::spawn_blocking;
use peerage_engines::OutputSink;
use peerage_guest::{EngineMigration, EngineSnapshot, GuestError, GuestOperation, GuestOutcome};
use peerage_inventory::{Action, Source};
use peerage_types::features::Features;
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::sync::{SemaphorePermit, mpsc};
use tracing::{info, warn};

use super::vm_requests::subprocess_error;
use super::{HelperServer, respond};
use crate::allowlist::guests::EngineAccess;
use crate::console::ConsoleSpec;
use crate::guest_protocol::{ConsoleTarget, GuestRequest, OutputLine};
use crate::vms::{is_busy_container, is_frozen, is_managed, is_migrating};

/// Maximum number of open consoles. Their windows together fit that of one mesh connection.
pub(super) const CONSOLES_MAX: usize = 48;

/// Maximum number of lines of an engine's log that wait for the agent to read them.
const QUEUED_LINES_MAX: usize = 1024;

impl HelperServer {
    pub(super) async fn serve_guest_request(&self, request: GuestRequest, mut stream: UnixStream) {
        match request {
            GuestRequest::Features => {
                respond(&mut stream, &Ok::<_, GuestError>(Features::current().advertisement()))
                    .await;
            }
            GuestRequest::GuestOperation { operation, configured_path, wants_output } => {
                let result = if wants_output {
                    self.perform_and_send_output(&operation, configured_path, &mut stream).await
                } else {
                    self.perform(&operation, configured_path, &OutputSink::default()).await
                };
                respond(&mut stream, &result).await;
            }
            GuestRequest::Vm { request, context } => {
                self.serve_vm_request(request, context, stream).await
            }
            GuestRequest::ObserveAddresses => self.serve_address_observer(stream).await,
            GuestRequest::Console { target, request } => {
                let spec =
                    ConsoleSpec { allowlist_path: self.allowlist_path.clone(), target, request };
                let started = self.start_console(spec, &stream).await;
                respond(&mut stream, &started.as_ref().map(|_| ())).await;
                drop(stream);
                match started {
                    // The permit is held until the console's process exits.
                    Ok((mut child, _permit)) => drop(child.wait().await),
                    Err(error) => warn!("no console was opened: {error}"),
                }
            }
        }
    }

    /// Carries out an operation, and meanwhile writes the engine's log to `stream`.
    async fn perform_and_send_output(
        &self,
        operation: &GuestOperation,
        configured_path: Option<PathBuf>,
        stream: &mut UnixStream,
    ) -> Result<GuestOutcome, GuestError> {
        let (sender, mut lines) = mpsc::channel(QUEUED_LINES_MAX);
        let performing = async {
            let result = self.perform(operation, configured_path, &OutputSink::new(&sender)).await;
            drop(sender);
            result
        };
        let sending = async {
            while let Some(output) = lines.recv().await {
                respond(stream, &OutputLine { output }).await;
            }
        };
        let (result, ()) = tokio::join!(performing, sending);
        result
    }

    /// Carries out an operation, if the allowlist permits it.
    pub(super) async fn perform(
        &self,
        operation: &GuestOperation,
        configured_path: Option<PathBuf>,
        output: &OutputSink,
    ) -> Result<GuestOutcome, GuestError> {
        let access = match operation {
            GuestOperation::Power(order) => {
                if order.action != Action::Kill {
                    self.check_not_migrating(&order.id)?;
                }
                if order.action == Action::Start
                    && is_busy_container(&self.allowlist_path, &order.id)
                {
                    return Err(GuestError::failed(
                        "another operation on the container is in progress: see `peerage task list \
                         --status running`",
                    ));
                }
                self.power_access(order.source, &order.id)?
            }
            GuestOperation::Reset(guest) => {
                self.check_not_migrating(&guest.id)?;
                self.power_access(guest.source, &guest.id)?
            }
            // That would bypass the container's record.
            GuestOperation::Migrate(EngineMigration { guest, .. })
            | GuestOperation::ChangeSnapshots(EngineSnapshot { guest, .. })
                if is_managed(&self.allowlist_path, guest.source, &guest.id) =>
            {
                return Err(GuestError::failed(
                    "only a worker may do this to a guest that peerage manages",
                ));
            }
            GuestOperation::Migrate(_) => EngineAccess::Migration,
            GuestOperation::ListSnapshots(_) | GuestOperation::ChangeSnapshots(_) => {
                EngineAccess::Snapshots
            }
            GuestOperation::ReadLog(_) => EngineAccess::Logs,
            GuestOperation::ListConsoles(_) => EngineAccess::Consoles,
            GuestOperation::SetPassword(..) => EngineAccess::GuestAgent,
            GuestOperation::ListAddresses(guest)
                if is_managed(&self.allowlist_path, guest.source, &guest.id) =>
            {
                EngineAccess::ManagedPower
            }
            // The query changes libvirt's timeout for the guest agent.
            GuestOperation::ListAddresses(_) => {
                return Err(GuestError::NotAllowed("peerage does not manage this VM".to_owned()));
            }
        };
        let site = self.authorize_engine(access, operation.source(), configured_path).await;
        if let Some(change) = operation.describe_change() {
            match &site {
                Ok(_) => info!("asks {} to {change}", operation.source()),
                Err(why) => warn!("not done: {why}"),
            }
        }

        peerage_engines::perform_with_output(&site?, operation, output).await
    }

    /// Refuses a VM that is being migrated. Resuming a copy that does not own the VM would run it
    /// twice.
    fn check_not_migrating(&self, id: &str) -> Result<(), GuestError> {
        if is_migrating(&self.allowlist_path, id) {
            return Err(GuestError::failed(
                "the VM is being migrated: see `peerage guest migration list`",
            ));
        }
        Ok(())
    }

    /// Returns what the allowlist must permit for a power action. Refuses a frozen VM.
    fn power_access(&self, source: Source, id: &str) -> Result<EngineAccess, GuestError> {
        if is_frozen(&self.allowlist_path, id) {
            return Err(GuestError::failed(
                "another node has taken the VM over, and ending or resuming this copy could \
                 damage its disks: see `peerage guide recovery`",
            ));
        }
        if is_managed(&self.allowlist_path, source, id) {
            Ok(EngineAccess::ManagedPower)
        } else {
            Ok(EngineAccess::Power)
        }
    }

    async fn start_console(
        &self,
        spec: ConsoleSpec,
        stream: &UnixStream,
    ) -> Result<(Child, SemaphorePermit<'_>), GuestError> {
        // The console's process checks a guest's access to the host when it opens the console.
        let has_host_access = false;
        let spec = spawn_blocking(move || spec.authorize(has_host_access).map(|_| spec))
            .await
            .map_err(GuestError::failed)??;
        let permit =
            self.consoles.try_acquire().map_err(|_| GuestError::TooManyConsoles(CONSOLES_MAX))?;

        let (child, socket) = spec.spawn_process().await.map_err(subprocess_error)?;
        match &spec.target {
            ConsoleTarget::Host => info!("opens a shell on this host"),
            ConsoleTarget::Guest { guest, .. } => {
                info!("opens a console of {:?} in {}", guest.id, guest.source)
            }
            ConsoleTarget::GuestAgent { guest, .. } => {
                info!("uses the guest agent of {:?}", guest.id)
            }
        }
        send_fd(stream, socket).await.map_err(subprocess_error)?;
        Ok((child, permit))
    }
}
