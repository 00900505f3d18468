//! The journal of a migration: a file in the state directory of each side, with that side's phase.
//!
//! The journal outlives its worker. It shows libvirt's hook whether the VM may start on this host,
//! and lets a later worker finish or undo the migration. `migration` explains the phases.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use peerage_guest::vm::{MigrationId, MigrationPhase, MigrationState, VmId};
use peerage_helper::vms::MIGRATION_EXTENSION;
use peerage_vm::Result;
use peerage_vm::format::{FIRST_FORMAT, Stored};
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
}

impl Stored for Journal {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

impl Journal {
    pub(crate) fn read(state: &StateDir, id: &MigrationId) -> Result<Option<Self>> {
        state.read_json(id, MIGRATION_EXTENSION)
    }

    pub(crate) fn write(&self, state: &StateDir) -> Result<()> {
        state.write_json(&self.state.id, MIGRATION_EXTENSION, self)
    }

    /// Deletes the journal and its lock file. That must be durable, since the other side deletes
    /// its own journal once it learns of it.
    pub(crate) fn remove(&self, state: &StateDir) -> Result<()> {
        let id = &self.state.id;
        for path in [state.path(id, MIGRATION_EXTENSION), state.path(lock_name(id), LOCK)] {
            optional(fs::remove_file(&path).at(&path))?;
        }
        state.sync()
    }
}

/// Takes the lock that a migration's worker holds. The VM's own lock is left to the hook.
pub(crate) fn lock(state: &StateDir, id: &MigrationId, wait: Duration) -> Result<File> {
    state.lock(lock_name(id), LockMode::Exclusive, wait)
}

/// Takes the shared lock that every sending or receiving worker holds. A worker can outlive its
/// agent and write its journal late, so the next agent's recovery checks this lock too.
pub(crate) fn lock_as_worker(state: &StateDir) -> Result<File> {
    state.lock(WORKERS_LOCK, LockMode::Shared, LOCK_TIMEOUT)
}

/// Returns whether any worker holds the lock of [`lock_as_worker`].
pub(crate) fn has_workers(state: &StateDir) -> bool {
    File::open(state.path(WORKERS_LOCK, LOCK)).is_ok_and(|file| file.try_lock().is_err())
}

pub(crate) fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

pub(crate) fn read_all(state: &StateDir) -> Result<Vec<Journal>> {
    let mut journals = Vec::new();
    for id in state.list(MIGRATION_EXTENSION)? {
        if let Some(journal) = Journal::read(state, &id)? {
            journals.push(journal);
        }
    }
    Ok(journals)
}

/// Returns the migrations of which this host has a journal, after making their phases durable.
pub(crate) fn list(state: &StateDir) -> Result<Vec<MigrationState>> {
    let mut migrations = Vec::new();
    for journal in read_all(state)? {
        // A migration is active while a worker holds its lock.
        let lock_file = File::open(state.path(lock_name(&journal.state.id), LOCK));
        let is_active = lock_file.is_ok_and(|file| file.try_lock_shared().is_err());
        migrations.push(MigrationState { is_active, ..journal.state });
    }

    // The agent reports these phases to the other side, so a power cut must not undo them. Their
    // writers may not have synced them.
    if !migrations.is_empty() {
        state.sync()?;
    }
    Ok(migrations)
}

/// Returns the phase of the migration that locks a VM, if there is one.
pub(crate) fn find_lock(state: &StateDir, vm: &VmId) -> Result<Option<MigrationPhase>> {
    for journal in read_all(state)? {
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
            serde_json::from_str(include_str!("golden/migration-1.json")).unwrap();
        let journal = Journal::deserialize(&golden).unwrap();
        assert_eq!(serde_json::to_value(WithFormat::new(&journal)).unwrap(), golden);
    }
}
