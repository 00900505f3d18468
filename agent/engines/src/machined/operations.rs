//! The operations on the machines of systemd-machined.

use async_trait::async_trait;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::host_access::HostAccess;
use peerage_guest::{GuestError, GuestRef};
use peerage_inventory::{Kind, PowerOrder, PowerOutcome};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};

use super::{apply_power_action, list_guests};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::logs::read_journal;
use crate::system_container::{attach_with, check_isolation, not_running_error};
use crate::systemd::Bus;

pub(crate) struct MachinedEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for MachinedEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        apply_power_action(self.0, order).await
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        let service = format!("systemd-nspawn@{}.service", query.name);
        let scope = format!("machine-{}.scope", query.name.replace('-', "\\x2d"));
        read_journal(&[service, scope], &query.lines).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        Ok(check_isolation(self.init_pid(&guest.id).await?).err())
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        // `machinectl shell` needs systemd and D-Bus in the container, and has no exit code.
        let pid = self.init_pid(&guest.id).await?;
        let target = pid.to_string();
        let enter = vec!["nsenter", "--all", "--root", "--wd", "--target", &target, "--"];
        attach_with(&[enter, request.command_or_shell()].concat(), Some(pid), request)
    }
}

impl MachinedEngine<'_> {
    /// Returns the PID of a container's init process. The leader of a VM is a process of the host.
    async fn init_pid(&self, name: &str) -> Result<u32, GuestError> {
        let machines = list_guests(&Bus::connect(&self.0.place).await?).await?;
        let container =
            machines.iter().find(|machine| machine.id == name && machine.kind == Kind::Container);
        container.and_then(|machine| machine.pid).ok_or_else(not_running_error)
    }
}
