//! The operations on a guest, and their results.
//!
//! Each operation also defines its timeout, the capability that the helper's allowlist must grant,
//! and the checks of its names.

use std::net::IpAddr;
use std::time::Duration;

use peerage_inventory::{Engine, Guest, Kind, PowerOrder, PowerOutcome, Source};
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage};
use serde::{Deserialize, Serialize};

use super::GuestError;
use super::console::ConsoleAvailability;
use super::guest_agent::PasswordChange;
use super::vm::snapshot::{SnapshotChange, SnapshotList};
use super::vm::{MigrationChecks, is_domain_name};

/// Timeout for an operation that only reads.
const READ_TIMEOUT: Duration = Duration::from_secs(8);

/// Extra time that an engine gets to finish a power action, after the agent has stopped waiting.
const POWER_GRACE: Duration = Duration::from_secs(20);

/// Timeout for a reset. libvirt waits up to 30 s for another operation on the same VM.
const RESET_TIMEOUT: Duration = Duration::from_secs(45);

/// Timeout for setting a password. A guest that is frozen is waited for.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(50);

/// Identifies a guest to its engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestRef {
    /// Its engine.
    pub source: Source,
    /// Its ID in the engine.
    pub id: String,
    /// Whether the agent lists it as a VM or a container. No permission may depend on this.
    pub kind: Kind,
}

impl From<&Guest> for GuestRef {
    fn from(guest: &Guest) -> Self {
        Self { source: guest.source(), id: guest.id.clone(), kind: guest.kind }
    }
}

impl GuestRef {
    /// Checks that the ID can be part of a URL, a path or a command line.
    pub fn validate(&self) -> Result<(), GuestError> {
        check_argument(&self.id)
    }
}

/// A migration that an engine carries out within its own cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineMigration {
    /// The guest.
    pub guest: GuestRef,
    /// The host name of the target.
    pub target: String,
    /// The engine's own storage for the disks.
    pub storage: Option<String>,
    /// The bandwidth limit, in KiB/s.
    pub bwlimit: Option<u64>,
    /// Whether the guest runs.
    pub is_running: bool,
    /// Whether to only check it.
    pub is_dry_run: bool,
}

impl EngineMigration {
    /// How long to wait for the engine. After this timeout, the engine continues on its own.
    pub const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

    /// Returns the member of the engine's cluster that is the target, with or without its domain.
    pub fn find_member<'m>(
        &self,
        members: impl Iterator<Item = &'m str> + Clone,
    ) -> Option<&'m str> {
        let short_name = self.target.split('.').next().unwrap_or_default();
        // A match of the full name takes precedence.
        for name in [self.target.as_str(), short_name] {
            if let Some(member) = members.clone().find(|member| member.eq_ignore_ascii_case(name)) {
                return Some(member);
            }
        }
        None
    }
}

/// A change that an engine makes to the snapshots of its own guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineSnapshot {
    /// The guest.
    pub guest: GuestRef,
    /// The change.
    pub change: SnapshotChange,
    /// Whether the guest runs.
    pub is_running: bool,
}

impl EngineSnapshot {
    /// How long to wait for the engine.
    pub const TIMEOUT: Duration = Duration::from_secs(2 * 3600);
}

/// A request to a guest's engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuestOperation {
    /// Starts, stops or pauses the guest.
    Power(PowerOrder),
    /// Resets a running VM, without a shutdown.
    Reset(GuestRef),
    /// Reads lines of its log.
    ReadLog(GuestLogQuery),
    /// Lists its consoles.
    ListConsoles(GuestRef),
    /// Asks its guest agent for its addresses.
    ListAddresses(GuestRef),
    /// Has its guest agent set a password.
    SetPassword(GuestRef, PasswordChange),
    /// Migrates it.
    Migrate(EngineMigration),
    /// Lists its snapshots.
    ListSnapshots(GuestRef),
    /// Changes its snapshots.
    ChangeSnapshots(EngineSnapshot),
}

/// The result of the [`GuestOperation`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuestOutcome {
    /// How far the action has come.
    Power(PowerOutcome),
    /// The VM was reset.
    Reset,
    /// The lines.
    ReadLog(LogPage),
    /// The consoles, in order of preference.
    ListConsoles(Vec<ConsoleAvailability>),
    /// The addresses of its own network cards.
    ListAddresses(Vec<IpAddr>),
    /// The password is set.
    SetPassword,
    /// The checks. The guest has moved, unless one has failed or it was a dry run.
    Migrate(MigrationChecks),
    /// The snapshots.
    ListSnapshots(SnapshotList),
    /// The change is made.
    ChangeSnapshots,
}

impl GuestOperation {
    /// Returns the engine that the operation is for.
    pub fn source(&self) -> Source {
        match self {
            Self::Power(order) => order.source,
            Self::ReadLog(query) => query.source,
            Self::Reset(guest)
            | Self::ListConsoles(guest)
            | Self::ListAddresses(guest)
            | Self::SetPassword(guest, _)
            | Self::ListSnapshots(guest) => guest.source,
            Self::ChangeSnapshots(request) => request.guest.source,
            Self::Migrate(migration) => migration.guest.source,
        }
    }

    /// Returns the name with which `peerage helper allow` permits the operation.
    pub fn capability(&self) -> &'static str {
        match self {
            Self::Power(_) | Self::Reset(_) | Self::ListAddresses(_) => "guests",
            Self::ReadLog(_) => "logs",
            Self::ListConsoles(_) => "consoles",
            Self::SetPassword(..) => "guest-agent",
            Self::Migrate(_) => "migration",
            Self::ListSnapshots(_) | Self::ChangeSnapshots(_) => "snapshots",
        }
    }

    /// Returns whether the allowlist must permit the operation even if the agent's own user has
    /// access to the engine.
    pub fn needs_helper(&self) -> bool {
        match self {
            Self::Power(_) | Self::Reset(_) | Self::ReadLog(_) => false,
            Self::ListConsoles(_)
            | Self::ListAddresses(_)
            | Self::SetPassword(..)
            | Self::Migrate(_)
            | Self::ListSnapshots(_)
            | Self::ChangeSnapshots(_) => true,
        }
    }

    /// Says for the log what the operation changes. `None` if it only reads.
    pub fn describe_change(&self) -> Option<String> {
        match self {
            Self::Power(order) => Some(format!("{} {:?}", order.action, order.name)),
            Self::Reset(guest) => Some(format!("reset {:?}", guest.id)),
            Self::SetPassword(guest, change) => {
                Some(format!("set the password of {:?} in {:?}", change.user, guest.id))
            }
            Self::Migrate(migration) if migration.is_dry_run => None,
            Self::Migrate(EngineMigration { guest, target, .. }) => {
                Some(format!("migrate {:?} to {target:?}", guest.id))
            }
            Self::ChangeSnapshots(EngineSnapshot { guest, change, .. }) => {
                Some(format!("change the snapshot {:?} of {:?}", change.name(), guest.id))
            }
            Self::ReadLog(_)
            | Self::ListConsoles(_)
            | Self::ListAddresses(_)
            | Self::ListSnapshots(_) => None,
        }
    }

    /// Returns how long the engine may take.
    pub fn timeout(&self) -> Duration {
        match self {
            Self::Power(order) => order.response_timeout() + POWER_GRACE,
            Self::Reset(_) => RESET_TIMEOUT,
            Self::SetPassword(..) => PASSWORD_TIMEOUT,
            Self::Migrate(migration) if !migration.is_dry_run => EngineMigration::TIMEOUT,
            Self::ChangeSnapshots(_) => EngineSnapshot::TIMEOUT,
            Self::Migrate(_)
            | Self::ReadLog(_)
            | Self::ListConsoles(_)
            | Self::ListAddresses(_)
            | Self::ListSnapshots(_) => READ_TIMEOUT,
        }
    }

    /// Checks the names that become part of a URL, a path or a command line.
    pub fn validate(&self) -> Result<(), GuestError> {
        match self {
            // A domain is addressed by its UUID, and can have any name.
            Self::Power(order) if order.source.engine == Engine::Libvirt => {
                check_argument(&order.id)
            }
            Self::Power(order) => {
                check_argument(&order.name)?;
                check_argument(&order.id)
            }
            Self::ReadLog(query) => {
                // A domain's name can have wildcards and a leading dot. That is safe, because its log
                // is not looked up by the name of a systemd unit.
                let is_libvirt_domain =
                    query.source.engine == Engine::Libvirt && is_domain_name(&query.name);
                if !is_libvirt_domain {
                    check_file_name(&query.name)?;
                }
                check_file_name(&query.id)
            }
            Self::Reset(guest)
            | Self::ListConsoles(guest)
            | Self::ListAddresses(guest)
            | Self::ListSnapshots(guest) => guest.validate(),
            Self::SetPassword(guest, change) => {
                change.validate()?;
                guest.validate()
            }
            Self::ChangeSnapshots(request) => {
                request.guest.validate()?;
                check_argument(request.change.name())
            }
            Self::Migrate(EngineMigration { guest, target, storage, .. }) => {
                guest.validate()?;
                check_argument(target)?;
                storage.as_deref().map_or(Ok(()), check_argument)
            }
        }
    }
}

/// Rejects a name that a program could take for an option or a path.
fn check_argument(text: &str) -> Result<(), GuestError> {
    let is_valid =
        text.starts_with(|c: char| c.is_alphanumeric() || c == '_') && !text.contains(['/', '\0']);
    if !is_valid {
        return Err(GuestError::InvalidName(text.to_owned()));
    }
    Ok(())
}

/// Rejects a name that is a path or starts with a dot. Also rejects wildcards, which journalctl
/// would expand in the name of a unit.
fn check_file_name(text: &str) -> Result<(), GuestError> {
    let is_valid = !text.starts_with('.') && !text.contains(['/', '\0', '*', '?', '[']);
    if !is_valid {
        return Err(GuestError::InvalidName(text.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_cannot_be_an_option_a_path_or_the_host() {
        let guest = |id: &str| GuestRef {
            source: Engine::Machined.into(),
            id: id.to_owned(),
            kind: Kind::Container,
        };
        for id in ["", "--all", ".host", "a/../b", "a\0"] {
            assert_eq!(guest(id).validate(), Err(GuestError::InvalidName(id.to_owned())));
        }
        assert_eq!(guest("web-1@lab").validate(), Ok(()));
    }
}
