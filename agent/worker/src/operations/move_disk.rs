//! Moves a disk of a VM to another storage of its host, and deletes the old volume.
//!
//! Each move is one transaction. How the data gets there depends on the disk: see [`Method`].

use peerage_guest::vm::{ByteSize, DiskMove};
use peerage_vm::domain::Domain;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::plan::{Fill, Plan, disk_position, plan_disk_move};
use peerage_vm::spec::{Disk, VmSpec, Volume};
use peerage_vm::storage::Allocation;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::remove::check_deletable;
use crate::host::Host;
use crate::image_tool::CacheMode;
use crate::lease::checks::{check_replicated_disks, check_spec};
use crate::ownership;
use crate::records::snapshot_records::is_in_a_snapshot;
use crate::running::mirror;
use crate::state::Record;
use crate::storage::disk_metadata::DiskEditor;
use crate::storage::{dependents, snapshots, space, volumes, whole_file};
use crate::system::selinux;
use crate::transaction::{Transaction, settle};
use crate::vm::Vm;
use crate::worker::Worker;

/// How a disk is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// qemu-img copies what the guest sees.
    Convert,
    /// The file is copied as it is, with its snapshots.
    WholeFile,
    /// QEMU has the disk open, and mirrors it.
    Mirror,
}

/// A move that has passed its checks.
pub(super) struct CheckedMove {
    /// The VM before the move, with the disk's current size.
    old: VmSpec,
    /// The position of the disk in both specs.
    position: usize,
    method: Method,
    qemu_user: QemuUser,
    pub(super) plan: Plan,
}

/// Plans and checks the move of a disk of `spec`, which is that of `vm` or a planned change of it.
pub(super) fn check(
    worker: &Worker,
    vm: &Vm,
    spec: &VmSpec,
    request: &DiskMove,
) -> Result<CheckedMove> {
    let mut old = spec.clone();
    let position = disk_position(&old, &request.disk)?;
    // Root can grow a disk with virsh.
    let chain = &mut old.disks[position].chain;
    chain.size = chain.size.max(volumes::observed_size(worker, chain)?);
    let host = Host::new(worker)?.replacing(Some(&old));
    let mut plan = plan_disk_move(&host, &old, request)?;

    let stores_secrets = Some(true);
    check_spec(&worker.state, Some(&old), &plan.spec, stores_secrets)?;
    check_replicated_disks(worker, &plan.spec)?;
    let disk = &old.disks[position];
    let volume = &plan.spec.disks[position].chain.volume;
    let method = choose_method(worker, vm, disk, volume)?;
    if method == Method::Mirror {
        check_granularity(worker, disk, volume)?;
        dependents::check_unused(worker, &[&disk.chain.volume], Some(&old.id))?;
        snapshots::check_volume_deletable(worker, disk)?;
        ownership::check_may_delete(worker, &old.id, disk)?;
    } else {
        check_deletable(worker, &old.id, &[disk])?;
    }

    plan.warnings.extend(snapshots::foreign_loss_warning(worker, disk)?);

    if method != Method::Convert {
        plan.fills = vec![(disk.index, Fill::Deferred(needed_bytes(worker, disk, volume)?))];
    }
    space::check_plan(worker, &mut plan, Some(&old))?;
    plan.warnings.extend(selinux::boolean_warnings(worker.system.as_ref(), &plan.spec));
    Ok(CheckedMove { old, position, method, qemu_user: host.capabilities.qemu_user, plan })
}

fn choose_method(worker: &Worker, vm: &Vm, disk: &Disk, volume: &Volume) -> Result<Method> {
    let is_open = vm.has_open(disk);
    let has_snapshots = if !vm.has_snapshots {
        false
    } else if disk.capabilities().snapshots.is_by_storage() {
        is_in_a_snapshot(worker, &vm.spec.id, &[disk])?
    } else {
        !DiskEditor::new(worker, &vm.spec.id)?.inspect(disk)?.snapshots.is_empty()
    };
    if !has_snapshots {
        return Ok(if is_open { Method::Mirror } else { Method::Convert });
    }

    disk.check_snapshots_fit(volume)?;
    if is_open {
        fail!(
            Refused,
            "{name} has snapshots, which are copied only while the VM is stopped: stop it first, or \
             remove its snapshots",
            name = disk.name()
        );
    }
    Ok(Method::WholeFile)
}

fn check_granularity(worker: &Worker, disk: &Disk, volume: &Volume) -> Result<()> {
    let ByteSize(bytes) = disk.chain.size;
    let granularity = worker.driver(volume).granularity()?;
    if !bytes.is_multiple_of(granularity) {
        fail!(
            Refused,
            "{storage} rounds volumes up to {unit}, and a running VM's disk cannot change its size \
             in a move: add --grow-disk {name}={mebibytes}M",
            storage = volume.storage_label(),
            unit = ByteSize(granularity),
            name = disk.name(),
            mebibytes = bytes.next_multiple_of(granularity).div_ceil(ByteSize::mib(1).0)
        );
    }
    Ok(())
}

fn needed_bytes(worker: &Worker, disk: &Disk, volume: &Volume) -> Result<u64> {
    match volume.capabilities().allocation {
        Allocation::Sparse => worker.driver(&disk.chain.volume).allocated_bytes(&disk.chain),
        // A mirror writes the zeros too.
        Allocation::Thin | Allocation::Thick => Ok(disk.chain.size.0),
    }
}

impl CheckedMove {
    /// Carries the move out. The caller holds the VM's lock.
    pub(super) fn run(self, worker: &Worker, vm: &Vm) -> Result<()> {
        worker.channel.warn_all(&self.plan.warnings);
        if self.method == Method::Mirror
            && let Some(live) = &vm.live
        {
            return self.run_live(worker, live);
        }

        let Self { old, position, method, qemu_user, plan } = self;
        let mut transaction = Transaction::begin(worker, Some(&old), plan, qemu_user)?;
        if method == Method::WholeFile {
            let original = old.disks[position].clone();
            transaction.filler =
                Some(Box::new(move |new| copy_file(worker, &original, &new.disks[position])));
        }
        transaction.run(|_| Ok(())).map(drop)
    }

    /// The domain must not be defined with the new volume before the pivot, so this leaves both the
    /// commit and the rollback to [`mirror::resolve`], which [`settle`] calls.
    fn run_live(self, worker: &Worker, live: &Domain) -> Result<()> {
        let id = self.old.id.clone();
        let name = self.old.disks[self.position].name();
        let new_volume = self.plan.spec.disks[self.position].volume_id();
        Transaction::begin(worker, Some(&self.old), self.plan.clone(), self.qemu_user)?;

        let copied = self.create_and_mirror(worker, live);
        if let Err(error) = &copied {
            warn!(vm = %id, %error, "the mirror has failed");
        }
        if let Err(why) = settle(worker, &id) {
            fail!(Interrupted, "the move of {name} is not complete, and will be retried: {why}");
        }

        // A pivot can take effect although its call fails, and the reverse.
        let spec = worker.state.read_spec(&id)?;
        if spec.is_some_and(|spec| spec.disk_on(&new_volume).is_some()) {
            return Ok(());
        }
        copied?;
        fail!(Failed, "QEMU has not switched to the copy, so {name} stays where it is")
    }

    fn create_and_mirror(self, worker: &Worker, live: &Domain) -> Result<()> {
        let Self { old, position, qemu_user, plan: Plan { spec: mut new, .. }, .. } = self;
        let name = old.disks[position].name();
        let Some(drive) = live.drive_of(&old.disks[position]) else {
            fail!(Refused, "the running VM uses {name} only as a backing file: stop it first");
        };

        let destination = &mut new.disks[position];
        volumes::create(worker, destination, &Fill::Empty, qemu_user)?;
        if drive.is_direct() && !destination.is_direct {
            fail!(
                Refused,
                "the storage {storage} has no safe direct I/O, which {name} uses now: move it while \
                 the VM is stopped",
                storage = destination.chain.volume.storage_label()
            );
        }

        let id = old.id.clone();
        let destination = destination.clone();
        worker.state.write(&id, &Record::begun(qemu_user, Some(old), new))?;
        mirror::copy_and_pivot(worker, &id, live, &drive.target, &destination)
    }
}

fn copy_file(worker: &Worker, original: &Disk, copy: &Disk) -> Result<()> {
    worker.channel.report(format_args!("copying {} with its snapshots", original.name()));
    let source = whole_file::open(worker, &original.chain)?;
    let destination = [whole_file::open_destination(copy, source.size.0)?];
    worker.images.copy(&[source], &destination, CacheMode::of(copy))?;
    destination[0].sync()?;
    whole_file::check_copy(worker, copy)
}
