//! The logs, consoles and delegated migrations of this node's guests.

use std::path::PathBuf;

use peerage_api::guests::consoles::{ConsoleKind, GuestConsole, console_error};
use peerage_api::{ApiError, ErrorCode};
use peerage_engines::EngineSite;
use peerage_guest::vm::MigrationChecks;
use peerage_guest::{EngineMigration, GuestError, GuestOperation, GuestOutcome, GuestRef};
use peerage_helper::{ConsoleTarget, OutputHandler};
use peerage_inventory::{Guest, GuestKey, Source, State};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage, LogQuery};

use super::Guests;
use super::dispatch::{configured_path, perform, perform_with_output};
use super::local::LocalGuests;

impl Guests {
    /// Reads lines of a guest's log.
    ///
    /// # Errors
    /// There is no such guest or log, or root does not allow reading it.
    pub async fn read_log(&self, guest: &GuestKey, lines: LogQuery) -> Result<LogPage, ApiError> {
        let (Guest { id, name, .. }, site) = self.find_local(guest).await?;
        let query = GuestLogQuery { source: site.source, id, name: name.clone(), lines };
        match perform(self.helper(), &site, &GuestOperation::ReadLog(query)).await {
            Ok(GuestOutcome::ReadLog(page)) => Ok(page),
            result => {
                let why = result.err().unwrap_or(GuestError::UnexpectedResponse);
                let message = format!("the log of {} cannot be read: {why}", name.escape_debug());
                Err(ApiError::new(ErrorCode::Failed, message))
            }
        }
    }

    /// Lists the consoles of a guest.
    ///
    /// # Errors
    /// There is no such guest, or root does not allow consoles.
    pub async fn list_consoles(&self, guest: &GuestKey) -> Result<Vec<GuestConsole>, ApiError> {
        let (guest, site) = self.find_local(guest).await?;
        if ConsoleKind::offered_by(guest.engine, guest.kind).is_empty() {
            return Ok(Vec::new());
        }
        let outcome =
            perform(self.helper(), &site, &GuestOperation::ListConsoles((&guest).into())).await;
        let GuestOutcome::ListConsoles(consoles) = outcome.map_err(console_error)? else {
            return Err(console_error(GuestError::UnexpectedResponse));
        };
        Ok(consoles
            .into_iter()
            .map(|(console, device)| GuestConsole {
                console,
                unavailable: device.err().map(|why| why.to_string()),
            })
            .collect())
    }

    /// Returns a guest's full name, and where the helper opens its console.
    ///
    /// # Errors
    /// There is no such guest or console, or the guest does not run.
    pub async fn find_console(
        &self,
        guest: &GuestKey,
        kind: ConsoleKind,
        may_access_host: bool,
    ) -> Result<(String, ConsoleTarget), ApiError> {
        let (guest, site) = self.find_local(guest).await?;
        kind.check_offered(guest.engine, guest.kind).map_err(console_error)?;
        let name = self.check_running(&guest, kind)?;
        let configured_path = configured_path(&site);
        Ok((
            name,
            ConsoleTarget::Guest { guest: (&guest).into(), configured_path, may_access_host },
        ))
    }

    /// Returns the full name of a VM whose guest agent is to be used, the VM, and its engine's socket
    /// if the configuration sets one.
    ///
    /// # Errors
    /// There is no such guest, or it does not run.
    pub async fn find_guest_agent(
        &self,
        guest: &GuestKey,
    ) -> Result<(String, GuestRef, Option<PathBuf>), ApiError> {
        let (guest, site) = self.find_local(guest).await?;
        let name = self.check_running(&guest, ConsoleKind::Shell)?;
        Ok((name, (&guest).into(), configured_path(&site)))
    }

    /// Returns a guest's full name, unless its state rules this kind of console out.
    fn check_running(&self, guest: &Guest, kind: ConsoleKind) -> Result<String, ApiError> {
        let name = format!("{}/{}:{}", self.node.name(), guest.engine, guest.name);
        if guest.state.is_off() {
            return Err(ApiError::new(ErrorCode::Refused, format!("{name} is not running"))
                .hint(format!("start it with `peerage guest start {name}`")));
        }
        // A command in a frozen container would hang, but a paused VM's screen shows why it paused.
        if guest.state == State::Paused && kind == ConsoleKind::Shell {
            return Err(ApiError::new(ErrorCode::Refused, format!("{name} is paused"))
                .hint(format!("resume it with `peerage guest resume {name}`")));
        }
        Ok(name)
    }

    /// Returns one of this node's guests.
    ///
    /// # Errors
    /// There is no such guest.
    pub async fn local_guest(&self, key: &GuestKey) -> Result<Guest, ApiError> {
        self.find_local(key).await.map(|(guest, _)| guest)
    }

    /// Has a guest's engine check or carry out a migration within its own cluster.
    pub async fn migrate_in_engine(
        &self,
        migration: EngineMigration,
        on_output: OutputHandler<'_>,
    ) -> Result<MigrationChecks, GuestError> {
        let site = self.engine_site(migration.guest.source)?;
        let operation = GuestOperation::Migrate(migration);
        match perform_with_output(self.helper(), &site, &operation, Some(on_output)).await? {
            GuestOutcome::Migrate(checks) => Ok(checks),
            _ => Err(GuestError::UnexpectedResponse),
        }
    }

    /// Passes an operation to its engine on this host.
    pub async fn perform(&self, operation: &GuestOperation) -> Result<GuestOutcome, GuestError> {
        perform(self.helper(), &self.engine_site(operation.source())?, operation).await
    }

    fn engine_site(&self, source: Source) -> Result<EngineSite, GuestError> {
        let site = self.local_guests.borrow().site(source).cloned();
        site.ok_or_else(|| GuestError::failed(format!("{source} was not found on this host")))
    }

    async fn find_local(&self, key: &GuestKey) -> Result<(Guest, EngineSite), ApiError> {
        let local = LocalGuests::wait_for_guest(&self.local_guests, key).await;
        if let Some(guest) = local.inventory.guest(key)
            && let Some(site) = local.site(guest.source())
        {
            return Ok((guest.clone(), site.clone()));
        }
        let message = format!("{} has no guest {guest}", self.node.name(), guest = key);
        Err(ApiError::new(ErrorCode::NotFound, message)
            .hint("`peerage guest list` lists the guests"))
    }
}
