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
        self.fit_and_check(&record, &mut plan, is_running)?;

        // `pending` keeps the spec with which the container was started, which only the first change
        // of a run knows. The start time identifies the run.
        let started_at = instance.last_used_at;
        record.pending.take_if(|pending| pending.started != started_at);
        if is_running && record.pending.is_none() {
            record.pending = Some(Pending { started: started_at.clone(), spec: old.clone() });
        }
        if self.worker.context.is_dry_run {
            let planned = Record { spec: plan.spec.clone(), ..record };
            let pending =
                if is_running { planned.pending_changes(&started_at) } else { Vec::new() };
            return Ok(VmDetails { running: is_running, pending, ..self.plan_details(&plan)? });
        }

        // A move is a transaction of its own, before that of the other changes.
        let Plan { mut spec, warnings } = plan;
        self.worker.channel.warn_all(&warnings);
        if spec.root.location != old.root.location {
            self.move_disk(&mut record, spec.root.clone())?;
            spec.root = record.spec.root.clone();
            spec.has_high_ids |= record.spec.has_high_ids;
        }
        self.transact(&mut record, Work::prepare(), |record| self.commit_change(record, spec))?;
        self.details(&self.load(id)?)
    }

    /// Fits the planned IDs and disk to the container's files, and checks that the change is possible.
    fn fit_and_check(&self, record: &Record, plan: &mut Plan, is_running: bool) -> Result<()> {
        let old = &record.spec;
        if !old.has_own_ids() && plan.spec.has_own_ids() {
            self.fit_ids(&mut plan.spec, &self.open_own_root(old)?)?;
        }

        let is_move = plan.spec.root.location != old.root.location;
        let would_damage_acls = is_running
            && changes_ids(old, &plan.spec)
            && self.open_own_root(old)?.is_shifted_with_long_acl()?;
        if is_running && (is_move || plan.spec.template || would_damage_acls) {
            fail!(Refused, "{} is running: stop it first", old.name);
        }

        let is_thick = matches!(old.root.location, Location::Lvm { pool: None, .. });
        let grows = plan.spec.root.size > old.root.size;
        if is_move {
            self.fit_disk(plan, self.used_bytes(old)?, record.snapshots.len())?;
        } else if is_thick && grows && !record.snapshots.is_empty() {
            fail!(
                Refused,
                "LVM cannot enlarge a volume that has snapshots: remove those of {} first",
                old.name
            );
        }
        self.check_name_is_free(&plan.spec)?;
        self.check_macs_are_free(&plan.spec)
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
        let changes_files = setup::changes_files(&old, &record.spec);
        let work = if changes_files { Some(Work::WriteSettings(old.into())) } else { None };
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
