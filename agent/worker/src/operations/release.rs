//! Undoes an adoption: the domain stays in libvirt, and peerage forgets it. No disk is touched, but
//! for the dirty bitmaps of backups.
//!
//! A VM that has not changed since its adoption gets its original definition back. Any other keeps
//! its current one, because the original may name disks that have moved or are outdated.
//!
//! The record is removed last. After a failure the VM is still managed, and the request can be
//! repeated.

use std::fs;

use peerage_engines::DomainState;
use peerage_guest::vm::{VmDetails, VmId};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::{Domain, Drive};
use peerage_vm::metadata::have_same_contents;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::info;

use super::adopt::check_permit;
use super::adopted_spec::derive_spec;
use crate::error::{AtPath as _, optional};
use crate::ownership;
use crate::state::{LockMode, ORIGINAL_XML};
use crate::storage::dependents;
use crate::storage::disk_metadata::DiskEditor;
use crate::transaction::definition;
use crate::vm::{Vm, spec_details};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// The extension under which an original definition is kept, if the VM does not get it back.
const UNUSED_ORIGINAL: &str = "original.xml";

pub(crate) fn undo_adoption(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    check_permit(worker, id)?;
    if !worker.state.has(id, RECORD_EXTENSION)? {
        fail!(Unmanaged, "peerage does not manage this VM, so there is nothing to undo");
    }
    let (vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    if vm.spec.failover.is_some() {
        let name = &vm.spec.name;
        fail!(
            Refused,
            "{name} has failover: run `peerage guest set {name} --failover false` first"
        );
    }
    let Some(state) = worker.hypervisor.state(id)? else {
        fail!(NotFound, "this node has no VM {id}")
    };
    let path = worker.state.path(id, ORIGINAL_XML);
    let original = optional(fs::read_to_string(&path).at(&path))?;
    let xml = match &original {
        Some(original) if is_unchanged(worker, &vm, &state, original)? => original,
        _ => &state.xml,
    };
    check_independent(&vm, &Domain::parse(xml)?)?;

    let unused_original = original.as_ref().filter(|original| *original != xml);
    let mut warnings = detached_disk_warnings(&vm.spec);
    if original.is_none() {
        warnings.push(
            "the VM was not adopted on this host, so it keeps its current definition".to_owned(),
        );
    } else if unused_original.is_some() {
        warnings.push(format!(
            "the VM has changed since its adoption, so it keeps its current definition: what the \
             adoption has dropped is only in {}",
            worker.state.path(id, UNUSED_ORIGINAL)
        ));
    }

    if !worker.context.is_dry_run {
        worker.channel.warn_all(&warnings);
        if let Some(original) = unused_original {
            worker.state.write_file(id, UNUSED_ORIGINAL, original.as_bytes())?;
        }
        release(worker, &vm, xml)?;
    }
    Ok(VmDetails { running: vm.live.is_some(), ..spec_details(&vm.spec, warnings, None)? })
}

fn detached_disk_warnings(spec: &VmSpec) -> Vec<String> {
    let detached = spec.disks.iter().filter(|disk| disk.is_detached);
    detached.map(|disk| format!("the volume {} is kept", disk.path())).collect()
}

/// Returns whether adopting the `original` definition would give the VM as it is now.
fn is_unchanged(worker: &Worker, vm: &Vm, state: &DomainState, original: &str) -> Result<bool> {
    let current = &vm.spec;
    let drives = Domain::parse(original)?.disks;
    if vm.edits()?.is_some() || !drives.iter().all(|drive| has_same_chain(current, drive)) {
        return Ok(false);
    }

    let original_state = DomainState { xml: original.to_owned(), is_saved: false, ..state.clone() };
    let mut spec = match derive_spec(worker, &current.id, &original_state, Some(current)) {
        Ok(spec) => spec,
        Err(error) => {
            info!(vm = %current.id, %error, "the original definition no longer fits this host");
            return Ok(false);
        }
    };

    // The host and libvirt decide these, and not the VM's owner.
    spec.platform.settings.io_threads = current.platform.settings.io_threads;
    if spec.platform.loader.is_none() && spec.platform.nvram == current.platform.nvram {
        spec.platform.pin_firmware(&current.platform);
    }
    if have_same_contents(&spec.metadata, &current.metadata) {
        spec.metadata.clone_from(&current.metadata);
    }
    Ok(definition(worker, &spec)? == definition(worker, current)?)
}

/// Returns whether the VM still has a drive's disk, in that format and with those backing files.
fn has_same_chain(spec: &VmSpec, drive: &Drive) -> bool {
    let Some(disk) = spec.disk_with_source(&drive.path) else { return false };
    let bases: Vec<_> =
        disk.chain.bases.iter().map(|base| (base.file.path(), base.format)).collect();
    disk.chain.format == drive.format && bases.starts_with(&drive.bases)
}

/// Checks that the VM works without peerage, with the definition that it will have.
fn check_independent(vm: &Vm, domain: &Domain) -> Result<()> {
    let name = &vm.spec.name;
    vm.check_no_protection_or_snapshots()?;
    if vm.spec.template {
        fail!(Refused, "{name} is a template: run `peerage guest set {name} --template false`");
    }
    if domain.has_seed {
        fail!(
            Refused,
            "{name} has peerage's cloud-init disk: remove that with `virsh detach-disk {name} vdz \
             --config`"
        );
    }
    let has_tag = domain.ports.iter().any(|port| port.nic.tag.is_some());
    if has_tag || domain.devices.has_named_device() {
        fail!(
            Refused,
            "{name} has a VLAN tag or a host device, which only peerage sets up: remove that with \
             `peerage guest set`"
        );
    }
    Ok(())
}

fn release(worker: &Worker, vm: &Vm, xml: &str) -> Result<()> {
    let spec = &vm.spec;
    worker.channel.check_cancelled()?;
    info!(vm = %spec.id, "undoing the adoption");
    let editor = DiskEditor::new(worker, &spec.id)?;
    for disk in vm.used_disks() {
        // A VM with a damaged or missing disk can be given back too.
        if let Err(why) = editor.remove_own_bitmaps(disk) {
            worker.channel.warn_of_error(&spec.id, &why);
        }
    }

    worker.hypervisor.define(xml)?;
    // With an owner record, another host could recover the VM, and no hook would stop it here.
    ownership::remove_stale(worker, spec, None)?;
    // The claims on backing files stay, or another host could delete those under the VM.
    let without_cds = VmSpec { cd: None, further_cds: Vec::new(), ..spec.clone() };
    dependents::release(spec, Some(&without_cds))?;
    worker.state.remove(&spec.id)?;
    info!(vm = %spec.id, "adoption undone");
    worker.state.sync()
}
