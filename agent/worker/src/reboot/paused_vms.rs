//! Keeps the memory of paused VMs over a reboot of their host.
//!
//! A paused guest cannot shut down, and is never resumed unasked. So the host's shutdown has libvirt
//! save its memory, and the first recovery of the next boot loads that. The VM is then paused again.

use std::fs;

use peerage_engines::RunState;
use peerage_guest::vm::VmId;
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::{AtPath as _, optional};
use crate::hypervisor::Hypervisor as _;
use crate::libvirt::Libvirt;
use crate::state::migration_journal::boot_id;
use crate::state::{
    HOTPLUG_INTENT, MIRROR, SAVED_BOOT, SNAPSHOT_INTENT, StateDir, migration_journal,
};
use crate::worker::Worker;

/// Saves a paused VM.
pub(crate) fn save(libvirt: &Libvirt, state: &StateDir, id: &VmId) -> Result<()> {
    // The recovery of an operation can replace disks, which the saved memory would not match.
    let mut is_busy = migration_journal::find_lock(state, id)?.is_some()
        || state.read(id)?.is_some_and(|record| record.has_transaction());
    for extension in [MIRROR, SNAPSHOT_INTENT, HOTPLUG_INTENT] {
        is_busy |= state.has(id, extension)?;
    }
    if is_busy {
        fail!(Busy, "an operation on the VM is in progress");
    }

    info!(vm = %id, "saving the memory of the paused VM");
    libvirt.save(id)?;
    if let Err(error) = state.write_file(id, SAVED_BOOT, boot_id().as_bytes()) {
        warn!(vm = %id, %error, "the VM's memory is loaded only at its next start");
    }
    Ok(())
}

/// Saves the paused domains that peerage does not manage, which libvirt-guests(8) may force off.
pub(crate) fn save_foreign(state: &StateDir) -> Result<()> {
    let libvirt = Libvirt::new()?;
    for (id, _) in libvirt.list()? {
        if !state.has(&id, RECORD_EXTENSION)?
            && libvirt.run_state(&id) == Ok(RunState::PausedByUser)
            && let Err(error) = libvirt.save(&id)
        {
            warn!(vm = %id, %error, "cannot save the memory of the paused domain");
        }
    }
    Ok(())
}

/// Loads the memory that the shutdown of an earlier boot has saved.
pub(crate) fn restore(worker: &Worker, id: &VmId) -> Result<()> {
    let path = worker.state.path(id, SAVED_BOOT);
    let saved_boot_id = optional(fs::read_to_string(&path).at(&path))?;
    let is_from_earlier_boot = saved_boot_id.is_some_and(|saved| saved != boot_id());
    if !is_from_earlier_boot {
        return Ok(());
    }

    let domain = worker.hypervisor.state(id)?;
    if domain.is_some_and(|domain| domain.is_saved && domain.live_xml.is_none()) {
        worker.hypervisor.start(id)?;
    }
    worker.state.remove_file(id, SAVED_BOOT)
}
