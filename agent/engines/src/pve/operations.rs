//! The operations on Proxmox VE guests.

use async_trait::async_trait;
use peerage_guest::console::{ConsoleAvailability, ConsoleRequest};
use peerage_guest::host_access::HostAccess;
use peerage_guest::vm::MigrationChecks;
use peerage_guest::vm::snapshot::SnapshotList;
use peerage_guest::{EngineMigration, EngineSnapshot, GuestError, GuestRef};
use peerage_inventory::{PowerOrder, PowerOutcome};

use super::{console, migration, power, snapshots};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::output::OutputSink;

pub(crate) struct PveEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for PveEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        power::apply_power_action(self.0, order).await
    }

    async fn reset(&self, guest: &GuestRef) -> Result<(), EngineError> {
        power::reset_vm(self.0, &guest.id).await
    }

    async fn list_consoles(
        &self,
        guest: &GuestRef,
    ) -> Result<Vec<ConsoleAvailability>, GuestError> {
        Ok(vec![console::availability(self.0, &guest.id).await?])
    }

    async fn migrate(
        &self,
        request: &EngineMigration,
        output: &OutputSink,
    ) -> Result<MigrationChecks, EngineError> {
        migration::migrate(self.0, request, output).await
    }

    async fn list_snapshots(&self, guest: &GuestRef) -> Result<SnapshotList, EngineError> {
        snapshots::list(self.0, &guest.id).await
    }

    async fn change_snapshots(&self, request: &EngineSnapshot) -> Result<(), EngineError> {
        snapshots::change(self.0, request).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        console::host_access(self.0, &guest.id).await
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        console::open(self.0, &guest.id, request).await
    }
}
