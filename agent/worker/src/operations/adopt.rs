//! Makes an existing libvirt domain a VM that peerage manages. Its disks stay where they are.
//!
//! The agent alone may not do that: `peerage guest adopt`, run as root on the VM's host, first
//! writes a permit. The adoption stores a [`Record`] with the derived spec, and replaces the
//! domain's definition. [`settle`] ends that transaction, or an earlier one that was interrupted.

use std::time::Duration;

use peerage_guest::vm::{Difference, VmDetails, VmId};
use peerage_helper::vms::PERMIT_EXTENSION;
use peerage_vm::adoption::list_differences;
use peerage_vm::domain::Domain;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::quirks::Quirk;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::adopted_spec::derive_spec;
use crate::error::{cleanup_failed, interrupted};
use crate::host::Host;
use crate::hypervisor::parse_live_domain;
use crate::lease;
use crate::lease::checks::{check_not_leased, check_spec};
use crate::ownership::local::{OVERRIDE, set_stores_secrets};
use crate::ownership::{self, Authority};
use crate::state::{LOCK_TIMEOUT, LockMode, ORIGINAL_XML, Record};
use crate::storage::dependents;
use crate::transaction::{define, definition, settle};
use crate::vm::{Vm, spec_details};
use crate::worker::Worker;

/// How long root's permit for an adoption, a file in the state directory, is valid.
pub(crate) const PERMIT_LIFETIME: Duration = Duration::from_secs(600);

/// Adopts a domain, or the changes that root has made to a managed one.
pub(crate) fn adopt(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    check_permit(worker, id)?;
    let _lock = worker.state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    if let Some(spec) = worker.state.read_spec(id)? {
        lease::require(&worker.state, &spec)?;
    }
    settle(worker, id)?;
    let adopted = adopt_locked(worker, id);
    // A domain that stays unmanaged must not leave files, such as its lock.
    if worker.state.read(id)?.is_none() {
        worker.state.remove(id)?;
    }
    adopted
}

pub(super) fn check_permit(worker: &Worker, id: &VmId) -> Result<()> {
    if !has_permit(worker, id) {
        fail!(NotAllowed, "only root on the VM's host can adopt it, with `peerage guest adopt`");
    }
    Ok(())
}

/// Returns whether root has just permitted the adoption or the takeover of a VM.
pub(crate) fn has_permit(worker: &Worker, id: &VmId) -> bool {
    let permit_age = worker.state.age(id, PERMIT_EXTENSION);
    permit_age.is_some_and(|age| age <= PERMIT_LIFETIME)
}

fn adopt_locked(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    let Some(state) = worker.hypervisor.state(id)? else {
        fail!(NotFound, "this node has no VM {id}")
    };
    let old_record = worker.state.read(id)?;
    let old = old_record.as_ref().and_then(|record| record.spec.as_ref());
    let mut spec = derive_spec(worker, id, &state, old)?;
    check_spec(&worker.state, old, &spec, None)?;
    check_not_leased(&worker.state, &spec)?;
    let capabilities = Host::new(worker)?.capabilities;
    spec.platform.choose_io_threads(&capabilities);
    let differences = find_differences(worker, &state.xml, &spec)?;
    let warnings = limit_warnings(&spec);
    if worker.context.is_dry_run {
        let live = parse_live_domain(Some(&state))?;
        return Ok(VmDetails { differences, ..spec_details(&spec, warnings, live.as_ref())? });
    }

    for difference in &differences {
        worker.channel.print(difference);
    }
    worker.channel.warn_all(&warnings);
    info!(vm = %id, "adoption begun");
    let qemu_user = capabilities.qemu_user;
    worker.system.install_hook(&worker.state)?;
    worker.channel.check_cancelled()?;
    if !worker.state.has(id, ORIGINAL_XML)? {
        worker.state.write_file(id, ORIGINAL_XML, state.xml.as_bytes())?;
    }

    // This precedes the commit, because a recovery would not set it.
    if old.is_none() {
        let stores_secrets = true;
        set_stores_secrets(&worker.state, id, stores_secrets)?;
    }

    // Another host may own the disks, as after `virsh migrate`. It must keep them if libvirt refuses
    // the definition. Until the owner record is written, the override stands in for it.
    worker.state.write_file(id, OVERRIDE, &[]).map_err(interrupted)?;
    commit_and_define(worker, &spec, qemu_user, old_record.as_ref(), &state.xml)?;
    clean_up(worker, &spec, old).map_err(cleanup_failed)?;
    Vm::load(worker, id)?.details(worker)
}

fn find_differences(worker: &Worker, old_xml: &str, spec: &VmSpec) -> Result<Vec<Difference>> {
    // A spec without PCI addresses, as release 0.3 wrote it, leaves its built-in devices to
    // libvirt, which places them as it has before.
    let mut placed = spec.clone();
    let settings = &mut placed.platform.settings;
    if settings.pci_addresses.0.is_empty() && settings.pci_controllers.0.is_empty() {
        let current = Domain::parse(old_xml)?.platform.settings;
        settings.pci_addresses = current.pci_addresses;
        settings.pci_controllers = current.pci_controllers;
    }
    list_differences(old_xml, &definition(worker, &placed)?, spec)
}

/// Says what peerage cannot do for a VM, because the adoption adds no device and moves no file.
fn limit_warnings(spec: &VmSpec) -> Vec<String> {
    let quirks = &spec.platform.settings.quirks;
    let name = &spec.name;
    let mut warnings = Vec::new();
    if quirks.contains(&Quirk::NoAgentChannel) {
        warnings.push(format!(
            "the VM has no channel for a guest agent, so backups cannot freeze its file systems: \
             `peerage guest set {name} --upgrade-hardware` adds one"
        ));
    }
    if quirks.contains(&Quirk::NoSerialPort) {
        warnings.push(format!(
            "the VM has no serial console: `peerage guest set {name} --upgrade-hardware` adds one"
        ));
    }
    for disk in spec.disks.iter().filter(|disk| disk.chain.volume.storage().is_some()) {
        if let Some(base) = disk.chain.outside_base() {
            warnings.push(format!(
                "no other node can recover {disk}, because its backing file {path} is outside of its \
                 storage: merge them with `virsh blockpull`, and adopt the VM again",
                disk = disk.name(),
                path = base.path()
            ));
        }
    }
    warnings
}

/// Stores the VM's record, and replaces the definition `old_xml`. If libvirt refuses the new
/// definition, `old_record` is put back.
fn commit_and_define(
    worker: &Worker,
    spec: &VmSpec,
    qemu_user: QemuUser,
    old_record: Option<&Record>,
    old_xml: &str,
) -> Result<()> {
    let id = &spec.id;
    // A record has an old and a new spec, and `settle` deletes the disks that only the old one has.
    // An adoption must delete nothing, so the same spec serves as both.
    let record = Record::committed(qemu_user, Some(spec.clone()), spec.clone());
    worker.state.write(id, &record).map_err(interrupted)?;
    info!(vm = %id, "adoption committed");
    if let Err(error) = define(worker, spec) {
        warn!(vm = %id, %error, "cannot define the adopted domain");
        // A failed call may still have taken effect, so the adoption is undone only if libvirt
        // confirms the old definition. Otherwise `clean_up` defines the domain again.
        if has_definition(worker, id, old_xml) {
            restore_record(worker, id, old_record).map_err(interrupted)?;
            return Err(error);
        }
    }

    Ok(())
}

/// Returns whether libvirt confirms that `xml` is the domain's definition.
fn has_definition(worker: &Worker, id: &VmId, xml: &str) -> bool {
    matches!(worker.hypervisor.state(id), Ok(Some(current)) if current.xml == xml)
}

/// Undoes an adoption. A domain that was unmanaged has no `old_record`.
fn restore_record(worker: &Worker, id: &VmId, old_record: Option<&Record>) -> Result<()> {
    info!(vm = %id, "rolling the adoption back");
    worker.state.remove_file(id, OVERRIDE)?;
    match old_record {
        Some(record) => worker.state.write(id, record),
        None => worker.state.remove(id),
    }
}

/// Removes what the storages have recorded about the VM's past, and ends the transaction.
fn clean_up(worker: &Worker, spec: &VmSpec, old: Option<&VmSpec>) -> Result<()> {
    ownership::acquire(worker, spec, Authority::Operator)?;
    worker.state.remove_file(&spec.id, OVERRIDE)?;
    if let Some(old) = old {
        // The images that only the old spec has used no longer need protection from deletion.
        dependents::release(old, Some(spec))?;
    }
    settle(worker, &spec.id)
}
