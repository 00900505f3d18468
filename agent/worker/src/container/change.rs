//! Changes a container. The engine applies its limits, cards and directories while it runs.

use peerage_guest::vm::{VmChanges, VmDetails, VmId};
use peerage_vm::container::{
    ContainerSpec, Location, Plan, RootDisk, Startability, plan_change, setup,
};
use peerage_vm::{Result, fail};

use super::Containers;
use super::record::{Pending, Record, Work, staging_name};
use super::staging::CopyKind;
use crate::new_guest::lock_names;
use crate::state::LockMode;

impl Containers<'_> {
    pub(crate) fn change(&self, id: &VmId, changes: &VmChanges) -> Result<VmDetails> {
        let (mut record, _lock) = self.lock(id, LockMode::Exclusive)?;
        let old = record.spec.clone();
        let instance = self.engine.require(&old.instance_name())?;
        if !changes.force {
            self.check_unedited(&old)?;
        }
        let mut plan = plan_change(self, &old, changes)?;
        let is_running = !instance.is_stopped();
        if !old.has_own_ids() && plan.spec.has_own_ids() {
            self.fit_ids(
                &mut plan.spec,
                &self.open_root(&old.root.location, &old.instance_name())?,
            )?;
        }
        let moves = plan.spec.root.location != old.root.location;
        let would_damage_acls = is_running
            && changes_ids(&old, &plan.spec)
            && self
                .open_root(&old.root.location, &old.instance_name())?
                .is_shifted_with_long_acl()?;
        if is_running && (moves || plan.spec.template || would_damage_acls) {
            fail!(Refused, "{} is running: stop it first", old.name);
        }
        let is_thick = matches!(old.root.location, Location::Lvm { pool: None, .. });
        if is_thick && !moves && plan.spec.root.size > old.root.size && !record.snapshots.is_empty()
        {
            fail!(
                Refused,
                "LVM cannot enlarge a volume that has snapshots: remove those of {} first",
                old.name
            );
        }
        if moves {
            self.fit_disk(&mut plan, self.used_bytes(&old)?, record.snapshots.len())?;
        }
        self.check_name_is_free(&plan.spec)?;
        self.check_macs_are_free(&plan.spec)?;

        // Only the first change of a run knows the container as it was started.
        let started = instance.last_used_at;
        record.pending.take_if(|pending| pending.started != started);
        if is_running && record.pending.is_none() {
            record.pending = Some(Pending { started: started.clone(), spec: old.clone() });
        }
        if self.worker.context.is_dry_run {
            let planned = Record { spec: plan.spec.clone(), ..record };
            let pending = if is_running { planned.pending_changes(&started) } else { Vec::new() };
            return Ok(VmDetails { running: is_running, pending, ..self.plan_details(&plan)? });
        }

        let Plan { mut spec, warnings } = plan;
        self.warn_of(&warnings);
        if moves {
            self.move_disk(&mut record, spec.root.clone())?;
            spec.root = record.spec.root.clone();
            spec.has_high_ids |= record.spec.has_high_ids;
        }
        self.transact(&mut record, Work::prepare(), |record| self.commit_change(record, spec))?;
        self.details(&self.load(id)?)
    }

    fn commit_change(&self, record: &mut Record, spec: ContainerSpec) -> Result<()> {
        self.restrict_project()?;
        if changes_ids(&record.spec, &spec) {
            self.shift_ids(&spec)?;
        }
        self.configure(&spec, Startability::Normal)?;

        let _lock = lock_names(self.worker)?;
        self.check_name_is_free(&spec)?;
        let old = std::mem::replace(&mut record.spec, spec);
        let work =
            setup::changes_files(&old, &record.spec).then(|| Work::WriteSettings(old.into()));
        record.store(&self.worker.state, work)
    }

    fn move_disk(&self, record: &mut Record, disk: RootDisk) -> Result<()> {
        self.worker.channel.report(format_args!("copying the container to {}", disk.storage));
        self.transact(record, Work::prepare(), |record| {
            self.configure(&record.spec, Startability::Locked)?;
            let old = record.spec.clone();
            record.spec.root = disk;
            let spec = &record.spec;
            let name = spec.instance_name();
            // Only the engine can copy snapshots.
            let root = if self.engine.snapshots(&name)?.is_empty() {
                let root = self.stage_empty(spec)?;
                self.copy_files(&old, &root)?;
                root
            } else {
                self.copy_instance(&name, &staging_name(&spec.id), spec, CopyKind::Move)?
            };
            self.commit_staging(record, root)
        })
    }
}

/// Returns whether the container gets another range of IDs.
fn changes_ids(old: &ContainerSpec, new: &ContainerSpec) -> bool {
    old.has_own_ids() != new.has_own_ids()
}
