//! The snapshots of a container. The engine keeps the files, and the record the spec of each.

use peerage_guest::vm::snapshot::{SNAPSHOTS_MAX, Snapshot, SnapshotChange, SnapshotList};
use peerage_guest::vm::{ByteSize, SnapshotName, VmDetails, VmId, printable};
use peerage_vm::container::{ContainerSpec, Location, SavedSnapshot, plan_rollback};
use peerage_vm::{Result, fail};

use super::Containers;
use super::details::size_remedy;
use super::record::{Record, Work};
use crate::state::LockMode;
use crate::worker::now_ms;

impl Containers<'_> {
    pub(crate) fn list_snapshots(&self, record: &Record) -> Result<SnapshotList> {
        let engine_snapshots = self.engine.snapshots(&record.spec.instance_name())?;
        let mut list = SnapshotList {
            current: record.current_snapshot.clone(),
            memory_unavailable: Some("the snapshot of a container has no memory".to_owned()),
            ..SnapshotList::default()
        };
        for saved in &record.snapshots {
            let name = saved.name.to_string();
            let is_lost = !engine_snapshots.contains(&name);
            list.snapshots.push(Snapshot {
                name,
                parent: saved.parent.clone(),
                description: saved.description.clone(),
                time_ms: saved.time_ms,
                memory: false,
                problem: is_lost.then(|| "it was deleted in Incus or LXD: remove it".to_owned()),
            });
        }

        for (position, name) in engine_snapshots.iter().enumerate() {
            if list.find(name).is_none() && record.work.is_none() {
                let problem = "it was taken in Incus or LXD: use or remove it there".to_owned();
                list.snapshots.push(Snapshot {
                    name: printable(name),
                    problem: Some(problem),
                    ..Snapshot::default()
                });
            }
            let later = &engine_snapshots[position + 1..];
            if matches!(record.spec.root.location, Location::Zfs(_)) && !later.is_empty() {
                list.destroyed_by_rollback.insert(name.clone(), later.to_vec());
            }
        }

        if list.snapshots.len() >= SNAPSHOTS_MAX {
            list.unavailable =
                Some(format!("the container has {SNAPSHOTS_MAX} snapshots: remove one first"));
        }
        Ok(list)
    }

    pub(crate) fn change_snapshots(&self, id: &VmId, change: &SnapshotChange) -> Result<VmDetails> {
        let (mut record, _lock) = self.lock(id, LockMode::Exclusive)?;
        let list = self.list_snapshots(&record)?;
        list.check(change)?;
        match change {
            SnapshotChange::Add { name, description, .. } => {
                self.add_snapshot(&mut record, name, description)?;
            }
            SnapshotChange::Remove(_) if self.worker.context.is_dry_run => {}
            SnapshotChange::Remove(name) => {
                self.delete_snapshots(&mut record, std::slice::from_ref(name))?
            }
            SnapshotChange::Rollback(name) => return self.roll_back(record, &list, name, &[]),
            SnapshotChange::DestructiveRollback(name, accepted) => {
                return self.roll_back(record, &list, name, accepted);
            }
        }
        self.details(&self.load(id)?)
    }

    fn add_snapshot(
        &self,
        record: &mut Record,
        name: &SnapshotName,
        description: &str,
    ) -> Result<()> {
        let spec = record.spec.clone();
        if !spec.root.location.is_copy_on_write() {
            self.check_space(&spec.root, self.used_bytes(&spec)?)?;
        }
        self.check_pause_is_short(&spec)?;
        if self.worker.context.is_dry_run {
            return Ok(());
        }
        if !spec.mounts.is_empty() {
            let paths = spec.mount_paths().join(", ");
            self.worker.channel.warn(format_args!(
                "the snapshot leaves out the directories of the host at {paths}"
            ));
        }

        // The deletion is recorded in advance, so that a crash leaves no partial snapshot.
        self.transact(record, Work::DeleteSnapshots(vec![name.to_string()]), |record| {
            self.engine.take_snapshot(&spec.instance_name(), name.as_str())?;
            // The engine does not sync the files that it has copied.
            if spec.root.location.dir().is_some() {
                self.open_own_root(&spec)?.sync()?;
            }
            record.snapshots.push(SavedSnapshot {
                name: name.clone(),
                parent: record.current_snapshot.replace(name.to_string()),
                description: description.to_owned(),
                time_ms: now_ms(),
                spec,
            });
            record.store(&self.worker.state, None)
        })
    }

    /// In a plain directory, the engine freezes a container while rsync reads its files with their holes.
    fn check_pause_is_short(&self, spec: &ContainerSpec) -> Result<()> {
        const HOLES_MAX: ByteSize = ByteSize::mib(2048);
        let location = &spec.root.location;
        let name = spec.instance_name();
        if !matches!(location, Location::Directory(_)) || self.engine.require(&name)?.is_stopped() {
            return Ok(());
        }
        if self.open_root(location, &name)?.hole_bytes()? > HOLES_MAX.0 {
            fail!(
                Refused,
                "{name} has sparse files with more than {HOLES_MAX} of holes, so a snapshot in a plain \
                 directory would pause it for long. Stop it first. For snapshots without a pause, {remedy}",
                name = spec.name,
                remedy = size_remedy(spec)
            );
        }
        Ok(())
    }

    fn delete_snapshots(&self, record: &mut Record, names: &[String]) -> Result<()> {
        for name in names {
            let position = record.snapshots.iter().position(|saved| saved.name.as_str() == name);
            let Some(position) = position else {
                fail!(Refused, "the snapshot {name} was taken in Incus or LXD: remove it there");
            };
            // Whatever descends from the snapshot now descends from its parent.
            let parent = record.snapshots.remove(position).parent;
            let references = record.snapshots.iter_mut().map(|saved| &mut saved.parent);
            for reference in references.chain([&mut record.current_snapshot]) {
                if reference.as_ref() == Some(name) {
                    reference.clone_from(&parent);
                }
            }
        }
        self.transact(record, Work::DeleteSnapshots(names.to_vec()), |_| Ok(()))
    }

    /// `accepted` names the later snapshots that the user allows ZFS to destroy.
    fn roll_back(
        &self,
        mut record: Record,
        list: &SnapshotList,
        name: &str,
        accepted: &[String],
    ) -> Result<VmDetails> {
        let Some(saved) = record.snapshot(name) else {
            fail!(Refused, "the snapshot {name} was taken in Incus or LXD: remove it there");
        };
        let plan = plan_rollback(self, &record.spec, &saved.spec)?;
        self.check_macs_are_free(&plan.spec)?;
        let destroyed = list.destroyed_by_rollback.get(name).cloned().unwrap_or_default();
        if !destroyed.iter().all(|later| accepted.contains(later)) {
            fail!(
                Refused,
                "on ZFS, this rollback destroys the later snapshots {}: confirm that",
                destroyed.join(", ")
            );
        }
        if self.worker.context.is_dry_run {
            return self.plan_details(&plan);
        }

        self.worker.channel.warn_all(&plan.warnings);
        if !destroyed.is_empty() {
            self.delete_snapshots(&mut record, &destroyed)?;
        }
        let was_running = !self.engine.require(&record.spec.instance_name())?.is_stopped();
        let work =
            Work::RollBack { snapshot: name.to_owned(), spec: plan.spec.into(), was_running };
        self.transact(&mut record, work, |_| Ok(()))?;
        self.details(&self.load(&record.spec.id)?)
    }
}
