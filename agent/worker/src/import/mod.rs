//! Imports a VM from a vzdump archive, an OVA, or the disks that Proxmox VE has on this host.
//!
//! An import is the creation of a VM whose volumes start empty, and are filled before the domain is
//! defined. A failure or a crash is therefore undone like any other. The source is only read.

mod archive_files;
mod archive_reader;
mod container;
mod firmware;
mod identity;
mod local_disks;
mod pipeline;
mod source;
mod volume_guard;
mod volume_writer;

use std::cell::RefCell;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::import::{ImportOrder, ImportRequest, ImportSource};
use peerage_guest::vm::{VmDetails, VmOutcome};
use peerage_helper::vms::IMPORT_PERMIT_EXTENSION;
use peerage_vm::plan::{ImportPlan, plan_import};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::info;

use self::source::{Guest, Source};
use crate::host::Host;
use crate::new_guest::FinalState;
use crate::operations::create::build_and_fill;
use crate::records::state_files::StateFiles;
use crate::state::TOMBSTONE;
use crate::worker::Worker;

pub(crate) fn serve(
    worker: &Worker,
    request: ImportRequest,
    frames: Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    Ok(match request {
        ImportRequest::List(scope) => VmOutcome::Archives(archive_files::list(worker, &scope)?),
        ImportRequest::Store(storage, name, size) => {
            VmOutcome::Archives(vec![archive_files::store(worker, &storage, &name, size, frames)?])
        }
        ImportRequest::Remove(storage, name) => {
            VmOutcome::Archives(vec![archive_files::remove(worker, &storage, &name)?])
        }
        ImportRequest::Inspect(source, options) => {
            let guest = Source::open(worker, &source, &options, frames)?;
            VmOutcome::Source(guest.summary().clone().into())
        }
        ImportRequest::Create(order) => VmOutcome::Vm(create(worker, &order, frames)?.into()),
    })
}

fn create(worker: &Worker, order: &ImportOrder, frames: Receiver<Vec<u8>>) -> Result<VmDetails> {
    let opened = Source::open(worker, &order.source, &order.options, frames);
    // The permit is used up even if the source cannot be opened.
    if let ImportSource::Local(permit) = &order.source
        && !worker.context.is_dry_run
    {
        worker.state.remove_file(permit, IMPORT_PERMIT_EXTENSION)?;
    }
    let guest = opened?;
    if guest.summary().digest != order.digest || guest.kind() != order.id.kind() {
        fail!(Refused, "the source has changed since it was checked: import it again");
    }
    info!(vm = %order.id, mode = ?worker.run_mode(), "source of the import checked");
    match guest {
        Guest::Vm(source) => import_vm(worker, order, *source),
        Guest::Container(source) => source.import(worker, order),
    }
}

fn import_vm(worker: &Worker, order: &ImportOrder, source: Source) -> Result<VmDetails> {
    let Source { vm, mut data } = source;
    let inherited = identity::check_unused(worker, order)?;
    let host = Host::new(worker)?;
    let ImportPlan { plan, differences, rules } =
        plan_import(&host, &vm, &order.id, &order.options)?;
    identity::check_no_firmware_state(worker, &plan.spec)?;

    // The firmware state arrives with the disks, and is written in the transaction's last step.
    let firmware = RefCell::new(StateFiles::default());
    let fill = |spec: &mut VmSpec| {
        let volumes = data.copy(worker, &vm, spec)?;
        firmware.replace(firmware::convert(worker, &vm, spec, volumes)?);
        Ok(())
    };
    let last_step = |spec: &VmSpec| {
        // An earlier copy of this VM may have been removed here.
        worker.state.remove_file(&spec.id, TOMBSTONE)?;
        firmware.borrow().write_firmware(worker, spec)
    };
    let details =
        build_and_fill(worker, &host, plan, Some(Box::new(fill)), last_step, FinalState::Stopped)?;
    Ok(VmDetails {
        differences: [differences, inherited].concat(),
        imported_rules: rules,
        ..details
    })
}
