//! Takes over the VM of a dead host, from the records beside its disks. No disk is copied.
//!
//! The agent has checked that no member reaches the owner. The steps are:
//!
//! 1. Check the record, and wait until no disk is in use.
//! 2. Create the next generation's record. Of two hosts that try this, one wins.
//! 3. Blocklist the former RBD clients. Rename the volumes, so that the former owner cannot start
//!    its old definition.
//! 4. Write the local files, and last the VM's record in the state directory. This is the commit.
//! 5. Define the domain, and update the records.
//!
//! After a crash before the commit, the VM has no definition, and the takeover can be repeated: the
//! new names follow from the recorded spec. After the commit, a recovery finishes it.

mod activity;
pub(crate) mod container;
mod disks;
pub(crate) mod replica;
pub(crate) mod scan;
mod snapshots;

use peerage_guest::vm::{SnapshotName, Takeover, VmDetails, VmError, VmId};
use peerage_vm::failover::check_same_lease_storage;
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::migration::{Offer, plan_takeover};
use peerage_vm::ownership::{LatestRecord, OwnerRecord};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use tracing::info;

use self::disks::FoundDisks;
use self::snapshots::PlannedSnapshots;
use crate::error::{OrLog as _, cleanup_failed, interrupted};
use crate::lease::mark_host_as_user;
use crate::migration::TargetHost;
use crate::new_guest::lock_names;
use crate::operations::adopt::has_permit;
use crate::operations::create::check_room;
use crate::ownership::encryption::{PartKey, decrypt};
use crate::ownership::local::{LocalIdentity, LocalOwnership};
use crate::ownership::parts::{SECRETS_PREFIX, Secrets, key_id};
use crate::ownership::reading::Records;
use crate::ownership::{claim_generation, loss_marks, rbd_clients};
use crate::records::snapshot_records::{Action, Intent};
use crate::records::state_files::StateFiles;
use crate::snapshots::intent;
use crate::state::{LOCK_TIMEOUT, LockMode, Record, TOMBSTONE};
use crate::transaction::settle;
use crate::vm::{Vm, spec_details};
use crate::worker::Worker;

/// A takeover that has passed its checks.
pub(crate) struct Plan {
    /// The record of the former owner.
    record: OwnerRecord,
    records: Records,
    disks: FoundDisks,
    pub(crate) spec: VmSpec,
    firmware: StateFiles,
    snapshots: PlannedSnapshots,
    qemu_user: QemuUser,
    pub(crate) warnings: Vec<String>,
    /// Why the VM cannot keep its failover on this host.
    pub(crate) failover_problem: Option<VmError>,
}

impl Plan {
    /// Returns the disks whose former user must be gone. A template never runs, and its linked
    /// clones keep its disks open.
    fn watched_disks(&self) -> Vec<Disk> {
        if self.spec.template { Vec::new() } else { self.disks.before_renaming(&self.spec) }
    }

    pub(crate) fn may_start(&self) -> bool {
        !self.record.is_rolling_back && !self.spec.template
    }

    fn all_warnings(&self, worker: &Worker) -> Result<Vec<String>> {
        Ok([self.warnings.clone(), activity::check_idle(worker, &self.watched_disks())?].concat())
    }
}

/// Carries out an operator's order, or returns its plan. `claim` is that of [`commit`].
pub(crate) fn carry_out(
    worker: &Worker,
    order: &Takeover,
    plan: Plan,
    claim: impl FnOnce() -> Result<()>,
) -> Result<VmDetails> {
    let id = &order.vm.id;
    if worker.context.is_dry_run {
        let store_secrets = plan.record.secrets.is_some();
        let warnings = plan.all_warnings(worker)?;
        return Ok(VmDetails { store_secrets, ..spec_details(&plan.spec, warnings, None)? });
    }
    wait_for_disks(worker, &plan)?;

    let name = plan.spec.name.clone();
    let may_start = plan.may_start();
    commit(worker, plan, claim)?;
    if order.options.start
        && may_start
        && let Err(why) = worker.hypervisor.start(id)
    {
        fail!(Failed, "{name} was recovered, but it did not start: {why}");
    }
    Vm::load(worker, id)?.details(worker)
}

/// Reports the plan's warnings, and waits until no disk is in use.
pub(crate) fn wait_for_disks(worker: &Worker, plan: &Plan) -> Result<()> {
    worker.channel.warn_all(&plan.all_warnings(worker)?);
    info!(vm = %plan.spec.id, "takeover begun; waiting until no disk is in use");
    activity::wait_until_idle(worker, &plan.watched_disks())
}

pub(crate) fn make_plan(worker: &Worker, order: &Takeover) -> Result<Plan> {
    let id = &order.vm.id;
    let mut record = scan::read_unchanged(worker, &order.vm)?;
    // The storage of one of its disks may have a later record, with other disks.
    let (mut recorded_spec, disks, records) = loop {
        let recorded_spec = parse_spec(&record, id)?;
        check_permit(worker, order, &record)?;
        let disks = FoundDisks::find(worker, &recorded_spec, &record, &order.vm.storage)?;
        let records = disks.read_records(worker, id)?;
        let latest = records.latest().map(LatestRecord::contents);
        let Some(later) = latest.filter(|latest| latest.version() > record.version()) else {
            break (recorded_spec, disks, records);
        };
        if later.generation > record.generation || !later.names(&record.owner) {
            fail!(Refused, "another node has just taken the VM: see `peerage guest list`");
        }
        record = later.clone();
    };
    if !order.options.skip_missing {
        check_key(worker, &record)?;
    }

    // Add the secrets to the recorded spec.
    let secrets = read_secrets(worker, id, &records, &record)?;
    let mut warnings = scan::describe_losses(&record, &recorded_spec, secrets.is_some());
    let Secrets { cloud_init, files: mut firmware } = secrets.unwrap_or_default();
    if cloud_init.is_some() {
        recorded_spec.cloud_init = cloud_init;
    }

    // Fit the VM to this host, as for a migration.
    let offer = Offer::of_stopped_vm(recorded_spec.clone());
    let host = TargetHost::without_source(worker, &offer)?;
    let (mut spec, changes) =
        plan_takeover(&host, &recorded_spec, &disks.renamed(), &order.options)?;
    warnings.extend(changes);
    // The images need no lease to be safe, and the storage of the leases may be lost for good.
    let failover_problem = check_same_lease_storage(&recorded_spec, &spec).err();
    if let Some(why) = &failover_problem {
        spec.failover = None;
        warnings.push(format!("the VM is recovered without failover: {why}"));
    }

    check_no_conflict(worker, &spec)?;
    disks.verify(worker, &mut spec)?;
    if spec.platform.loader != recorded_spec.platform.loader {
        firmware.fit_to(&spec)?;
    }
    firmware.check_for(&spec)?;

    let snapshots = PlannedSnapshots::read(worker, &host, &records, &record, &spec, &mut warnings)?;
    let qemu_user = host.qemu_user();
    Ok(Plan {
        record,
        records,
        disks,
        spec,
        firmware,
        snapshots,
        qemu_user,
        warnings,
        failover_problem,
    })
}

fn parse_spec(record: &OwnerRecord, id: &VmId) -> Result<VmSpec> {
    if record.format > NEWEST_FORMAT {
        fail!(Refused, "the VM's record is from a newer version of peerage: upgrade this node");
    }
    match VmSpec::deserialize(&record.spec) {
        Ok(spec) if spec.id == *id => Ok(spec),
        _ => fail!(Refused, "the VM's record is damaged: restore the VM from a backup"),
    }
}

fn check_permit(worker: &Worker, order: &Takeover, record: &OwnerRecord) -> Result<()> {
    let cluster = record.owner.cluster.as_ref();
    let is_foreign = cluster.is_some_and(|cluster| *cluster != worker.context.cluster);
    let needs_permit = is_foreign || order.may_be_foreign;
    if needs_permit && !has_permit(worker, &order.vm.id) {
        fail!(
            NotAllowed,
            "the VM may belong to another cluster, where it may be running: if it does not, run \
             `peerage guest recover` as root on {}",
            worker.context.node
        );
    }
    Ok(())
}

/// Checks that this node can decrypt the VM's secrets.
fn check_key(worker: &Worker, record: &OwnerRecord) -> Result<()> {
    let Some(id) = key_id(record) else { return Ok(()) };
    if PartKey::find(worker, id)?.is_none() {
        fail!(
            Refused,
            "this node lacks the key to the VM's UEFI variables, TPM state and login: restore an \
             encrypted backup of the VM's cluster, or copy {} here from a host that has run the VM; \
             --skip-missing discards those secrets and the VM's snapshots",
            PartKey::copy_path(worker, id)
        );
    }
    Ok(())
}

fn read_secrets(
    worker: &Worker,
    id: &VmId,
    records: &Records,
    record: &OwnerRecord,
) -> Result<Option<Secrets>> {
    let Some(digest) = &record.secrets else { return Ok(None) };
    let current =
        read_part(worker, id, records, |part| part.strip_prefix(SECRETS_PREFIX) == Some(digest))?;
    if current.is_some() {
        return Ok(current);
    }
    // An owner that died during a handover has left only the secrets of its predecessor.
    read_part(worker, id, records, |part| part.starts_with(SECRETS_PREFIX))
}

/// Returns an intact part whose name matches, from the highest generation of any location.
fn read_part<T: DeserializeOwned>(
    worker: &Worker,
    id: &VmId,
    records: &Records,
    matches: impl Fn(&str) -> bool,
) -> Result<Option<T>> {
    for location in &records.locations {
        for name in location.parts.iter().rev().filter(|name| matches(&name.part)) {
            if let Some(bytes) = location.store.read(name)?
                && let Some(plain) = decrypt(worker, id, bytes)?
                && let Ok(value) = serde_json::from_slice(&plain)
            {
                return Ok(Some(value));
            }
        }
    }
    Ok(None)
}

fn check_no_conflict(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let domains = worker.hypervisor.list()?;
    if domains.iter().any(|(id, _)| *id == spec.id) || worker.state.read(&spec.id)?.is_some() {
        fail!(
            Exists,
            "this node still has a definition of {}: remove that with `peerage guest remove \
             --keep-disks`",
            spec.name
        );
    }
    Vm::check_not_migrating(worker, &spec.id)?;
    check_room(worker, &spec.name, &domains)
}

/// Carries out the steps 2 to 5. `claim` runs under the VM's lock, before anything has changed.
pub(crate) fn commit(
    worker: &Worker,
    plan: Plan,
    claim: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let Plan { record, records, disks, spec, firmware, snapshots, qemu_user, .. } = plan;
    let state = &worker.state;
    let id = &spec.id;
    worker.system.install_hook(state)?;
    let names_lock = lock_names(worker)?;
    let _vm_lock = state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    check_no_conflict(worker, &spec)?;
    worker.channel.check_cancelled()?;

    // The owner may have returned and changed the VM while its disks were watched.
    if disks.read_records(worker, id)?.latest() != records.latest() {
        fail!(Refused, "another node has just taken the VM: see `peerage guest list`");
    }
    if spec.failover.is_some() {
        mark_host_as_user(state)?;
    }

    // Step 2: claim the VM.
    claim()?;
    let generation = records.highest_generation() + 1;
    let local = LocalOwnership { generation, stores_secrets: record.secrets.is_some() };
    let owner = LocalIdentity::refresh(worker)?.current;
    let former_owner = record.owner.clone();
    let unfinished_snapshot = record.unfinished_snapshot.clone();
    loss_marks::write(worker, id, record.generation, &disks.before_renaming(&spec))?;
    let new_record = OwnerRecord { owner, generation, is_takeover: true, ..record };
    claim_generation(id, &records, &new_record)?;
    info!(vm = %id, generation, "takeover claimed; fencing the former owner");

    // Step 3: fence the former owner.
    if !spec.template {
        rbd_clients::fence(state, id, &disks.before_renaming(&spec), &former_owner)?;
    }
    disks.rename(worker)?;
    if !spec.template {
        activity::check_unlocked(worker, &spec.disks)?;
    }

    // Step 4: write the local files, and commit.
    local.write(state, id)?;
    state.remove_file(id, TOMBSTONE)?;
    firmware.write_firmware(worker, &spec)?;
    snapshots.stage(worker, &spec)?;
    if let Some(name) = unfinished_snapshot.filter(|name| name.parse::<SnapshotName>().is_ok()) {
        intent::begin(worker, id, &Intent::new(Action::Delete, &name))?;
    }
    // With the same spec as the old and the new one, `settle` deletes nothing.
    let committed = Record::committed(qemu_user, Some(spec.clone()), spec.clone());
    state.write(id, &committed).map_err(interrupted)?;
    drop(names_lock);
    info!(vm = %id, generation, "takeover committed");

    // Step 5: define the domain.
    settle(worker, id).and_then(|()| intent::finish(worker, id)).map_err(cleanup_failed)?;
    crate::replica::end(worker, id).or_log("cannot delete this node's replica of the VM");
    Ok(())
}
