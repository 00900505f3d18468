//! Validates an operation on a guest, and passes it to the guest's engine.

use peerage_console::Attachment;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::{GuestError, GuestOperation, GuestOutcome, GuestRef};
use peerage_inventory::Engine;
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};
use tokio::time::timeout;

use super::discovery::EngineSite;
use super::driver::EngineError;
use super::engine::{GuestEngine, ReadOnlyEngine};
use super::output::OutputSink;
use super::{docker, incus, libvirt, lxc, machined, pve};

fn engine_at(site: &EngineSite) -> Box<dyn GuestEngine + '_> {
    match site.source.engine {
        Engine::Docker | Engine::Podman => Box::new(docker::DockerEngine(site)),
        Engine::Incus => Box::new(incus::IncusEngine(site)),
        Engine::Libvirt => Box::new(libvirt::LibvirtEngine(site)),
        Engine::Lxc => Box::new(lxc::LxcEngine(site)),
        Engine::Machined => Box::new(machined::MachinedEngine(site)),
        Engine::Pve => Box::new(pve::PveEngine(site)),
        Engine::Qemu | Engine::Other => Box::new(ReadOnlyEngine),
    }
}

/// Carries out an operation, within its timeout.
///
/// # Errors
/// [`GuestError::Denied`] if it needs root, or any error of the engine.
pub async fn perform(
    site: &EngineSite,
    operation: &GuestOperation,
) -> Result<GuestOutcome, GuestError> {
    perform_with_output(site, operation, &OutputSink::default()).await
}

/// Like [`perform`], and sends the engine's log of a migration to `output`.
pub async fn perform_with_output(
    site: &EngineSite,
    operation: &GuestOperation,
    output: &OutputSink,
) -> Result<GuestOutcome, GuestError> {
    operation.validate()?;
    let engine = engine_at(site);
    let outcome = async {
        Ok(match operation {
            GuestOperation::Power(order) => GuestOutcome::Power(engine.power(order).await?),
            GuestOperation::Reset(guest) => {
                engine.reset(guest).await?;
                GuestOutcome::Reset
            }
            GuestOperation::ReadLog(query) => GuestOutcome::ReadLog(engine.read_log(query).await?),
            GuestOperation::ListAddresses(guest) => {
                GuestOutcome::ListAddresses(engine.list_addresses(guest).await?)
            }
            GuestOperation::SetPassword(guest, change) => {
                engine.set_password(guest, change).await?;
                GuestOutcome::SetPassword
            }
            GuestOperation::Migrate(migration) => {
                GuestOutcome::Migrate(engine.migrate(migration, output).await?)
            }
            GuestOperation::ListSnapshots(guest) => {
                GuestOutcome::ListSnapshots(engine.list_snapshots(guest).await?)
            }
            GuestOperation::ChangeSnapshots(request) => {
                engine.change_snapshots(request).await?;
                GuestOutcome::ChangeSnapshots
            }
            GuestOperation::ListConsoles(guest) => {
                GuestOutcome::ListConsoles(engine.list_consoles(guest).await?)
            }
        })
    };
    timeout(operation.timeout(), outcome).await.map_err(|_| GuestError::TimedOut)?
}

/// Opens a console, and returns it with whether it gives access to the host. The caller must apply
/// a timeout.
///
/// # Errors
/// [`GuestError::HostAccess`] if it does and `may_access_host` is false, or any error of the engine.
pub async fn open_console(
    site: &EngineSite,
    guest: &GuestRef,
    request: &ConsoleRequest,
    may_access_host: bool,
) -> Result<(Box<dyn Attachment>, bool), GuestError> {
    guest.validate()?;
    request.console.check_offered(site.source.engine, guest.kind)?;
    let engine = engine_at(site);
    match engine.host_access(guest).await? {
        Some(access) if !may_access_host => Err(GuestError::HostAccess(access)),
        access => Ok((engine.open_console(guest, request).await?, access.is_some())),
    }
}

/// Has a VM's guest agent run a command or copy a file. The caller must apply a timeout.
pub async fn open_guest_agent(
    site: &EngineSite,
    guest: &GuestRef,
    request: &ConsoleRequest,
) -> Result<Box<dyn Attachment>, GuestError> {
    guest.validate()?;
    engine_at(site).open_guest_agent(guest, request).await
}

/// Reads lines of a guest's log. The caller must apply a timeout.
///
/// # Errors
/// [`Health::Denied`](peerage_inventory::Health::Denied) if only root can read it.
pub async fn read_guest_log(
    site: &EngineSite,
    query: &GuestLogQuery,
) -> Result<LogPage, EngineError> {
    GuestOperation::ReadLog(query.clone()).validate().map_err(EngineError::failed)?;
    engine_at(site).read_log(query).await
}
