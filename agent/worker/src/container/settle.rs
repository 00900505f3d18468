//! Makes the engine match a container's record. This one step rolls back, rolls forward and
//! recovers, and can be repeated after a crash at any point.

use std::time::Duration;

use peerage_guest::vm::{ByteSize, VmErrorKind, VmId};
use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::container::{ContainerSpec, InstanceConfig, Startability, setup};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::record::{Record, Work, instance_name, staging_name, temporary_name};
use super::{Containers, Power};
use crate::error::{OrLog as _, undo_failed};
use crate::state::migration_journal::boot_id;
use crate::state::{LockMode, migration_journal};
use crate::worker::Worker;

/// Settles a container unless a worker or a migration has it.
pub(crate) fn recover(worker: &Worker, id: &VmId) -> Result<()> {
    let state = &worker.state;
    // Taking the lock without need could keep the container from starting.
    if Record::read(state, id)?.is_some_and(|record| record.work.is_none()) {
        return Ok(());
    }
    let _lock = state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    if migration_journal::find_lock(state, id)?.is_some() {
        return Ok(());
    }
    if !state.has(id, CONTAINER_EXTENSION)? {
        return state.remove(id);
    }
    Containers::new(worker)?.settle(id)
}

/// Starts the engine through its socket. At a boot, it starts by itself only if a container is due to
/// start, and after a power cut it can miss even that.
pub(crate) fn wake_engine(worker: &Worker) -> Result<()> {
    Containers::new(worker)?.engine.server().map(drop)
}

impl Work {
    pub(crate) fn prepare() -> Self {
        Self::Prepare { is_frozen: false, boot: boot_id() }
    }
}

impl Containers<'_> {
    /// Stores `begun`, runs `steps`, and then settles whatever they have stored. They commit by
    /// storing other work. The caller holds the container's lock.
    pub(crate) fn transact<T>(
        &self,
        record: &mut Record,
        begun: Work,
        steps: impl FnOnce(&mut Record) -> Result<T>,
    ) -> Result<T> {
        let id = record.spec.id.clone();
        let result = record.store(&self.worker.state, Some(begun)).and_then(|()| steps(record));
        if let Err(error) = &result {
            warn!(container = %id, %error, "transaction failed");
        }
        let settled = self.settle(&id);
        match (result, settled) {
            (result, Ok(())) => result,
            (Ok(_), Err(why)) if self.may_have_work(&id) => {
                Err(VmErrorKind::Interrupted.error(why))
            }
            (Ok(_), Err(why)) => Err(why),
            (Err(cause), Err(why)) => Err(undo_failed(&cause, &why)),
        }
    }

    fn may_have_work(&self, id: &VmId) -> bool {
        !matches!(Record::read(&self.worker.state, id), Ok(None | Some(Record { work: None, .. })))
    }

    /// Ends the work in a container's record. The caller holds the container's lock.
    pub(crate) fn settle(&self, id: &VmId) -> Result<()> {
        let Some(record) = Record::read(&self.worker.state, id)? else { return Ok(()) };
        let Some(work) = record.work.clone() else { return Ok(()) };
        info!(container = %id, work = work.name(), "settling the transaction");
        let settled = self.finish_work(id, record, work);
        match &settled {
            Ok(()) => info!(container = %id, "transaction settled"),
            Err(error) => warn!(container = %id, %error, "cannot settle the transaction"),
        }
        settled
    }

    fn finish_work(&self, id: &VmId, mut record: Record, work: Work) -> Result<()> {
        let state = &self.worker.state;
        // The last worker may have died before its record was durable.
        state.sync()?;
        self.engine.wait_until_idle(id)?;

        let name = instance_name(id);
        let mut must_start = false;
        match work {
            Work::Create | Work::Remove => return self.delete_all(id, &work),
            Work::Prepare { is_frozen, boot } => {
                self.undo_preparation(&mut record, is_frozen)?;
                must_start = record.spec.onboot && boot != boot_id();
            }
            Work::Replace => {
                if self.engine.instance(&staging_name(id))?.is_some() {
                    // After a power cut, the engine may have started an instance that was not locked.
                    self.kill(&name)?;
                    self.engine.delete(&name)?;
                    self.rename(&record.spec.root.location, &staging_name(id), &name)?;
                }
                self.shift_ids(&record.spec)?;
                self.configure(&record.spec, Startability::Normal)?;
            }
            Work::WriteSettings(old) => return self.write_settings(record, &old),
            Work::DeleteSnapshots(snapshots) => {
                for snapshot in snapshots {
                    self.engine.delete(&format!("{name}/{snapshot}"))?;
                }
            }
            Work::RollBack { snapshot, spec, was_running } => {
                self.restore_snapshot(&mut record, snapshot, *spec)?;
                must_start = was_running;
            }
        }
        record.store(state, None)?;
        if must_start { self.start(&record.spec) } else { Ok(()) }
    }

    fn delete_all(&self, id: &VmId, work: &Work) -> Result<()> {
        self.engine.delete(&staging_name(id))?;
        self.engine.delete(&temporary_name(id))?;
        if *work == Work::Remove {
            // After a power cut, the engine may have started it.
            self.kill(&instance_name(id))?;
            self.engine.delete(&instance_name(id))?;
        }
        self.worker.state.remove_file(id, CONTAINER_EXTENSION)?;
        self.worker.state.remove(id)
    }

    fn undo_preparation(&self, record: &mut Record, was_frozen: bool) -> Result<()> {
        let id = &record.spec.id;
        if let Some(instance) = self.engine.instance(&instance_name(id))? {
            if was_frozen && instance.is_frozen() {
                self.engine.power(&instance_name(id), Power::Thaw)?;
            }
            // A disk that has grown cannot shrink again.
            if let Some(Ok(bytes)) = instance.settings.root("size").map(str::parse) {
                record.spec.root.size = record.spec.root.size.max(ByteSize(bytes));
            }
            self.configure(&record.spec, Startability::Normal)?;
        }
        self.engine.delete(&staging_name(id))?;
        self.engine.delete(&temporary_name(id))
    }

    /// Writes the changed settings into the container's files. If that fails, as on a full disk, the
    /// record returns to the old settings, so that the container can still be changed.
    fn write_settings(&self, mut record: Record, old: &ContainerSpec) -> Result<()> {
        let spec = &record.spec;
        let mut root = self.open_own_root(spec)?;
        let written = setup::apply(&mut root, Some(old), spec);
        if let Err(error) = &written {
            warn!(container = %spec.id, %error, "cannot write the settings");
            let reverted = ContainerSpec { settings: old.settings.clone(), ..spec.clone() };
            // This goes through the files in the same order, so it reaches those that were written.
            if let Err(error) = setup::apply(&mut root, Some(spec), &reverted) {
                warn!(container = %spec.id, %error, "cannot write all of the old settings");
            }
            record.spec = reverted;
        }
        drop(root);
        record.store(&self.worker.state, None)?;
        self.worker.channel.warn_all(&written?);
        Ok(())
    }

    /// Writes the login of `spec` over the one in the restored files, and syncs those.
    fn keep_current_login(
        &self,
        record: &Record,
        snapshot: &str,
        spec: &ContainerSpec,
    ) -> Result<()> {
        let mut root = self.open_own_root(spec)?;
        if let Some(saved) = record.snapshot(snapshot) {
            setup::keep_login(&mut root, &saved.spec, spec)?;
        }
        root.sync()
    }

    /// Rolls back to a snapshot. If the engine refuses, the work ends too, so that the container
    /// can still be used.
    fn restore_snapshot(
        &self,
        record: &mut Record,
        snapshot: String,
        spec: ContainerSpec,
    ) -> Result<()> {
        let name = spec.instance_name();
        // The engine would start a running container again, with the configuration of that time.
        self.kill(&name)?;
        // After a power cut, it must not start with half of the files.
        self.configure(&record.spec.detached(), Startability::Locked)?;
        let relaxation = self.relax_project()?;
        let restored = self.engine.restore_snapshot(&name, &snapshot);
        // The engine has also restored the snapshot's configuration, so lock the instance again.
        self.configure(&record.spec.detached(), Startability::Locked)?;
        drop(relaxation);

        let restored = restored.and_then(|()| self.keep_current_login(record, &snapshot, &spec));
        if restored.is_ok() {
            record.spec = spec;
            record.current_snapshot = Some(snapshot);
        }

        // Once it can start, a recovery must not roll it back again.
        record.store(&self.worker.state, Some(Work::prepare()))?;
        self.restrict_project()?;
        self.shift_ids(&record.spec)?;
        self.configure(&record.spec, Startability::Normal)?;
        if let Err(why) = restored {
            record.store(&self.worker.state, None)?;
            fail!(
                Failed,
                "{name} is stopped, and its rollback has failed or is incomplete: correct this, and \
                 roll back again: {why}",
                name = record.spec.name
            );
        }
        Ok(())
    }

    /// If a stopped container has ACLs that the engine would damage at its next start, has the engine
    /// shift its IDs now, and corrects them. The caller then unlocks the instance.
    pub(super) fn shift_ids(&self, spec: &ContainerSpec) -> Result<()> {
        let name = spec.instance_name();
        let location = &spec.root.location;
        if !self.engine.require(&name)?.is_stopped()
            || !self.open_root(location, &name)?.has_long_acl()?
        {
            return Ok(());
        }
        self.configure(spec, Startability::Locked)?;
        // The engine shifts first, and then fails at the device that locks the instance.
        if let Err(error) = self.engine.power(&name, Power::Start) {
            info!(container = %spec.id, %error, "the IDs are shifted");
        }
        self.open_root(location, &name)?.complete_acl_shift()
    }

    fn kill(&self, name: &str) -> Result<()> {
        match self.engine.instance(name)? {
            Some(instance) if !instance.is_stopped() => self.engine.power(name, Power::Kill),
            _ => Ok(()),
        }
    }

    /// Gives a container's instance the configuration of `spec`.
    pub(crate) fn configure(&self, spec: &ContainerSpec, startability: Startability) -> Result<()> {
        let name = spec.instance_name();
        let instance = self.engine.require(&name)?;
        let pool = instance.settings.root("pool").unwrap_or_default();
        let settings = InstanceConfig::new(spec, pool, startability)
            .with_devices(spec, &self.worker.policy.devices);
        let differences = settings.differences(&instance.settings);

        let mut leaving = Vec::new();
        if startability != Startability::Locked {
            leaving = Record::read(&self.worker.state, &spec.id)?
                .map(|old| old.spec.cards)
                .unwrap_or_default();
            leaving.retain(|old| spec.cards.iter().all(|card| card.index != old.index));
            let filtered = self.worker.system.filter_container(&self.worker.state, spec, &leaving);
            // Each start checks again, and no other work must be stuck.
            let connects_card = spec.cards.iter().any(|card| differences.contains(&card.name()));
            if connects_card && !instance.is_stopped() {
                filtered?;
            } else {
                filtered.or_log("cannot load the firewall");
            }
        }
        if !differences.is_empty() {
            self.engine.update(&name, &instance, settings, &spec.name)?;
        }
        if !leaving.is_empty() {
            self.worker
                .system
                .filter_container(&self.worker.state, spec, &[])
                .or_log("cannot load the firewall");
        }
        Ok(())
    }

    /// Starts a container, unless it runs.
    pub(crate) fn start(&self, spec: &ContainerSpec) -> Result<()> {
        let name = spec.instance_name();
        if self.engine.require(&name)?.is_stopped() {
            self.worker.system.filter_container(&self.worker.state, spec, &[])?;
            self.engine.power(&name, Power::Start)?;
        }
        Ok(())
    }
}
