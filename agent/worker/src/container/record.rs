//! The record of a container, `UUID.container` in the state directory. Its JSON is a stored format.

use std::fs::File;
use std::time::Duration;

use peerage_guest::vm::container::INSTANCE_PREFIX;
use peerage_guest::vm::{PendingChange, VmId};
use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::container::{Card, ContainerSpec, SavedSnapshot};
use peerage_vm::format::Stored;
use peerage_vm::{Result, fail, fail_at};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::Containers;
use crate::new_guest::{check_vm_limit, diverged_copy_error};
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};
use crate::vm::Vm;

/// All that this host knows of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) spec: ContainerSpec,
    /// The snapshots, the oldest first.
    pub(crate) snapshots: Vec<SavedSnapshot>,
    /// The snapshot that the current state descends from.
    pub(crate) current_snapshot: Option<String>,
    /// The changes that wait for a restart.
    pub(crate) pending: Option<Pending>,
    /// The write-ahead log of an operation.
    pub(crate) work: Option<Work>,
}

/// Changes that the running container does not have yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending {
    /// When the container was started, as the engine writes it. The changes end with that run.
    pub(crate) started: String,
    /// The container at that start.
    pub(crate) spec: ContainerSpec,
}

/// What has begun on a container, and what `settle` does about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Work {
    /// It is being created, and so does not exist yet. Deletes the staging instance and the record.
    Create,
    /// Nothing is committed. Deletes the staging and temporary instances, and gives the instance the
    /// configuration of the spec.
    Prepare {
        /// Whether the worker has frozen the container, which is then thawed.
        is_frozen: bool,
        /// The ID of the boot. After another, the engine may have failed to start the container.
        boot: String,
    },
    /// The staging instance is complete. Puts it in place of the instance.
    Replace,
    /// The spec is committed. Writes its differences from this one into the container's files.
    WriteSettings(Box<ContainerSpec>),
    /// The record does not list these snapshots. Deletes them.
    DeleteSnapshots(Vec<String>),
    /// A rollback is committed. Restores the snapshot with this spec, and starts the container if
    /// it was running.
    RollBack { snapshot: String, spec: Box<ContainerSpec>, was_running: bool },
    /// Its removal is committed. Deletes the instance and the record.
    Remove,
}

impl Work {
    /// Returns its name for the log. `Debug` would show a spec, with the hash of its password.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Prepare { .. } => "prepare",
            Self::Replace => "replace",
            Self::WriteSettings(_) => "write_settings",
            Self::DeleteSnapshots(_) => "delete_snapshots",
            Self::RollBack { .. } => "roll_back",
            Self::Remove => "remove",
        }
    }
}

impl Stored for Record {
    fn lowest_format(&self) -> u32 {
        let snapshots = self.snapshots.iter().map(|saved| saved.spec.lowest_format());
        snapshots.fold(self.spec.lowest_format(), u32::max)
    }
}

impl Record {
    pub(crate) fn new(spec: ContainerSpec) -> Self {
        Self { spec, snapshots: Vec::new(), current_snapshot: None, pending: None, work: None }
    }

    /// Returns whether the container exists for its users.
    pub(crate) fn exists(&self) -> bool {
        !matches!(self.work, Some(Work::Create | Work::Remove))
    }

    pub(crate) fn read(state: &StateDir, id: &VmId) -> Result<Option<Self>> {
        state.read_json(id, CONTAINER_EXTENSION)
    }

    pub(super) fn snapshot(&self, name: &str) -> Option<&SavedSnapshot> {
        self.snapshots.iter().find(|saved| saved.name.as_str() == name)
    }

    /// Stores it with `work`.
    pub(crate) fn store(&mut self, state: &StateDir, work: Option<Work>) -> Result<()> {
        self.work = work;
        state.write_json(&self.spec.id, CONTAINER_EXTENSION, self)?;
        let work = self.work.as_ref().map_or("none", Work::name);
        info!(container = %self.spec.id, work, "record stored");
        Ok(())
    }

    /// Returns the changes that the run which began at `started` lacks.
    pub(super) fn pending_changes(&self, started: &str) -> Vec<PendingChange> {
        match &self.pending {
            Some(pending) if pending.started == started => self.spec.changes_since(&pending.spec),
            _ => Vec::new(),
        }
    }
}

/// Returns the name of a container's instance.
pub(crate) fn instance_name(id: &VmId) -> String {
    format!("{INSTANCE_PREFIX}{id}")
}

/// Returns the name of the instance that becomes, or replaces, that of a container.
pub(crate) fn staging_name(id: &VmId) -> String {
    format!("new-{id}")
}

/// Returns the name of the copy of a container that is read in its place.
pub(super) fn temporary_name(id: &VmId) -> String {
    format!("tmp-{id}")
}

/// Returns the records of all containers of this host.
pub(crate) fn read_all(state: &StateDir) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    for id in state.list(CONTAINER_EXTENSION)? {
        records.extend(Record::read(state, &id)?);
    }
    Ok(records)
}

/// Returns the specs of the containers. A record that cannot be read is reported with its container.
pub(crate) fn readable_specs(state: &StateDir) -> Result<Vec<ContainerSpec>> {
    let ids = state.list(CONTAINER_EXTENSION)?;
    let records = ids.iter().filter_map(|id| Record::read(state, id).ok().flatten());
    Ok(records.map(|record| record.spec).collect())
}

impl Containers<'_> {
    pub(crate) fn load(&self, id: &VmId) -> Result<Record> {
        match Record::read(&self.worker.state, id)? {
            Some(record) if record.exists() => Ok(record),
            _ => fail!(
                NotFound,
                "{node} has no container with the UUID {id}: see `peerage guest list`",
                node = self.worker.context.node
            ),
        }
    }

    /// Locks a container against starts and other operations, and first ends an interrupted one.
    pub(crate) fn lock(&self, id: &VmId, mode: LockMode) -> Result<(Record, File)> {
        let state = &self.worker.state;
        let is_dry_run = self.worker.context.is_dry_run;
        if self.load(id)?.work.is_some() && !is_dry_run {
            let _lock = state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
            Vm::check_not_migrating(self.worker, id)?;
            self.settle(id)?;
        }

        let lock = state.lock(id, mode, LOCK_TIMEOUT)?;
        let record = self.load(id)?;
        Vm::check_not_migrating(self.worker, id)?;
        if record.work.is_some() && !is_dry_run {
            fail!(
                Busy,
                "an operation on the container was interrupted: the agent finishes or undoes it, see \
                 `peerage doctor`"
            );
        }
        Ok((record, lock))
    }

    /// Takes the lock of a container that does not exist yet.
    pub(crate) fn lock_new(&self, id: &VmId) -> Result<File> {
        self.worker.state.lock(id, LockMode::Exclusive, Duration::ZERO)
    }

    pub(super) fn all_specs(&self) -> Result<Vec<ContainerSpec>> {
        Ok(read_all(&self.worker.state)?.into_iter().map(|record| record.spec).collect())
    }

    /// Checks that no other container of this host has the name of `spec`.
    pub(super) fn check_name_is_free(&self, spec: &ContainerSpec) -> Result<()> {
        let name = &spec.name;
        let specs = self.all_specs()?;
        if specs.iter().any(|other| other.id != spec.id && other.name.eq_ignore_ascii_case(name)) {
            let node = &self.worker.context.node;
            fail_at!(
                "name",
                Exists,
                "{node} already has a container named {name}: choose another name, or rename that one"
            );
        }
        Ok(())
    }

    /// Checks that no other container of this host has a MAC address of `spec` on the same network.
    /// The engine would refuse that only after the commit.
    pub(crate) fn check_macs_are_free(&self, spec: &ContainerSpec) -> Result<()> {
        for other in self.all_specs()?.iter().filter(|other| other.id != spec.id) {
            if let Some(card) = spec.cards.iter().find(|card| has_mac_of(other, card)) {
                fail!(
                    Exists,
                    "the container {other} already has the MAC address {mac} on {network}: change \
                     that of one of them",
                    other = other.name,
                    mac = card.mac,
                    network = card.network
                );
            }
        }
        Ok(())
    }

    /// Checks that this host has no container with the UUID of one that arrives.
    pub(crate) fn check_no_diverged_copy(&self, id: &VmId) -> Result<()> {
        match Record::read(&self.worker.state, id)?.filter(Record::exists) {
            Some(copy) => Err(diverged_copy_error(self.worker, &copy.spec.name)),
            None => Ok(()),
        }
    }

    /// Checks that this host can take one more container, with this UUID and name.
    pub(crate) fn check_room(&self, spec: &ContainerSpec) -> Result<()> {
        self.engine.server()?;
        let ContainerSpec { id, name, .. } = spec;
        let state = &self.worker.state;
        if state.has(id, CONTAINER_EXTENSION)?
            || self.engine.instance(&instance_name(id))?.is_some()
            || self.engine.instance(&staging_name(id))?.is_some()
        {
            fail!(
                Exists,
                "the target already has a container with the UUID of {name}: see `peerage guest migration \
                 list`"
            );
        }
        self.check_name_is_free(spec)?;
        self.check_macs_are_free(spec)?;
        check_vm_limit(self.worker, state.list(CONTAINER_EXTENSION)?.len())
    }
}

fn has_mac_of(other: &ContainerSpec, card: &Card) -> bool {
    let mut cards = other.cards.iter();
    cards.any(|taken| taken.mac == card.mac && taken.network == card.network)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::WithFormat;

    #[test]
    fn record_of_each_format_is_read_whole() {
        for text in [
            include_str!("../golden/container-6.json"),
            include_str!("../golden/container-7.json"),
            include_str!("../golden/container-9.json"),
        ] {
            let golden: serde_json::Value = serde_json::from_str(text).unwrap();
            let record = Record::deserialize(&golden).unwrap();
            assert_eq!(serde_json::to_value(WithFormat::new(&record)).unwrap(), golden);
        }
    }
}
