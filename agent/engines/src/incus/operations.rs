//! The operations on Incus and LXD instances.

use async_trait::async_trait;
use hyper::Method;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::host_access::HostAccess;
use peerage_guest::host_access::incus::check_instance;
use peerage_guest::vm::MigrationChecks;
use peerage_guest::vm::container::MOUNT_PREFIX;
use peerage_guest::vm::passthrough::ITEM_PREFIX;
use peerage_guest::vm::snapshot::SnapshotList;
use peerage_guest::{EngineMigration, EngineSnapshot, GuestError, GuestRef};
use peerage_inventory::{Action, PowerOrder, PowerOutcome, is_container_uuid};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};
use serde_json::{Value, json};

use super::{
    Incus, exec, instance_path, migration, pool_mount, read_console_log, snapshots, state_path,
};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::output::OutputSink;

pub(crate) struct IncusEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for IncusEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        let action = match order.action {
            Action::Kill => "stop",
            Action::Pause => "freeze",
            Action::Resume => "unfreeze",
            action => action.as_str(),
        };
        let force = order.action == Action::Kill;
        let body = json!({"action": action, "force": force, "timeout": order.deadline().as_secs()});
        let mut incus = Incus::new(self.0);
        if order.action == Action::Start && is_container_uuid(&order.id) {
            pool_mount::check_pool(&mut incus, &order.id).await?;
        }
        incus.run_operation(Method::PUT, &state_path(&order.id), &body).await?;
        Ok(PowerOutcome::Done)
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        read_console_log(self.0, &query.id, &query.lines).await
    }

    async fn migrate(
        &self,
        request: &EngineMigration,
        _output: &OutputSink,
    ) -> Result<MigrationChecks, EngineError> {
        migration::migrate(self.0, request).await
    }

    async fn list_snapshots(&self, guest: &GuestRef) -> Result<SnapshotList, EngineError> {
        snapshots::list(self.0, &guest.id).await
    }

    async fn change_snapshots(&self, request: &EngineSnapshot) -> Result<(), EngineError> {
        snapshots::change(self.0, &request.guest.id, &request.change).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        let mut instance: Value =
            Incus::new(self.0).get_metadata(&instance_path(&guest.id, "")).await?;
        // Root has listed these directories and devices for the containers of peerage, and for their users.
        if is_container_uuid(&guest.id)
            && let Some(devices) =
                instance.get_mut("expanded_devices").and_then(Value::as_object_mut)
        {
            devices.retain(|name, device| {
                let is_named_device =
                    name.starts_with(ITEM_PREFIX) && device["type"] == "unix-char";
                !name.starts_with(MOUNT_PREFIX) && !is_named_device
            });
        }
        Ok(check_instance(&instance).err())
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        exec::start(self.0, &guest.id, request).await
    }
}
