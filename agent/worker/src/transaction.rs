//! Takes a VM from one spec to the next, atomically.
//!
//! A change touches volumes, libvirt and the state directory, which cannot be written together. The
//! VM's [`Record`] is therefore a write-ahead log. [`settle`] makes the host match the record's
//! `spec`, and deletes what only its `other` has. That rule is the same before and after the
//! commit, so one function rolls back, rolls forward, and recovers from a crash.
//!
//! A *spec* is peerage's description of a VM. A *claim* is a file on a storage that shows all hosts
//! which images a VM depends on. The *hook* is the check that libvirt runs at each start.
//!
//! # States
//!
//! | state     | `spec`  | `other` | what [`settle`] does |
//! | --------- | ------- | ------- | -------------------- |
//! | settled   | current | none    | nothing              |
//! | begun     | old     | new     | rolls back           |
//! | committed | new     | old     | rolls forward        |
//!
//! A creation has no old spec, so its commit leaves it settled. A removal has no new spec. A
//! removal, an adoption and a rollback to a snapshot write a committed record directly.
//!
//! # Lock order
//!
//! 1. `names`, for a new VM only. The caller holds it until the record reserves the VM's name.
//! 2. The VM's lock, exclusive. The caller holds it throughout, which also prevents a start.
//! 3. Briefly, and one at a time: `hook` to install the hook script, and a storage's lock to write
//!    a claim on a base image or a CD.
//!
//! A clone holds a shared lock on its source VM before all of these.
//!
//! # What a crash leaves
//!
//! 1. [`Transaction::begin`] writes the record. A crash before that leaves the VM unchanged.
//! 2. The claims are written, the volumes are created, and the domain is defined. A crash leaves
//!    some of these. The rollback restores the old definition, or undefines a new VM, and deletes
//!    the new volumes.
//! 3. The owner records get the new disks, and the caller's last step runs. A crash is rolled back as
//!    in step 2, the records first, but a disk that has grown stays larger. The new space of a thick
//!    logical volume is zeroed. Another host that takes the VM over gets either spec, with whole disks.
//! 4. The commit swaps the two specs in one atomic write. A crash after it leaves the new VM, and
//!    the volumes of removed disks, which rolling forward deletes.
//! 5. [`settle`] clears `other` or removes the record last, so it runs again after a crash.
//!
//! A recovery settles the record, as does the next operation that locks an existing VM. Until then,
//! the hook refuses a start with a disk that would be deleted or zeroed.

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::domain::Domain;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::passthrough::{Inventory, NamedInventory};
use peerage_vm::plan::Plan;
use peerage_vm::render::named_domain_xml;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::storage::VolumeId;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::{cleanup_failed, interrupted, undo_failed};
use crate::hypervisor::parse_live_domain;
use crate::ownership::local::LocalOwnership;
use crate::passthrough::sysfs::read_addresses;
use crate::records::staged_snapshots::record_staged;
use crate::records::state_files::Kind;
use crate::records::{domain_name, moved_snapshots, seed, state_files};
use crate::running::mirror;
use crate::state::{Record, SEED};
use crate::storage::{dependents, rbd_settings, volumes};
use crate::worker::Worker;
use crate::{lease, ownership};

/// Writes the data of the new volumes of a spec, and updates their sizes.
pub(crate) type VolumeFiller<'w> = Box<dyn FnOnce(&mut VmSpec) -> Result<()> + 'w>;

/// A transaction whose intent is on disk. The caller holds the VM's lock.
pub(crate) struct Transaction<'w> {
    worker: &'w Worker,
    /// The record that [`Self::begin`] has written.
    begun_record: Record,
    plan: Plan,
    /// The volumes that stay although their disks are removed.
    pub(crate) kept_volumes: Vec<VolumeId>,
    /// Runs before libvirt and the storages learn of the VM, so that nobody finds it half written.
    pub(crate) filler: Option<VolumeFiller<'w>>,
}

impl<'w> Transaction<'w> {
    /// Records the intent to go from `old` to the spec of `plan`. A new VM has no `old`.
    pub(crate) fn begin(
        worker: &'w Worker,
        old: Option<&VmSpec>,
        plan: Plan,
        qemu_user: QemuUser,
    ) -> Result<Self> {
        if plan.spec.failover.is_some() {
            // This value skips the check that the VM stores its secrets.
            let stores_secrets = Some(true);
            lease::checks::check_spec(&worker.state, old, &plan.spec, stores_secrets)?;
            lease::mark_host_as_user(&worker.state)?;
        }
        worker.system.install_hook(&worker.state)?;
        let record = Record::begun(qemu_user, old.cloned(), plan.spec.clone());
        worker.state.write(&plan.spec.id, &record).map_err(interrupted)?;
        info!(vm = %plan.spec.id, "transaction begun");
        Ok(Self { worker, begun_record: record, plan, kept_volumes: Vec::new(), filler: None })
    }

    /// Carries out the plan, and returns the new spec. `last_step` runs just before the commit, so
    /// it is the place for work that cannot be undone, such as growing a disk.
    pub(crate) fn run(
        mut self,
        last_step: impl FnOnce(&mut VmSpec) -> Result<()>,
    ) -> Result<VmSpec> {
        if let Err(cause) = self.prepare_and_commit(last_step) {
            warn!(vm = %self.plan.spec.id, error = %cause, "transaction failed");
            if self.is_committed() {
                self.finish_unsynced_commit()?;
                fail!(
                    Failed,
                    "the change is made, but the first attempt to save it failed: {cause}; check \
                     this host's system disk"
                );
            }
            info!(vm = %self.plan.spec.id, "rolling the transaction back");
            settle(self.worker, &self.plan.spec.id).map_err(|why| undo_failed(&cause, &why))?;
            return Err(cause);
        }

        info!(vm = %self.plan.spec.id, "transaction committed");
        self.roll_forward()?;
        Ok(self.plan.spec)
    }

    fn prepare_and_commit(
        &mut self,
        last_step: impl FnOnce(&mut VmSpec) -> Result<()>,
    ) -> Result<()> {
        self.prepare()?;
        info!(vm = %self.plan.spec.id, "transaction prepared");
        if let Some(old) = &self.begun_record.spec {
            ownership::record_disks(self.worker, &self.plan.spec, old)?;
        }
        last_step(&mut self.plan.spec)?;
        // This write is the commit point.
        self.worker.state.write(&self.plan.spec.id, &self.committed_record())
    }

    /// Returns whether the commit has certainly taken effect, despite an error. This happens when
    /// the record was renamed into place, and only the sync of its directory has failed.
    fn is_committed(&self) -> bool {
        let committed = self.committed_record();
        if committed == self.begun_record {
            // The old and the new spec are equal, so the stored record proves nothing.
            return false;
        }
        self.worker.state.read(&self.plan.spec.id) == Ok(Some(committed))
    }

    /// Repeats the sync that has failed during the commit, and then rolls forward.
    fn finish_unsynced_commit(&self) -> Result<()> {
        // Rolling forward does nothing for a new VM, so it cannot be relied on for the sync.
        if let Err(why) = self.worker.state.sync() {
            fail!(
                Interrupted,
                "the change is made, but a power cut may undo it: {why}; check this host's system \
                 disk, and do not start the VM until `sync {}` succeeds",
                self.worker.state.0.display()
            );
        }
        self.roll_forward()
    }

    /// Deletes what only the old spec has, after the commit.
    fn roll_forward(&self) -> Result<()> {
        settle(self.worker, &self.plan.spec.id).map_err(cleanup_failed)
    }

    fn committed_record(&self) -> Record {
        let mut old = self.begun_record.spec.clone();
        if let Some(old) = &mut old {
            // A volume that is in neither spec is not deleted.
            old.disks.retain(|disk| !self.kept_volumes.contains(&disk.volume_id()));
        }
        Record::committed(self.begun_record.qemu_user, old, self.plan.spec.clone())
    }

    /// Creates the new volumes and defines the domain. [`settle`] can undo both.
    fn prepare(&mut self) -> Result<()> {
        let worker = self.worker;
        let Plan { spec, fills: new_volumes, .. } = &mut self.plan;
        let specs: Vec<&VmSpec> = self.begun_record.specs().collect();
        dependents::claim(&specs, &worker.context.node)?;

        // Filling a volume can take long, and libvirt may restart meanwhile.
        worker.hypervisor.disconnect();
        for disk in &mut spec.disks {
            let new_volume = new_volumes.iter().find(|(index, _)| *index == disk.index);
            if let Some((_, contents)) = new_volume {
                worker.channel.check_cancelled()?;
                volumes::create(worker, disk, contents, self.begun_record.qemu_user)?;
            }
        }

        if let Some(fill) = self.filler.take() {
            info!(vm = %spec.id, "filling the new volumes");
            fill(spec)?;
        }

        define(worker, spec)?;
        pin_firmware(worker, spec)?;
        // The storages keep an owner record next to the disks. `settle` normally writes the
        // records, but it does nothing after a creation.
        let is_creation = self.begun_record.spec.is_none();
        if is_creation {
            LocalOwnership { generation: 1, stores_secrets: true }
                .write(&worker.state, &spec.id)?;
            ownership::publish(worker, spec)?;
            // The new volumes are writable, and those of a template must not be.
            if spec.template {
                volumes::give_to_qemu(worker, spec, self.begun_record.qemu_user)?;
            }
        }
        worker.channel.check_cancelled()
    }
}

/// Ends a VM's transaction, if it has one. The caller holds the VM's lock.
pub(crate) fn settle(worker: &Worker, id: &VmId) -> Result<()> {
    // Only QEMU knows whether the move of a running VM's disk is committed.
    mirror::resolve(worker, id)?;
    let Some(Record { spec, other: Some(discarded), qemu_user }) = worker.state.read(id)? else {
        return Ok(());
    };
    if let Some(spec) = &spec {
        ownership::check_may_use(worker, id, &spec.disks)?;
    }
    info!(vm = %id, "settling the transaction");
    let settled = match spec {
        Some(spec) => apply_spec(worker, id, spec, &discarded, qemu_user),
        None => delete_vm(worker, id, &discarded),
    };
    match &settled {
        Ok(()) => info!(vm = %id, "transaction settled"),
        Err(error) => warn!(vm = %id, %error, "cannot settle the transaction"),
    }
    settled
}

/// Makes the host match `spec`, deletes what only `discarded` has, and ends the transaction.
fn apply_spec(
    worker: &Worker,
    id: &VmId,
    spec: VmSpec,
    discarded: &VmSpec,
    qemu_user: QemuUser,
) -> Result<()> {
    sync_record(worker)?;
    let state = worker.hypervisor.state(id)?;
    let garbage = garbage_disks(discarded, Some(&spec));
    if let Some(live) = parse_live_domain(state.as_ref())?
        && uses_any(&live, &garbage)
    {
        return refuse_running(discarded);
    }

    // The VM can start again once it is redefined, so the records come first. It cannot start while one
    // of its storages is unavailable, and the user must be able to remove the disks on that.
    // So a refusal is only a warning.
    match ownership::record_disks(worker, &spec, discarded) {
        Err(error) if error.kind == VmErrorKind::Refused => {
            worker.channel.warn_of_error(id, &error)
        }
        result => result?,
    }

    // A restore from a backup leaves the firmware's files to be installed or discarded here.
    state_files::apply_staged(worker, &spec)?;
    // The definition changes before the deletion, so that it never names a deleted volume.
    redefine(worker, &spec, &garbage)?;
    seed::remove_added(&worker.state, &spec, discarded)?;
    record_staged(worker, id)?;
    for old in &garbage {
        if let Some(new) = spec.successor_of(old) {
            moved_snapshots::follow_disk(worker, id, old, new)?;
        }
    }
    delete_garbage(worker, discarded, Some(&spec))?;
    state_files::remove_unused_firmware(worker, discarded, &spec)?;

    // An interrupted growth may have left the data of deleted volumes in a disk's new space.
    for disk in volumes::unzeroed(&spec, discarded) {
        let driver = worker.driver(&disk.chain.volume);
        driver.zero_new_space(worker.driver_context(), disk.chain.size)?;
    }
    update_storages(worker, &spec, qemu_user);
    worker.state.write(id, &Record::settled(qemu_user, spec))
}

/// Deletes a VM that was removed, or whose creation is rolled back. Its record goes last.
fn delete_vm(worker: &Worker, id: &VmId, discarded: &VmSpec) -> Result<()> {
    sync_record(worker)?;
    let state = worker.hypervisor.state(id)?;
    let is_running = parse_live_domain(state.as_ref())?.is_some();
    if is_running {
        return refuse_running(discarded);
    }

    info!(vm = %id, "deleting the VM");
    if state.is_some() {
        worker.hypervisor.undefine(id)?;
    }
    delete_garbage(worker, discarded, None)?;
    if let Some(nvram) = &discarded.platform.nvram {
        state_files::remove_unless_shared(worker, id, Kind::Nvram, &nvram.path)?;
    }
    worker.state.remove(id)
}

/// Makes the record durable before anything is deleted, because its writer may have failed to.
/// If a power failure undid a commit after the old volumes are gone, the rollback would delete the
/// new volumes as well.
fn sync_record(worker: &Worker) -> Result<()> {
    worker.state.sync()
}

fn refuse_running(discarded: &VmSpec) -> Result<()> {
    fail!(Refused, "{} is running with disks that are to be deleted: stop it", discarded.name)
}

/// Deletes the volumes, the owner records and the claims that only `discarded` needs.
fn delete_garbage(worker: &Worker, discarded: &VmSpec, committed: Option<&VmSpec>) -> Result<()> {
    for disk in garbage_disks(discarded, committed) {
        // Another host may have taken the VM over since the transaction was interrupted.
        ownership::check_not_lost(worker, &discarded.id, disk)?;
        info!(vm = %discarded.id, volume = disk.path(), "deleting a volume");
        worker.channel.report(format_args!("deleting the volume {}", disk.path()));
        worker.driver(&disk.chain.volume).remove()?;
    }
    ownership::remove_stale(worker, discarded, committed)?;
    dependents::release(discarded, committed)?;
    Ok(())
}

/// Returns the disks of `discarded` that the committed spec does not have.
pub(crate) fn garbage_disks<'s>(
    discarded: &'s VmSpec,
    committed: Option<&VmSpec>,
) -> Vec<&'s Disk> {
    let Some(committed) = committed else { return discarded.disks.iter().collect() };
    discarded.disks.iter().filter(|disk| committed.disk_on(&disk.volume_id()).is_none()).collect()
}

fn uses_any(domain: &Domain, disks: &[&Disk]) -> bool {
    disks.iter().any(|disk| domain.uses(disk))
}

/// Updates the disks' permissions, the owner records, and the claims. A failure is only a
/// warning: the VM is whole without these, and a full storage must not block its next change.
fn update_storages(worker: &Worker, spec: &VmSpec, qemu_user: QemuUser) {
    let results = [
        volumes::give_to_qemu(worker, spec, qemu_user),
        ownership::publish(worker, spec),
        dependents::claim(&[spec], &worker.context.node),
    ];
    for why in results.into_iter().filter_map(Result::err) {
        worker.channel.warn_of_error(&spec.id, &why);
    }
}

/// Defines the committed spec.
///
/// libvirt may refuse the spec for good, as after QEMU has dropped its machine type. The
/// transaction then ends all the same, so that the VM can be repaired or removed, unless the
/// remaining definition uses a disk in `garbage`.
fn redefine(worker: &Worker, spec: &VmSpec, garbage: &[&Disk]) -> Result<()> {
    // The domain is defined twice to distinguish such a refusal from a transient failure, such as a
    // lost connection. Only the same error twice in a row counts as permanent.
    let Err(first_error) = define(worker, spec) else { return Ok(()) };
    warn!(vm = %spec.id, error = %first_error, "cannot define the domain; trying again");
    let Err(second_error) = define(worker, spec) else { return Ok(()) };
    let is_permanent = first_error == second_error;

    let uses_garbage = match worker.hypervisor.state(&spec.id)? {
        Some(state) => uses_any(&Domain::parse(&state.xml)?, garbage),
        None => false,
    };
    if !is_permanent || uses_garbage {
        return Err(second_error);
    }
    worker.channel.warn_of_error(&spec.id, &second_error);
    Ok(())
}

/// Defines the domain, with its cloud-init disk and its autostart flag.
pub(crate) fn define(worker: &Worker, spec: &VmSpec) -> Result<()> {
    seed::update(worker, spec)?;
    define_keeping_seed(worker, spec)
}

/// Returns the XML of a spec, with the devices of this host.
pub(crate) fn definition(worker: &Worker, spec: &VmSpec) -> Result<String> {
    named_definition(worker, spec, &spec.name)
}

fn named_definition(worker: &Worker, spec: &VmSpec, domain_name: &str) -> Result<String> {
    let inventory = if spec.devices.is_empty() {
        Inventory::default()
    } else {
        read_addresses(worker.system.root())?
    };
    let devices = NamedInventory { inventory: &inventory, mappings: &worker.policy.devices };
    let seed_path = worker.state.path(&spec.id, SEED);
    Ok(named_domain_xml(spec, domain_name, &seed_path, &devices.assignments(spec)))
}

/// Like [`define`], for a VM that already has the cloud-init disk that it runs with.
pub(crate) fn define_keeping_seed(worker: &Worker, spec: &VmSpec) -> Result<()> {
    rbd_settings::register_with_libvirt(spec)?;
    let hypervisor = &worker.hypervisor;
    let state = hypervisor.state(&spec.id)?;
    let domain_name = domain_name::prepare(worker, spec, state.as_ref())?;
    let xml = named_definition(worker, spec, &domain_name)?;
    hypervisor.define(&xml)?;
    // A new domain inherits a link that an earlier one of its name has left in libvirt's directory.
    // That link turns autostart on, so the state is read again.
    let state = if state.is_some() { state } else { hypervisor.state(&spec.id)? };
    // The supervisor starts a VM with failover, once this host has its lease.
    let autostart = spec.onboot && spec.failover.is_none();
    if state.is_some_and(|state| state.autostart != autostart) {
        hypervisor.set_autostart(&spec.id, autostart)?;
        // A change of autostart causes no libvirt event. Defining the same XML a second time
        // does, and that event makes the agent list its guests again.
        hypervisor.define(&xml)?;
    }
    Ok(())
}

/// Copies the firmware build that libvirt has chosen into `spec`, so that the VM keeps that build.
/// libvirt 9.2 and later choose the build when the domain is defined.
fn pin_firmware(worker: &Worker, spec: &mut VmSpec) -> Result<()> {
    if spec.platform.nvram.is_some()
        && let Some(state) = worker.hypervisor.state(&spec.id)?
    {
        spec.platform.pin_firmware(&Domain::parse(&state.xml)?.platform);
    }
    Ok(())
}
