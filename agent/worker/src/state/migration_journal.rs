//! The journal of a migration: a file in the state directory of each side, with that side's phase.
//!
//! The journal outlives the worker process that runs the migration, so that a later worker can
//! finish or undo it. The hook that libvirt runs before it starts a VM reads the journal too, to
//! decide whether the VM may start on this host. `migration` explains the phases.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use peerage_guest::vm::{MigrationId, MigrationPhase, MigrationState, VmId};
use peerage_helper::vms::MIGRATION_EXTENSION;
use peerage_vm::format::{FIRST_FORMAT, OWNERS_FORMAT, Stored};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, optional};
use crate::state::{LOCK, LOCK_TIMEOUT, LockMode, StateDir};

const WORKERS_LOCK: &str = "migration-workers";

/// The journal of one migration. Its JSON is a stored format. The VM's own record has the spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Journal {
    #[serde(flatten)]
    pub(crate) state: MigrationState,
    /// The indexes of the disks of which each side has its own volume. No other disk is ever
    /// deleted.
    pub(crate) copied: BTreeSet<u8>,
    /// The storages that both sides share.
    pub(crate) shared: BTreeSet<String>,
    /// Whether the VM was running, and not paused or stopped, when the migration began.
    pub(crate) was_running: bool,
    /// The ID of the boot in which the migration began.
    pub(crate) boot: String,
    /// On the source, whether only the changes since a replica are sent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) uses_replica: bool,
    /// On the source, the replica that its copy becomes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) future_replica: Option<FutureReplica>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FutureReplica {
    /// The indexes of the disks whose volumes stay.
    pub(crate) disks: BTreeSet<u8>,
    pub(crate) every_s: u32,
    /// When the migration began, in milliseconds since 1970.
    pub(crate) time_ms: u64,
}

impl Stored for Journal {
    fn lowest_format(&self) -> u32 {
        if self.uses_replica || self.future_replica.is_some() {
            OWNERS_FORMAT
        } else {
            FIRST_FORMAT
        }
    }
}

impl Journal {
    /// Returns the first journal of a side, for a stopped guest of which no disk is copied.
    pub(crate) fn new(
        id: &MigrationId,
        vm: &VmId,
        name: &str,
        peer: &str,
        phase: MigrationPhase,
    ) -> Self {
        let state = MigrationState {
            id: id.clone(),
            vm: vm.clone(),
            name: name.to_owned(),
            peer: peer.to_owned(),
            phase,
            is_active: false,
            problem: None,
        };
        Self {
            state,
            copied: [].into(),
            shared: [].into(),
            was_running: false,
            boot: boot_id(),
            uses_replica: false,
            future_replica: None,
        }
    }

    /// Fails if this host already has the journal of a migration that another node offers.
    pub(crate) fn check_id_is_unused(state_dir: &StateDir, id: &MigrationId) -> Result<()> {
        if Self::read(state_dir, id)?.is_some() {
            fail!(Refused, "the other node has reused the ID of a migration");
        }
        Ok(())
    }

    pub(crate) fn read(state_dir: &StateDir, id: &MigrationId) -> Result<Option<Self>> {
        state_dir.read_json(id, MIGRATION_EXTENSION)
    }

    pub(crate) fn write(&self, state_dir: &StateDir) -> Result<()> {
        state_dir.write_json(&self.state.id, MIGRATION_EXTENSION, self)
    }

    /// Deletes the journal and its lock file. That must be durable, since the other side deletes
    /// its own journal once it learns of it.
    pub(crate) fn remove(&self, state_dir: &StateDir) -> Result<()> {
        let id = &self.state.id;
        for path in [state_dir.path(id, MIGRATION_EXTENSION), state_dir.path(lock_name(id), LOCK)] {
            optional(fs::remove_file(&path).at(&path))?;
        }
        state_dir.sync()
    }
}

/// Takes the lock of one migration, which a worker holds for as long as it works on it.
pub(crate) fn lock(state_dir: &StateDir, id: &MigrationId, wait: Duration) -> Result<File> {
    state_dir.lock(lock_name(id), LockMode::Exclusive, wait)
}

/// Takes the shared lock that every sending or receiving worker holds. A worker can outlive the
/// agent that started it. The lock shows a restarted agent that a journal may still appear.
pub(crate) fn lock_as_worker(state_dir: &StateDir) -> Result<File> {
    state_dir.lock(WORKERS_LOCK, LockMode::Shared, LOCK_TIMEOUT)
}

/// Returns whether any worker holds the lock of [`lock_as_worker`].
pub(crate) fn has_workers(state_dir: &StateDir) -> bool {
    File::open(state_dir.path(WORKERS_LOCK, LOCK)).is_ok_and(|file| file.try_lock().is_err())
}

pub(crate) fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

pub(crate) fn read_all(state_dir: &StateDir) -> Result<Vec<Journal>> {
    let mut journals = Vec::new();
    for id in state_dir.list(MIGRATION_EXTENSION)? {
        if let Some(journal) = Journal::read(state_dir, &id)? {
            journals.push(journal);
        }
    }
    Ok(journals)
}

/// Returns the migrations of which this host has a journal, after making their phases durable.
pub(crate) fn list(state_dir: &StateDir) -> Result<Vec<MigrationState>> {
    let mut migrations = Vec::new();
    for journal in read_all(state_dir)? {
        // A migration is active while a worker holds its lock.
        let lock_file = File::open(state_dir.path(lock_name(&journal.state.id), LOCK));
        let is_active = lock_file.is_ok_and(|file| file.try_lock_shared().is_err());
        migrations.push(MigrationState { is_active, ..journal.state });
    }

    // The agent reports these phases to the other side, so a power cut must not undo them. Their
    // writers may not have synced them.
    if !migrations.is_empty() {
        state_dir.sync()?;
    }
    Ok(migrations)
}

/// Returns the phase of the migration that keeps other operations off a VM, if there is one. This
/// depends only on the journals, and not on any lock file.
pub(crate) fn find_lock(state_dir: &StateDir, vm: &VmId) -> Result<Option<MigrationPhase>> {
    for journal in read_all(state_dir)? {
        let migration = journal.state;
        if migration.vm == *vm && migration.phase.locks_vm() {
            return Ok(Some(migration.phase));
        }
    }
    Ok(None)
}

/// Returns the name of a migration's lock file. The name is not a UUID, so the recovery of VMs and
/// uploads leaves the file alone.
fn lock_name(id: &MigrationId) -> String {
    format!("migration-{id}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::WithFormat;

    #[test]
    fn journal_of_format_1_is_read_whole() {
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("../golden/migration-1.json")).unwrap();
        let journal = Journal::deserialize(&golden).unwrap();
        assert_eq!(serde_json::to_value(WithFormat::new(&journal)).unwrap(), golden);
    }
}
