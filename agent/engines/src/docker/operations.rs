//! The operations on Docker and Podman containers.

use async_trait::async_trait;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::host_access::HostAccess;
use peerage_guest::{GuestError, GuestRef};
use peerage_inventory::{PowerOrder, PowerOutcome};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};

use super::{exec, isolation, logs, power};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};

pub(crate) struct DockerEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for DockerEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        power::apply_power_action(self.0, order).await
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        logs::read_log(self.0, &query.id, &query.lines).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        isolation::host_access(self.0, &guest.id).await
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        exec::start(self.0, &guest.id, request).await
    }
}
