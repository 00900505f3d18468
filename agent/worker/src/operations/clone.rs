//! Clones a VM or a template.
//!
//! The disks of a running VM are read from an [export](crate::export), as for a backup. So the
//! clone has all of them as they were at one instant, while the source goes on running.

use std::time::Duration;
use std::{fs, thread};

use peerage_guest::vm::{CloneOptions, Consistency, VmDetails, VmId, VmName};
use peerage_vm::Result;
use peerage_vm::plan::{Fill, plan_clone};
use peerage_vm::spec::{Disk, VmSpec};

use super::create::build_and_fill;
use crate::error::{AtPath as _, optional};
use crate::export::{Export, Freeze, check_io_threads};
use crate::host::Host;
use crate::image_tool::CacheMode;
use crate::new_guest::FinalState;
use crate::state::{LockMode, durable};
use crate::storage::disk_metadata::DiskEditor;
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::transaction::VolumeFiller;
use crate::vm::{ExternalEdits, Vm};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// How often the scratch space is checked during a copy.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn clone(
    worker: &Worker,
    id: &VmId,
    name: &VmName,
    options: &CloneOptions,
) -> Result<VmDetails> {
    // Several clones can read a stopped VM at once, and QEMU has only one export.
    let is_running = Vm::load(worker, id)?.live.is_some();
    let mode = if is_running { LockMode::Exclusive } else { LockMode::Shared };
    let (mut source, _lock) = lock_vm(worker, id, mode)?;
    source.check_unchanged(ExternalEdits::Refuse)?;
    check_io_threads(worker, &source)?;
    // The recorded sizes may be outdated, because root can grow a disk with virsh.
    for disk in source.spec.disks.iter_mut().filter(|disk| !disk.is_detached) {
        disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
    }

    let host = Host::new(worker)?;
    let mut plan = plan_clone(&host, &source.spec, name, options)?;

    // The disks that QEMU has open are created empty, and then filled from the export.
    let mut exported = source.spec.clone();
    exported.disks.retain(|disk| !disk.is_detached && source.has_open(disk));
    for (index, fill) in &mut plan.fills {
        if let Some(disk) = exported.disks.iter().find(|disk| disk.index == *index) {
            let allocated = worker.driver(&disk.chain.volume).allocated_bytes(&disk.chain)?;
            *fill = Fill::Deferred(allocated.min(disk.chain.size.0));
        }
    }

    let filler: Option<VolumeFiller<'_>> = if exported.disks.is_empty() {
        None
    } else {
        Some(Box::new(move |clone| copy_open_disks(worker, &exported, clone)))
    };
    let final_state = FinalState::started_if(options.start);
    let source = &source.spec;
    build_and_fill(worker, &host, plan, filler, |new| copy_nvram(worker, source, new), final_state)
}

/// Copies the disks of `source`, which its QEMU has open, to the empty volumes of `clone`.
fn copy_open_disks(worker: &Worker, source: &VmSpec, clone: &VmSpec) -> Result<()> {
    let editor = DiskEditor::new(worker, &source.id)?;
    let export = Export::new(worker, &editor, source, None)?;
    // The export must be ended even if the copy fails.
    let copied = begin_and_copy(worker, &export, source, clone);
    export.end()?;
    copied
}

fn begin_and_copy(
    worker: &Worker,
    export: &Export<'_>,
    source: &VmSpec,
    clone: &VmSpec,
) -> Result<()> {
    match export.begin(None, Freeze::IfPossible)? {
        Consistency::Frozen => worker.channel.report("the file systems were frozen"),
        Consistency::Crash => worker.channel.warn("the clone starts as after a power failure"),
        Consistency::Stopped => {}
    }
    // libvirt may restart during a long copy, so do not keep its connection open.
    worker.hypervisor.disconnect();

    for original in &source.disks {
        if let Some(copy) = clone.disks.iter().find(|disk| disk.index == original.index) {
            copy_disk(worker, export, original, copy)?;
        }
    }
    Ok(())
}

fn copy_disk(worker: &Worker, export: &Export<'_>, original: &Disk, copy: &Disk) -> Result<()> {
    let name = original.name();
    worker.channel.report(format_args!("copying {name} while the VM runs"));
    let layers = volumes::open(worker, &copy.chain)?;
    let qemu_img = QemuImg::new(&worker.channel, &copy.path())?;

    export.read_disk(original, |stream, _names| {
        thread::scope(|scope| {
            let copying = scope
                .spawn(|| qemu_img.copy_export(stream.into(), &name, &layers, CacheMode::of(copy)));
            // The source would pause if the space ran out, so the clone gives up before that.
            let mut space_check = Ok(());
            while !copying.is_finished() && space_check.is_ok() {
                thread::sleep(CHECK_INTERVAL);
                space_check = export.check_scratch_space();
            }
            if space_check.is_err() {
                worker.channel.cancel();
            }
            let copied = copying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            space_check.and(copied)
        })
    })?;
    layers[0].sync()
}

/// Copies the UEFI variables, which hold the boot entries. A VM that has never run has none.
fn copy_nvram(worker: &Worker, source: &VmSpec, clone: &VmSpec) -> Result<()> {
    let Some(from) = &source.platform.nvram else { return Ok(()) };
    let Some(to) = &clone.platform.nvram else { return Ok(()) };
    let is_copied = optional(fs::copy(&from.path, &to.path).at(&to.path))?.is_some();
    if is_copied {
        let copy = fs::File::open(&to.path).at(&to.path)?;
        durable::sync_file(&copy, &to.path)?;
        let dir = worker.system.nvram_dir();
        durable::sync_dir(fs::File::open(dir).at(dir)?, dir)?;
    }
    Ok(())
}
