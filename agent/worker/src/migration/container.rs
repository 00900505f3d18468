//! What the handover does to a container, on either side.
//!
//! The engine has no hook that could refuse a start. So the source's instance is locked from its
//! shutdown until an abort, and the target's is a staging instance until the commit.

use peerage_guest::vm::MigrationPhase;
use peerage_vm::container::{ContainerSpec, Startability};
use peerage_vm::migration::Action;
use peerage_vm::{Result, fail};

use super::side::{HandoverActions, Side};
use crate::container::record::{Record, Work};
use crate::container::{Containers, Power};
use crate::state::{LOCK_TIMEOUT, LockMode};

pub(crate) struct ContainerHandover;

impl HandoverActions for ContainerHandover {
    fn carry_out(&self, side: &mut Side<'_>, action: Action) -> Result<()> {
        side.carry_out_on_container(action)
    }

    /// If the engine fails, a recovery settles the record later.
    fn repair_kept_copy(&self, side: &Side<'_>, phase: MigrationPhase) -> Result<()> {
        let action = match phase {
            MigrationPhase::Aborting => Action::Restore,
            MigrationPhase::Activating => Action::Activate,
            _ => return Ok(()),
        };
        let state = &side.worker.state;
        let lock = state.lock(side.vm(), LockMode::Exclusive, LOCK_TIMEOUT)?;
        if let Some(mut record) = Record::read(state, side.vm())? {
            side.store_work(&mut record, action)?;
        }
        drop(lock);

        if let Err(why) = side.carry_out_on_container(action) {
            side.worker.channel.warn_of_error(side.vm(), &why);
        }
        Ok(())
    }

    fn check_not_running(&self, side: &Side<'_>) -> Result<()> {
        let Some(record) = Record::read(&side.worker.state, side.vm())? else { return Ok(()) };
        Containers::new(side.worker)?.check_stopped(&record.spec)
    }
}

impl Side<'_> {
    fn carry_out_on_container(&self, action: Action) -> Result<()> {
        let containers = Containers::new(self.worker)?;
        let state = &self.worker.state;
        let _lock = state.lock(self.vm(), LockMode::Exclusive, LOCK_TIMEOUT)?;
        // The record is written first and removed last, so without it there is nothing to do.
        let Some(mut record) = Record::read(state, self.vm())? else {
            return state.remove(self.vm());
        };
        match action {
            // The container was stopped before its files were sent, and only starts once it is here.
            Action::Stop | Action::Resume => return Ok(()),
            Action::Restore | Action::Activate => self.store_work(&mut record, action)?,
            Action::Delete => {
                containers.engine.wait_until_idle(self.vm())?;
                // An operator's decision to discard this copy has exempted its files.
                if self.journal.copied.is_empty() {
                    return containers.give_up(&record);
                }
                if self.journal.state.phase.is_of_source() {
                    containers.check_stopped(&record.spec)?;
                    record.store(state, Some(Work::Remove))?;
                }
            }
        }
        containers.settle(self.vm())?;

        // A container that does not start is still this node's.
        if action != Action::Delete
            && self.journal.was_running
            && let Err(why) = containers.start(&record.spec)
        {
            self.worker.channel.warn_of_error(self.vm(), &why);
        }
        Ok(())
    }

    /// Stores the work that makes this side's copy usable. It needs no engine, so that the copy is
    /// safe from a recovery before the handover can go on.
    fn store_work(&self, record: &mut Record, action: Action) -> Result<()> {
        let work = match action {
            Action::Restore => Work::prepare(),
            Action::Activate if record.work == Some(Work::Create) => Work::Replace,
            _ => return Ok(()),
        };
        record.store(&self.worker.state, Some(work))
    }
}

/// Shuts a container down, and keeps it from starting again, also at a boot.
pub(super) fn stop_and_lock(containers: &Containers<'_>, spec: &ContainerSpec) -> Result<()> {
    /// The default of `down` in a start order, as in Proxmox VE.
    const SHUTDOWN_SECONDS: u16 = 180;
    let name = spec.instance_name();
    if !containers.engine.require(&name)?.is_stopped() {
        containers.configure(spec, Startability::NotAtBoot)?;
        containers.worker.channel.report(format_args!("shutting {} down", spec.name));
        let seconds = spec.startup.down.filter(|seconds| *seconds > 0).unwrap_or(SHUTDOWN_SECONDS);
        if let Err(why) = containers.engine.power(&name, Power::ShutDown(seconds)) {
            fail!(
                Failed,
                "{name} has not shut down within {seconds} s, and may still be stopping: stop or \
                 kill it, and migrate it again ({why})",
                name = spec.name
            );
        }
    }
    containers.configure(spec, Startability::Locked)?;
    containers.check_stopped(spec)
}
