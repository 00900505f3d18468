//! The VMs of this host, as its state directory and its QEMU processes show them.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{MigrationState, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::Result;
use peerage_vm::spec::{StorageDir, VmSpec};

use crate::lease::lockspace::storage_of;
use crate::state::{StateDir, migration_journal};
use crate::system::running_vms;

pub(super) struct LocalVms {
    pub(super) specs: BTreeMap<VmId, VmSpec>,
    /// The VMs whose records cannot be read, or that are being created or removed.
    pub(super) unsettled: BTreeSet<VmId>,
    pub(super) running: BTreeSet<VmId>,
    migrations: Vec<MigrationState>,
}

impl LocalVms {
    pub(super) fn read(state: &StateDir) -> Result<Self> {
        let mut specs = BTreeMap::new();
        let mut unsettled = BTreeSet::new();
        for id in state.list(RECORD_EXTENSION)? {
            if let Ok(Some(spec)) = state.read_spec(&id) {
                specs.insert(id, spec);
            } else {
                unsettled.insert(id);
            }
        }
        let migrations = migration_journal::list(state)?;
        Ok(Self { specs, unsettled, migrations, running: running_vms() })
    }

    /// Returns where the protected VMs on the storage with this ID are, if it has any.
    pub(super) fn dir_of(&self, storage: &str) -> Option<&StorageDir> {
        let mut dirs = self.specs.values().filter_map(storage_of);
        dirs.find(|dir| dir.storage.as_deref() == Some(storage))
    }

    pub(super) fn locking_migration(&self, id: &VmId) -> Option<&MigrationState> {
        self.migrations.iter().find(|state| state.vm == *id && state.phase.locks_vm())
    }
}
