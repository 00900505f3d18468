//! The operations on LXC containers.

use async_trait::async_trait;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::host_access::HostAccess;
use peerage_guest::{GuestError, GuestRef};
use peerage_inventory::{Action, PowerOrder, PowerOutcome};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};

use crate::command::run_command;
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::engine::{ConsoleResult, GuestEngine};
use crate::logs::read_lxc_log;
use crate::system_container::{attach_with, check_isolation, lxc_init_pid};

pub(crate) struct LxcEngine<'s>(pub(crate) &'s EngineSite);

#[async_trait]
impl GuestEngine for LxcEngine<'_> {
    async fn power(&self, order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        // Without --nokill, lxc-stop kills after a minute.
        let (argv, outcome): (&[&str], _) = match order.action {
            Action::Start => (&["lxc-start"], PowerOutcome::Done),
            Action::Stop => (&["lxc-stop", "--nokill", "--nowait"], PowerOutcome::Begun),
            Action::Restart => (&["lxc-stop", "--reboot", "--nowait"], PowerOutcome::Begun),
            Action::Kill => (&["lxc-stop", "--kill"], PowerOutcome::Done),
            Action::Pause => (&["lxc-freeze"], PowerOutcome::Done),
            Action::Resume => (&["lxc-unfreeze"], PowerOutcome::Done),
        };
        let selection = ["--lxcpath", &self.0.place.to_string_lossy(), "--name", &order.name];
        run_command(None, &[argv, &selection].concat()).await.map(|_| outcome)
    }

    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        read_lxc_log(&self.0.place, query).await
    }

    async fn host_access(&self, guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        let selection = ["--lxcpath", &self.0.place.to_string_lossy(), "--name", &guest.id];
        Ok(check_isolation(lxc_init_pid(&selection).await?).err())
    }

    async fn open_console(&self, guest: &GuestRef, request: &ConsoleRequest) -> ConsoleResult {
        let folder = self.0.place.to_string_lossy();
        let attach =
            vec!["lxc-attach", "--lxcpath", &folder, "--name", &guest.id, "--keep-env", "--"];
        let pid = lxc_init_pid(&["--lxcpath", &folder, "--name", &guest.id]).await.ok();
        attach_with(&[attach, request.command_or_shell()].concat(), pid, request)
    }
}
