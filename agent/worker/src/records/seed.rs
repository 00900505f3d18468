//! Keeps a VM's cloud-init disk, the *seed*, in step with its spec.
//!
//! The seed of a running VM is never replaced. A change waits until the VM is defined while it is
//! stopped, or until the hook that libvirt runs at its next start.

use std::fs;

use peerage_guest::vm::{HardwareItem, PendingChange};
use peerage_vm::Result;
use peerage_vm::cloud_init::CloudInit;
use peerage_vm::domain::Domain;
use peerage_vm::spec::VmSpec;

use crate::error::{AtPath as _, optional};
use crate::state::{SEED, StateDir};
use crate::worker::Worker;

/// Writes the seed if it is missing, or if the VM is stopped and its settings or network cards have
/// changed. New cards alone keep the instance ID, so a guest that has booted ignores them.
pub(crate) fn update(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let Some(settings) = &spec.cloud_init else { return Ok(()) };
    if let Some(image) = read(&worker.state, spec)? {
        if settings.is_seed_current(&image, &spec.id, &macs(spec)) {
            return Ok(());
        }
        let state = worker.hypervisor.state(&spec.id)?;
        let is_running = state.is_some_and(|state| state.live_xml.is_some());
        if is_running {
            return Ok(());
        }
    }
    write(&worker.state, spec, settings)
}

/// Writes the seed of a VM that is about to start, if its settings were changed while it ran.
pub(crate) fn update_before_start(state: &StateDir, spec: &VmSpec, domain: &Domain) -> Result<()> {
    // An incoming VM is already running.
    if let Some(settings) = &spec.cloud_init
        && !domain.is_incoming
        && !has_revision(state, spec, settings)?
    {
        write(state, spec, settings)?;
    }
    Ok(())
}

/// Removes the seed that a change has added, after that change was rolled back to `spec`.
pub(crate) fn remove_added(state: &StateDir, spec: &VmSpec, discarded: &VmSpec) -> Result<()> {
    let was_changed = discarded.cloud_init.as_ref().is_some_and(CloudInit::was_changed);
    if was_changed && spec.cloud_init.is_none() {
        state.remove_file(&spec.id, SEED)?;
    }
    Ok(())
}

/// Returns the pending change if a VM runs with other cloud-init settings than those of `spec`.
pub(crate) fn pending_change(
    state: &StateDir,
    spec: &VmSpec,
    live: Option<&Domain>,
) -> Result<Option<PendingChange>> {
    let Some(settings) = &spec.cloud_init else { return Ok(None) };
    let Some(live) = live else { return Ok(None) };
    if !settings.was_changed() {
        return Ok(None);
    }
    let runs_with_settings = live.has_seed && has_revision(state, spec, settings)?;
    if runs_with_settings {
        return Ok(None);
    }
    Ok(Some(PendingChange {
        item: HardwareItem::CloudInit,
        current: live.has_seed.then(|| "previous settings".to_owned()),
        next: Some("new settings".to_owned()),
    }))
}

/// Returns whether the stored seed was made from this revision of the settings.
fn has_revision(state: &StateDir, spec: &VmSpec, settings: &CloudInit) -> Result<bool> {
    Ok(read(state, spec)?.is_some_and(|image| settings.is_revision_in_seed(&image, &spec.id)))
}

fn read(state: &StateDir, spec: &VmSpec) -> Result<Option<Vec<u8>>> {
    let path = state.path(&spec.id, SEED);
    optional(fs::read(&path).at(&path))
}

fn write(state: &StateDir, spec: &VmSpec, settings: &CloudInit) -> Result<()> {
    let image = settings.seed_image(&spec.id, &macs(spec)).at(state.path(&spec.id, SEED))?;
    state.write_file(&spec.id, SEED, &image)
}

fn macs(spec: &VmSpec) -> Vec<(u8, &str)> {
    spec.nics.iter().map(|nic| (nic.index, nic.mac.as_str())).collect()
}
