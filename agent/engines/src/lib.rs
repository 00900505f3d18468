//! Drivers for the engines that run guests on this host: discovery, listing, event watching, power
//! actions, logs and consoles.
//!
//! This crate knows nothing about nodes or clusters. The agent first runs it with its own
//! privileges. If an engine denies access, the privileged helper runs the same code as root,
//! provided that root has allowlisted the engine. Every call has a time and size limit, and no
//! engine is started or kept running just to be monitored.

mod command;
mod discovery;
mod docker;
mod driver;
mod engine;
mod http;
mod incus;
mod libvirt;
mod logs;
mod lxc;
mod machined;
mod operations;
mod output;
mod polled;
mod processes;
mod pve;
mod qemu;
mod system_container;
mod systemd;
mod watch;
mod xdr;

pub use discovery::{EnginePaths, EngineSite, discover_engines};
pub use driver::EngineError;
pub use incus::admin::{IncusAdmin, IncusAnswer};
pub use incus::pool_mount::find_stale_pool_mount;
pub use libvirt::admin::{DomainState, LibvirtAdmin};
pub use libvirt::control::find_unresponsive_domains;
pub use libvirt::guest_agent::domains_with_guest_agent;
pub use libvirt::migration::{MigrationParameters, RunState};
pub use libvirt::statistics::{DeviceCounters, DomainStatistics, read_domain_statistics};
pub use logs::read_journal;
pub use operations::{
    open_console, open_guest_agent, perform, perform_with_output, read_guest_log,
};
pub use output::OutputSink;
use peerage_inventory::{Engine, Health, Report};
pub use processes::{Neighbours, Usage, count_running_by_cgroups, network_of, own_macs, usage_of};
pub use systemd::unit_exists;
use tokio::sync::mpsc;

use self::polled::PollingDriver;
use self::watch::watch_with;

/// Sends reports of an engine's guests and health until the receiver is dropped. Returns early,
/// with the error, only if this user is denied access to the engine.
pub async fn watch(site: &EngineSite, reports: &mpsc::Sender<Report>) -> Option<EngineError> {
    let watching = async {
        match site.source.engine {
            Engine::Docker | Engine::Podman => {
                watch_with(docker::Docker::new(site), site, reports).await
            }
            Engine::Incus => watch_with(incus::Incus::new(site), site, reports).await,
            Engine::Libvirt => watch_with(libvirt::Libvirt::new(site), site, reports).await,
            Engine::Machined => watch_with(machined::Machined::new(site), site, reports).await,
            Engine::Lxc => watch_with(PollingDriver::new(lxc::Lxc::new(site)), site, reports).await,
            Engine::Pve => watch_with(PollingDriver::new(pve::Pve::new(site)), site, reports).await,
            Engine::Qemu => {
                watch_with(PollingDriver::new(qemu::Qemu::default()), site, reports).await
            }
            Engine::Other => {
                EngineError::new(Health::Denied, "this version does not know the engine")
            }
        }
    };
    tokio::select! {
        denied = Box::pin(watching) => Some(denied),
        () = reports.closed() => None,
    }
}
