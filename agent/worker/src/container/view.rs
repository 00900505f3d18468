//! Opens a container's files as they are at one instant, to read them for a long time.

use std::time::Duration;

use peerage_guest::vm::Consistency;
use peerage_vm::container::{ContainerSpec, Startability};
use peerage_vm::{Result, fail};

use super::record::{Record, Work, temporary_name};
use super::staging::CopyKind;
use super::{Containers, Power, Root};
use crate::state::migration_journal::boot_id;

/// How long a check counts a container's files. After that, it uses the count so far.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(4);

/// Whether a container is paused while its files are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    Yes,
    No,
}

impl Containers<'_> {
    /// Returns the space that a container's files take. A dry run may get too low a number.
    pub(crate) fn used_bytes(&self, spec: &ContainerSpec) -> Result<u64> {
        let root = self.open_own_root(spec)?;
        let limit = if self.worker.context.is_dry_run { MEASURE_TIME_MAX } else { Duration::MAX };
        root.used_bytes(&self.worker.channel, limit)
    }

    /// Opens the files for a backup. The caller has stored `Work::Prepare`, and settles that
    /// after it has dropped the root.
    ///
    /// A running container is read from a temporary copy, so that a slow or hung backup storage
    /// does not keep it frozen.
    pub(crate) fn open_consistent(
        &self,
        record: &mut Record,
        used_bytes: u64,
    ) -> Result<(Root, Consistency)> {
        let spec = record.spec.clone();
        let name = spec.instance_name();
        let location = &spec.root.location;
        let instance = self.engine.require(&name)?;
        if instance.is_stopped() {
            self.configure(&spec, Startability::Locked)?;
            return Ok((self.open_root(location, &name)?, Consistency::Stopped));
        }

        let temporary = temporary_name(&spec.id);
        if location.is_copy_on_write() {
            let root = self.copy_instance(&name, &temporary, &spec, CopyKind::Linked)?;
            return Ok((root, Consistency::Crash));
        }
        if self.check_space(&spec.root, used_bytes).is_ok() {
            self.worker.channel.report("the container is paused while it is copied");
            return Ok((self.copy_held_still(record, &temporary, &spec)?, Consistency::Crash));
        }

        self.worker.channel.warn(format_args!(
            "the storage {} has no room for a temporary copy, so the container is paused during the \
             whole backup",
            spec.root.storage
        ));
        let root = self.open_root(location, &name)?;
        self.hold_still(record)?;
        Ok((root, Consistency::Crash))
    }

    /// Like [`open_consistent`](Self::open_consistent), but a running container's files change
    /// while they are read.
    pub(crate) fn open_unpaused(&self, record: &mut Record) -> Result<(Root, Consistency)> {
        let name = record.spec.instance_name();
        if self.engine.require(&name)?.is_stopped() {
            // A stopped container is not copied, so the size of its files does not matter.
            return self.open_consistent(record, 0);
        }
        self.worker.channel.warn(
            "the container is not paused, so files that change meanwhile can be inconsistent",
        );
        Ok((self.open_root(&record.spec.root.location, &name)?, Consistency::Crash))
    }

    /// Calls `read` on a running container's files as they are at one instant, and tells it whether the container is paused
    /// for that. Unlike a transaction, this leaves the instance's configuration alone.
    pub(crate) fn read_at_rest(
        &self,
        record: &mut Record,
        read: impl FnOnce(&Root, Pause) -> Result<()>,
    ) -> Result<()> {
        let state = &self.worker.state;
        let spec = record.spec.clone();
        let name = spec.instance_name();
        let instance = self.engine.require(&name)?;
        if instance.is_stopped() || instance.is_frozen() {
            // Nothing would keep it from running again meanwhile.
            fail!(Busy, "{} has just stopped or paused: try again", spec.name);
        }

        let result;
        if spec.root.location.is_copy_on_write() {
            record.store(state, Some(Work::prepare()))?;
            let copy =
                self.copy_instance(&name, &temporary_name(&spec.id), &spec, CopyKind::Linked);
            result = copy.and_then(|root| read(&root, Pause::No));
            self.close_snapshot(&spec)?;
        } else {
            let root = self.open_own_root(&spec)?;
            // The record comes first, so that a recovery thaws the container after a crash.
            record.store(state, Some(Work::Prepare { is_frozen: true, boot: boot_id() }))?;
            result = self.engine.power(&name, Power::Freeze).and_then(|()| read(&root, Pause::Yes));
            if self.engine.require(&name)?.is_frozen() {
                self.engine.power(&name, Power::Thaw)?;
            }
        }
        record.store(state, None)?;
        result
    }

    /// Opens the files of a snapshot. The caller then calls [`close_snapshot`](Self::close_snapshot).
    pub(crate) fn open_snapshot(&self, spec: &ContainerSpec, snapshot: &str) -> Result<Root> {
        let name = format!("{}/{snapshot}", spec.instance_name());
        if spec.root.location.dir().is_some() {
            return self.open_root(&spec.root.location, &name);
        }
        // The engine mounts only instances.
        self.copy_instance(&name, &temporary_name(&spec.id), spec, CopyKind::Linked)
    }

    /// Deletes what [`open_snapshot`](Self::open_snapshot) has made, if anything.
    pub(crate) fn close_snapshot(&self, spec: &ContainerSpec) -> Result<()> {
        self.engine.delete(&temporary_name(&spec.id))
    }
}
