//! The operations on libvirt domains.

use std::net::IpAddr;

use async_trait::async_trait;
use peerage_guest::console::{ConsoleAvailability, ConsoleKind, ConsoleRequest};
use peerage_guest::host_access::HostAccess;
use peerage_guest::{GuestError, GuestRef};
use peerage_model::guests::{PowerOrder, PowerOutcome};
use peerage_model::logs::{GuestLogQuery, LogPage};

use super::{apply_power_action, console, guest_agent, reset_domain};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::logs::read_libvirt_log;

pub(crate) struct LibvirtEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for LibvirtEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        apply_power_action(self.0, order).await
    }

    async fn reset(&self, guest: &GuestRef) -> Result<(), EngineError> {
        reset_domain(self.0, &guest.id).await
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        read_libvirt_log(query).await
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

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        let devices = console::read_devices(self.0, &guest.id).await?;
        Ok(devices.is_container.then_some(HostAccess::Unknown))
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        console::open(self.0, &guest.id, request).await
    }
}
