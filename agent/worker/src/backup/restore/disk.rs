//! Restores one disk of a backup, as an additional disk of a VM that may be running.
//!
//! The guest reads the files that it needs from that disk. The host never looks inside it.

use peerage_guest::vm::{DiskRestore, RestoreOptions, VmChanges, VmDetails};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::hotplug::HotplugIntent;
use peerage_vm::plan::{Fill, RestoreSource, plan_disk_restore};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::backup::contents::{Contents, DiskLocation};
use crate::backup::remote::skip_disk;
use crate::host::Host;
use crate::running::hotplug;
use crate::state::LockMode;
use crate::storage::space;
use crate::system::selinux;
use crate::transaction::Transaction;
use crate::vm::{ExternalEdits, Vm, plan_details};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

pub(super) fn restore_disk(
    worker: &Worker,
    options: &RestoreOptions,
    request: &DiskRestore,
    read_backup: impl FnOnce() -> Result<(Contents, DiskLocation)>,
) -> Result<VmDetails> {
    if options.in_place || options.start || options.name.is_some() || options.network.is_some() {
        fail!(Invalid, "the restore of one disk takes only a storage and a bus");
    }
    // The verification can take long, and the VM must remain free to start and to change meanwhile.
    let (Contents { spec, chains, .. }, location) = read_backup()?;
    let id = &request.to;
    let (vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    vm.check_unchanged(ExternalEdits::Refuse)?;

    let host = Host::new(worker)?.replacing(Some(&vm.spec));
    let source = RestoreSource { spec: &spec, chains: &chains };
    let mut plan =
        plan_disk_restore(&host, &source, &vm.spec, request, options.storage.as_deref())?;
    // Another node sends the disks in their order, so those before this one must be skipped.
    let position = spec.disks.iter().take_while(|disk| disk.name() != request.name).count();
    let mut skipped_disks = 0;
    if let DiskLocation::OtherNode(needed_bytes) = location {
        let saved = &spec.disks[position];
        let bytes = needed_bytes.get(&saved.index).copied().unwrap_or(saved.chain.size.0);
        for (_, fill) in &mut plan.fills {
            *fill = Fill::Remote { export: saved.name(), bytes };
        }
        skipped_disks = position;
    }
    space::check_plan(worker, &mut plan, Some(&vm.spec))?;
    plan.warnings.extend(selinux::boolean_warnings(worker.system.as_ref(), &plan.spec));

    let intent = HotplugIntent::of_change(&vm.spec, &plan.spec, &VmChanges::default());
    if worker.context.is_dry_run {
        let mut details = plan_details(&plan, vm.live.as_ref())?;
        if let Some(live) = &vm.live {
            let warnings = hotplug::preview(&plan.spec, live, &intent, &mut details.pending);
            details.warnings.extend(warnings);
        }
        return Ok(details);
    }

    info!(vm = %id, disk = request.name, "restoring a disk");
    worker.channel.warn_all(&plan.warnings);
    for disk in &spec.disks[..skipped_disks] {
        skip_disk(worker, disk)?;
    }
    hotplug::begin(worker, id, &intent)?;
    let result = Transaction::begin(worker, Some(&vm.spec), plan, host.capabilities.qemu_user)
        .and_then(|transaction| transaction.run(|_| Ok(())));
    let new_spec = hotplug::discard_on_failure(worker, id, result)?;
    hotplug::finish(worker, id)?;
    for copy in new_spec.disks.iter().filter(|disk| intent.disks.contains(&disk.index)) {
        let name = copy.name();
        worker.channel.report(format_args!("{} of the backup is now {name}", request.name));
        if copy.is_detached {
            plug_in_copy(worker, &new_spec, copy, host.capabilities.qemu_user);
        }
    }
    Vm::load(worker, id)?.details(worker)
}

/// Gives a running VM a detached copy until it stops, so that it never boots with that.
fn plug_in_copy(worker: &Worker, spec: &VmSpec, copy: &Disk, qemu_user: QemuUser) {
    let name = copy.name();
    let vm_name = &spec.name;
    match hotplug::plug_until_stop(worker, spec, copy, qemu_user) {
        Ok(()) => worker.channel.report(format_args!(
            "{name} is detached when the VM stops: to delete it, run `peerage guest set {vm_name} \
             --remove-disk {name}`"
        )),
        Err(why) => {
            warn!(vm = %spec.id, error = %why, "cannot plug in the copy");
            worker.channel.warn(format_args!(
                "{name} stays detached, so that the VM does not boot with it beside its original \
                 ({why}): restore it to another VM with --to, or run `peerage guest set {vm_name} \
                 --attach-disk {name}`"
            ));
        }
    }
}
