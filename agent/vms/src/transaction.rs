//! Takes a VM from one spec to the next, atomically.
//!
//! The record first gets the new spec as `other`. Then the volumes are created and the domain is
//! defined. The commit swaps the two specs. [`settle`] makes the host match the committed one, and
//! deletes what only the other has. It is the same before and after the commit, so one function
//! rolls back, rolls forward, and recovers from a crash.

use std::fs;

use peerage_guest::vm::VmId;
use peerage_vm::domain::Domain;
use peerage_vm::plan::Plan;
use peerage_vm::render::domain_xml;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use crate::error::{AtPath as _, optional};
use crate::state::{FORMAT, Record, SEED};
use crate::storage::{dependents, files, spec_copies, volumes};
use crate::worker::Worker;
use crate::{hook_script, state_files};

/// A transaction whose intent is on disk. The caller holds the VM's lock.
pub(crate) struct Transaction<'w> {
    worker: &'w Worker,
    record: Record,
    plan: Plan,
    /// The paths of the removed disks whose volumes stay.
    pub(crate) kept_volumes: Vec<String>,
}

impl<'w> Transaction<'w> {
    pub(crate) fn begin(
        worker: &'w Worker,
        old: Option<&VmSpec>,
        plan: Plan,
        qemu_user: (u32, u32),
    ) -> Result<Self> {
        hook_script::install(&worker.state)?;
        let record = Record {
            format: FORMAT,
            qemu_user,
            spec: old.cloned(),
            other: Some(plan.spec.clone()),
        };
        worker.state.write(&plan.spec.id, &record)?;
        Ok(Self { worker, record, plan, kept_volumes: Vec::new() })
    }

    /// Carries out the plan, and returns the new spec. `last_step` runs just before the commit, for
    /// what cannot be undone.
    pub(crate) fn run(
        mut self,
        last_step: impl FnOnce(&mut VmSpec) -> Result<()>,
    ) -> Result<VmSpec> {
        let worker = self.worker;
        let id = self.plan.spec.id.clone();
        let committed =
            self.prepare().and_then(|()| last_step(&mut self.plan.spec)).and_then(|()| {
                let spec = Some(self.plan.spec.clone());
                let mut other = self.record.spec.clone();
                if let Some(other) = &mut other {
                    other.disks.retain(|it| !self.kept_volumes.contains(&it.path()));
                }
                worker.state.write(&id, &Record { spec, other, ..self.record })
            });
        match (committed, settle(worker, &id)) {
            (committed, Ok(())) => committed.map(|()| self.plan.spec),
            (Ok(()), Err(why)) => fail!(
                Interrupted,
                "the change is made, but its cleanup has failed and will be retried: {why}"
            ),
            (Err(cause), Err(why)) => fail!(
                Interrupted,
                "{cause}; undoing the operation has failed too, and will be retried: {why}"
            ),
        }
    }

    fn prepare(&mut self) -> Result<()> {
        let worker = self.worker;
        let Plan { spec, fills, .. } = &mut self.plan;
        dependents::claim(&Vec::from_iter(self.record.specs()), &worker.context.node)?;
        worker.libvirt.disconnect();
        for disk in &mut spec.disks {
            if let Some((_, fill)) = fills.iter().find(|(index, _)| *index == disk.index) {
                worker.channel.check_cancelled()?;
                volumes::create(worker, disk, fill, self.record.qemu_user)?;
            }
        }
        define(worker, spec)?;
        pin_firmware(worker, spec)?;
        if self.record.spec.is_none() {
            spec_copies::write(worker, spec)?;
        }
        worker.channel.check_cancelled()
    }
}

/// Ends a VM's transaction, if it has one. The caller holds the VM's lock.
pub(crate) fn settle(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(Record { spec, other: Some(other), qemu_user, format }) = worker.state.read(id)?
    else {
        return Ok(());
    };
    let state = worker.libvirt.state(id)?;
    let live =
        state.as_ref().and_then(|it| it.live_xml.as_deref()).map(Domain::parse).transpose()?;
    let is_kept = |path: &str| spec.as_ref().is_some_and(|spec| spec.disk_at(path).is_some());
    let garbage = Vec::from_iter(other.disks.iter().filter(|disk| !is_kept(&disk.path())));
    if live.is_some_and(|live| {
        spec.is_none() || garbage.iter().any(|it| live.sources.contains(&it.path()))
    }) {
        fail!(Refused, "{} is running with disks that are to be deleted: stop it", other.name);
    }
    spec.iter().try_for_each(|spec| state_files::apply_staged(&worker.state, spec))?;
    match &spec {
        Some(spec) => redefine(worker, spec, &garbage)?,
        None if state.is_some() => worker.libvirt.call(async |it| it.undefine(id).await)?,
        None => {}
    }
    for disk in garbage {
        worker.channel.report(format_args!("deleting the volume {}", disk.path()));
        volumes::remove(&disk.chain.volume)?;
    }
    spec_copies::remove_stale(&other, spec.as_ref())?;
    dependents::release(&other, spec.as_ref())?;
    let Some(spec) = spec else {
        if let Some(nvram) = &other.platform.nvram {
            optional(fs::remove_file(&nvram.path).at(&nvram.path))?;
        }
        return worker.state.remove(id);
    };
    for disk in volumes::unzeroed(&spec, &other) {
        volumes::zero_from(worker, &disk.chain.volume, disk.chain.size.0, false)?;
    }
    // The VM is whole without these, and a full storage must not block its next change.
    let mut disks = spec.disks.iter().filter_map(|it| it.chain.volume.as_file());
    let updates = [
        disks.try_for_each(|file| files::give_to_qemu(file, qemu_user, !spec.template)),
        spec_copies::write(worker, &spec),
        dependents::claim(&[&spec], &worker.context.node),
    ];
    updates.into_iter().filter_map(Result::err).for_each(|why| worker.channel.warn(why));
    worker.state.write(id, &Record { format, qemu_user, spec: Some(spec), other: None })
}

/// Defines the committed spec. libvirt may refuse it for good, as after QEMU has dropped its machine
/// type. The transaction then ends all the same, so that the VM can be repaired or removed.
fn redefine(worker: &Worker, spec: &VmSpec, garbage: &[&Disk]) -> Result<()> {
    let Err(first) = define(worker, spec) else { return Ok(()) };
    let Err(second) = define(worker, spec) else { return Ok(()) };
    let current = worker.libvirt.state(&spec.id)?.map(|it| Domain::parse(&it.xml)).transpose()?;
    if first != second
        || current
            .is_some_and(|domain| garbage.iter().any(|it| domain.sources.contains(&it.path())))
    {
        return Err(second);
    }
    Ok(())
}

/// Writes the cloud-init disk if it is missing, or describes other network cards. The instance ID stays,
/// so a guest that has booted keeps its configuration.
fn update_seed(worker: &Worker, spec: &VmSpec, path: &str) -> Result<()> {
    let Some(settings) = &spec.cloud_init else { return Ok(()) };
    let macs = Vec::from_iter(spec.nics.iter().map(|nic| (nic.index, nic.mac.as_str())));
    if let Some(image) = optional(fs::read(path).at(path))?
        && (settings.is_seed_current(&image, &macs)
            || worker.libvirt.state(&spec.id)?.is_some_and(|it| it.live_xml.is_some()))
    {
        return Ok(());
    }
    worker.state.write_file(&spec.id, SEED, &settings.seed_image(&spec.id, &macs).at(path)?)
}

/// Defines the domain.
pub(crate) fn define(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let seed = worker.state.path(&spec.id, SEED);
    update_seed(worker, spec, &seed)?;
    let xml = domain_xml(spec, &seed);
    worker.libvirt.call(async |libvirt| {
        libvirt.define(&xml).await?;
        if libvirt.state(&spec.id).await?.is_some_and(|it| it.autostart != spec.onboot) {
            libvirt.set_autostart(&spec.id, spec.onboot).await?;
            // That causes no event, and this makes the agent list its guests again.
            libvirt.define(&xml).await?;
        }
        Ok(())
    })
}

/// Records the firmware that libvirt has chosen, which it does at the definition since 9.2.
fn pin_firmware(worker: &Worker, spec: &mut VmSpec) -> Result<()> {
    if spec.platform.nvram.is_some()
        && let Some(state) = worker.libvirt.state(&spec.id)?
    {
        spec.platform.pin_firmware(&Domain::parse(&state.xml)?.platform);
    }
    Ok(())
}
