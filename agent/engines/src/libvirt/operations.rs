//! The operations on libvirt domains.

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use peerage_guest::console::{ConsoleAvailability, ConsoleKind, ConsoleRequest};
use peerage_guest::guest_agent::PasswordChange;
use peerage_guest::host_access::HostAccess;
use peerage_guest::{GuestError, GuestRef};
use peerage_inventory::{PowerOrder, PowerOutcome};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};
use tokio::time::timeout;

use super::guest_agent::client::GuestAgent;
use super::{RESET, apply_power_action, close_connection, console, guest_agent, open_domain};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::logs::read_libvirt_log;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

async fn domain_name(site: &EngineSite, id: &str) -> Result<String, EngineError> {
    let (rpc, domain) = open_domain(site, id).await?;
    close_connection(rpc).await;
    Ok(domain.name)
}

pub(crate) struct LibvirtEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for LibvirtEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        apply_power_action(self.0, order).await
    }

    async fn reset(&self, guest: &GuestRef) -> Result<(), EngineError> {
        let (mut rpc, domain) = open_domain(self.0, &guest.id).await?;
        let reply = rpc.call_procedure(RESET, domain.encode().put_u32(0)).await?;
        close_connection(rpc).await;
        reply.map(drop)
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        // The file is named after the domain, which can have the VM's former name. The log matters
        // most when libvirt hangs, so that is not waited for.
        let name = match timeout(LOOKUP_TIMEOUT, domain_name(self.0, &query.id)).await {
            Ok(Ok(name)) => name,
            _ => query.name.clone(),
        };
        read_libvirt_log(&GuestLogQuery { name, ..query.clone() }).await
    }

    async fn list_consoles(
        &self,
        guest: &GuestRef,
    ) -> Result<Vec<ConsoleAvailability>, GuestError> {
        let devices = console::read_devices(self.0, &guest.id).await?;
        Ok(vec![
            (ConsoleKind::Screen, devices.vnc.map(drop)),
            (ConsoleKind::Serial, devices.serial.map(drop)),
        ])
    }

    async fn list_addresses(&self, guest: &GuestRef) -> Result<Vec<IpAddr>, EngineError> {
        guest_agent::list_addresses(self.0, &guest.id).await
    }

    async fn set_password(
        &self,
        guest: &GuestRef,
        change: &PasswordChange,
    ) -> Result<(), GuestError> {
        let agent = GuestAgent::connect(self.0, &guest.id).await?;
        let result = agent.set_password(change).await;
        agent.disconnect().await;
        result
    }

    async fn open_guest_agent(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        guest_agent::session::open(self.0, &guest.id, request).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        let devices = console::read_devices(self.0, &guest.id).await?;
        Ok(devices.is_container.then_some(HostAccess::Unknown))
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        console::open(self.0, &guest.id, request).await
    }
}
