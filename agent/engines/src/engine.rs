//! The trait through which each engine carries out operations on its guests.

use std::net::IpAddr;

use async_trait::async_trait;
use peerage_console::Attachment;
use peerage_guest::console::{ConsoleAvailability, ConsoleKind, ConsoleRequest, UnsupportedError};
use peerage_guest::guest_agent::{GuestAgentError, PasswordChange};
use peerage_guest::host_access::HostAccess;
use peerage_guest::vm::MigrationChecks;
use peerage_guest::vm::snapshot::SnapshotList;
use peerage_guest::{EngineMigration, EngineSnapshot, GuestError, GuestRef};
use peerage_inventory::{PowerOrder, PowerOutcome};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};

use super::driver::EngineError;
use super::output::OutputSink;

/// An open console, or why it could not be opened.
pub(super) type ConsoleResult = Result<Box<dyn Attachment>, GuestError>;

/// The operations of an engine. Each default refuses, so an engine implements only what it can do.
/// The caller has validated the names, and applies a timeout.
#[async_trait]
pub(super) trait GuestEngine: Send + Sync {
    /// Starts, stops or pauses a guest.
    async fn power(&self, _order: &PowerOrder) -> Result<PowerOutcome, EngineError> {
        Err(EngineError::failed("its guests are read-only in peerage"))
    }

    /// Resets a running VM.
    async fn reset(&self, guest: &GuestRef) -> Result<(), EngineError> {
        let engine = guest.source.engine;
        Err(EngineError::failed(format!("{engine} guests cannot be reset")))
    }

    /// Reads lines of a guest's log.
    async fn read_log(&self, query: &GuestLogQuery) -> Result<LogPage, EngineError> {
        let engine = query.source.engine;
        Err(EngineError::failed(format!("logs are not available for {engine} guests")))
    }

    /// Lists the engine's consoles. The default is for those that need no device in the guest.
    async fn list_consoles(
        &self,
        guest: &GuestRef,
    ) -> Result<Vec<ConsoleAvailability>, GuestError> {
        let offered = ConsoleKind::offered_by(guest.source.engine, guest.kind);
        Ok(offered.iter().map(|kind| (*kind, Ok(()))).collect())
    }

    /// Asks the agent in a guest for its addresses. The default is for engines that have none.
    async fn list_addresses(&self, _guest: &GuestRef) -> Result<Vec<IpAddr>, EngineError> {
        Ok(Vec::new())
    }

    /// Has the guest agent of a VM set a password.
    async fn set_password(
        &self,
        _guest: &GuestRef,
        _change: &PasswordChange,
    ) -> Result<(), GuestError> {
        Err(GuestAgentError::OtherEngine.into())
    }

    /// Has the guest agent of a VM run a command, or copy a file.
    async fn open_guest_agent(
        &self,
        _guest: &GuestRef,
        _request: &ConsoleRequest,
    ) -> ConsoleResult {
        Err(GuestAgentError::OtherEngine.into())
    }

    /// Checks a migration within the engine's own cluster and, unless it is a dry run, waits for it.
    async fn migrate(
        &self,
        migration: &EngineMigration,
        _output: &OutputSink,
    ) -> Result<MigrationChecks, EngineError> {
        let engine = migration.guest.source.engine;
        Err(EngineError::failed(format!("{engine} guests cannot be migrated")))
    }

    /// Lists the snapshots of a guest.
    async fn list_snapshots(&self, guest: &GuestRef) -> Result<SnapshotList, EngineError> {
        let engine = guest.source.engine;
        Err(EngineError::failed(format!("{engine} guests have no snapshots")))
    }

    /// Takes or deletes a snapshot, or rolls back to one.
    async fn change_snapshots(&self, request: &EngineSnapshot) -> Result<(), EngineError> {
        let engine = request.guest.source.engine;
        Err(EngineError::failed(format!("{engine} guests have no snapshots")))
    }

    /// Returns how a console of the guest gives access to the host, if it does.
    async fn host_access(&self, _guest: &GuestRef) -> Result<Option<HostAccess>, GuestError> {
        Ok(Some(HostAccess::Unknown))
    }

    /// Opens a console of a kind that the engine offers.
    async fn open_console(&self, guest: &GuestRef, _request: &ConsoleRequest) -> ConsoleResult {
        Err(UnsupportedError::Engine(guest.source.engine).into())
    }
}

/// An engine whose guests are only listed.
pub(super) struct ReadOnlyEngine;

impl GuestEngine for ReadOnlyEngine {}
