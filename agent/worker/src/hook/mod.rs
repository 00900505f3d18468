//! The checks at each start of a VM, whether the agent, virsh or the host's boot starts it.
//!
//! libvirt runs this hook as root on the VM's host, twice for each start: with the operation
//! `prepare` before it launches QEMU, and with `started` after that. An error aborts the start.
//! On a host with failover or a firewall it also runs it with `release`, when QEMU has ended.
//! libvirt holds the domain's lock meanwhile, so nothing here may call libvirt.
//!
//! The *record* is peerage's file about a VM, and holds its *spec*, the description of its
//! hardware. The *domain* is what libvirt is about to run.

mod leases;

use std::io;
use std::path::Path;
use std::time::Duration;

use peerage_guest::vm::hardware::FIRST_REVISION;
use peerage_guest::vm::{MigrationPhase, VmErrorKind, VmId};
use peerage_helper::storage::ceph::Urgency;
use peerage_helper::vms::read_devices;
use peerage_vm::domain::{Domain, Port};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use tracing::warn;

use crate::error::AtPath as _;
use crate::ownership::rbd_clients;
use crate::ownership::reading::Records;
use crate::passthrough::start::check_start;
use crate::passthrough::usb_watcher;
use crate::records::seed;
use crate::records::snapshot_records::is_rolling_back;
use crate::state::{LockMode, Record, STAGED_FIRMWARE, StateDir, migration_journal};
use crate::storage::drivers::HostDrivers;
use crate::storage::{files, volumes};
use crate::storage_driver::{DiskAccess, StorageDrivers as _};
use crate::system::open_files::check_open_files;
use crate::system::{HostSystem as _, LocalSystem, native_io, start_marks};
use crate::transaction::garbage_disks;
use crate::{firewall, log};

/// Runs the hook with its arguments: the state directory, the UUID, and libvirt's operation. The
/// domain's XML is on standard input.
///
/// # Errors
/// Why the VM must not start.
pub fn hook_main(arguments: &[String]) -> Result<()> {
    log::begin(io::stderr);
    Urgency::Check.apply();
    let [state_path, id, operation] = arguments else {
        fail!(Invalid, "only libvirt runs this command")
    };
    let id: VmId = id.parse().map_err(|why| VmErrorKind::Invalid.error(why))?;
    let state = StateDir(state_path.into());
    let domain = Domain::parse(&io::read_to_string(io::stdin()).at("stdin")?)?;
    if operation == "release" {
        let released = leases::release(&state, &id, &domain.name);
        return firewall::release_vm(&state, &id).and(released);
    }
    start_marks::record_attempt(&LocalSystem, &id);

    if operation == "prepare" {
        before_launch(&state, &id, &domain)
    } else {
        after_launch(&state, &id, &domain)
    }
}

fn before_launch(state: &StateDir, id: &VmId, domain: &Domain) -> Result<()> {
    // A worker holds the VM's lock while it changes the VM, so the start then fails here.
    let _lock = state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    // peerage does not manage a domain that has no record.
    let Some(record) = state.read(id)? else { return Ok(()) };
    let spec = check_startable(state, id, &record, domain)?;
    let is_incoming = is_incoming(state, id)?;
    if !is_incoming {
        check_owner(state, spec, domain)?;
        if spec.failover.is_some() {
            leases::prepare(state, spec, domain)?;
        }
    }

    prepare(spec, domain, record.qemu_user)?;
    if is_incoming {
        rbd_clients::check_watchers_recorded(id, &used_disks(spec, domain))?;
    } else {
        rbd_clients::prepare_start(state, id, &used_disks(spec, domain))?;
    }
    check_devices(state, spec, domain)?;
    seed::update_before_start(state, spec, domain)?;
    firewall::prepare_vm(state, spec)
}

fn after_launch(state: &StateDir, id: &VmId, domain: &Domain) -> Result<()> {
    let Some(record) = state.read(id)? else { return Ok(()) };
    let spec = check_startable(state, id, &record, domain)?;
    // This precedes the check of the owner, so that a takeover in between finds the clients.
    rbd_clients::record_open(state, id, &used_disks(spec, domain))?;
    if !is_incoming(state, id)? {
        // The check is repeated now that QEMU has locked the disks, in case of a takeover in between.
        check_owner(state, spec, domain)?;
        if spec.failover.is_some() {
            leases::finish_start(state, spec)?;
        }
    }
    finish_start(state, id, spec, domain)
}

/// Returns whether QEMU starts to receive a migration. The VM then stays paused until its handover,
/// so it needs neither the ownership nor the lease yet.
fn is_incoming(state: &StateDir, id: &VmId) -> Result<bool> {
    Ok(migration_journal::find_lock(state, id)? == Some(MigrationPhase::Receiving))
}

fn used_disks<'s>(spec: &'s VmSpec, domain: &Domain) -> Vec<&'s Disk> {
    spec.disks.iter().filter(|disk| domain.uses(disk)).collect()
}

/// Checks the host's devices against the allowlist and the hardware as they are now.
fn check_devices(state: &StateDir, spec: &VmSpec, domain: &Domain) -> Result<()> {
    if !domain.devices.has_named_device() {
        return Ok(());
    }
    let mappings = read_devices(&state.0).map_err(|why| VmErrorKind::NotAllowed.error(why))?;
    check_start(&LocalSystem, &mappings, spec, &domain.devices)
}

/// Checks the owner records beside the disks.
fn check_owner(state: &StateDir, spec: &VmSpec, domain: &Domain) -> Result<()> {
    let id = &spec.id;
    let disks = spec.disks.iter().filter(|disk| !disk.is_detached || domain.uses(disk));
    Records::read(&HostDrivers, id, disks).complete()?.check_may_start(state, id)
}

/// Returns the VM's spec, unless a migration or an interrupted operation forbids a start.
fn check_startable<'r>(
    state: &StateDir,
    id: &VmId,
    record: &'r Record,
    domain: &Domain,
) -> Result<&'r VmSpec> {
    if let Some(phase) = migration_journal::find_lock(state, id)?
        && !migration_allows_start(phase, domain)
    {
        fail!(Busy, "the VM is being migrated: see `peerage guest migration list`");
    }

    // During a rollback or a restore, the disks and the firmware may be from different times.
    let is_partly_restored = is_rolling_back(state, id)? || state.has(id, STAGED_FIRMWARE)?;
    if let Some(spec) = &record.spec
        && transaction_allows_start(spec, record.other.as_ref(), domain)
        && !is_partly_restored
    {
        return Ok(spec);
    }
    fail!(
        Busy,
        "an operation on the VM was interrupted: the agent finishes or undoes it, see \
         `peerage doctor`"
    )
}

/// Checks the files that QEMU has opened, sets the VLANs and the firewall, and stores the firmware that was chosen.
fn finish_start(state: &StateDir, id: &VmId, spec: &VmSpec, domain: &Domain) -> Result<()> {
    check_open_files(&LocalSystem, spec, domain)?;
    for port in &domain.ports {
        set_vlan(port)?;
    }
    firewall::finish_vm_start(state, spec, domain)?;
    usb_watcher::spawn(state, id, domain)?;
    start_marks::record_success(&LocalSystem, id);
    let is_firmware_newly_chosen =
        spec.platform.loader.is_none() && domain.platform.loader.is_some();
    // If this fails, the next start tries again.
    if is_firmware_newly_chosen && let Err(error) = pin_firmware(state, id, domain) {
        warn!(vm = %id, %error, "cannot record the firmware");
    }
    Ok(())
}

/// During a migration, a host may start the VM only if it has become or remained its owner for
/// good, or if it starts QEMU to receive the VM.
fn migration_allows_start(phase: MigrationPhase, domain: &Domain) -> bool {
    phase.is_owner() || (phase == MigrationPhase::Receiving && domain.is_incoming)
}

/// Returns whether a start is safe although a change to the VM may have been interrupted.
///
/// Such a change leaves two specs: a recovery keeps `spec` and drops `discarded`. It deletes the
/// disks that only `discarded` has, and zeroes the space that an unfinished growth has added to a
/// disk. The guest must not write to either.
fn transaction_allows_start(spec: &VmSpec, discarded: Option<&VmSpec>, domain: &Domain) -> bool {
    let Some(discarded) = discarded else { return true };
    let garbage = garbage_disks(discarded, Some(spec));
    let uses_discarded_disk = garbage.iter().any(|disk| domain.uses(disk));
    let has_unfinished_growth = !volumes::unzeroed(spec, discarded).is_empty();
    !uses_discarded_disk && !has_unfinished_growth
}

/// Stores the firmware build that libvirt has chosen, so that the VM keeps that build. libvirt
/// before 9.2 chooses it only when the VM starts.
fn pin_firmware(state: &StateDir, id: &VmId, domain: &Domain) -> Result<()> {
    let _lock = state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    let Some(mut record) = state.read(id)? else { return Ok(()) };
    if let Some(spec) = &mut record.spec {
        spec.platform.pin_firmware(&domain.platform);
    }
    state.write(id, &record)
}

/// Checks the disks, the CD and the bridges before QEMU is launched, and gives the disks' files to
/// QEMU's user.
fn prepare(spec: &VmSpec, domain: &Domain, qemu_user: QemuUser) -> Result<()> {
    if spec.template {
        fail!(
            Refused,
            "{name} is a template, which cannot start: clone it with `peerage guest clone {name} \
             NEW`",
            name = domain.name
        );
    }

    // Opening a disk activates its volume, and verifies its format and its base images.
    for disk in used_disks(spec, domain) {
        let driver = HostDrivers.driver(&disk.chain.volume);
        driver.open(&disk.chain)?;
        driver.check_locks()?;
        driver.give_to_qemu(qemu_user, DiskAccess::ReadWrite)?;
        // An ACL may allow what the mode does not, so it is QEMU that reports a lack of access.
        for base in disk.chain.bases.iter().filter(|base| base.file.dir.storage.is_some()) {
            files::let_qemu_read(&base.file, qemu_user)?;
        }
    }

    // libvirt leaves out a CD that does not exist.
    for cd in spec.cd_images() {
        if domain.sources.contains(&cd.path()) && Path::new(&cd.path()).exists() {
            files::open(cd, OFlags::RDONLY)?;
            if cd.dir.storage.is_some() {
                files::let_qemu_read(cd, qemu_user)?;
            }
        }
    }

    if spec.platform.revision > FIRST_REVISION {
        native_io::reserve_contexts();
    }
    check_bridges(spec, domain)
}

/// Checks that the bridge of each network card exists, and supports the card's VLAN tag.
fn check_bridges(spec: &VmSpec, domain: &Domain) -> Result<()> {
    for Port { nic, .. } in &domain.ports {
        let is_on_bridge =
            spec.nics.iter().any(|card| !card.is_libvirt_network && card.network == nic.network);
        if !is_on_bridge {
            continue;
        }
        let bridge = LocalSystem.find_bridge(&nic.network)?;
        if nic.tag.is_some() && !bridge.is_vlan_aware {
            fail!(
                Refused,
                "{} has a VLAN tag, but {} is no longer VLAN-aware",
                nic.name(),
                nic.network
            );
        }
    }
    Ok(())
}

/// Puts the tap device of a network card into the card's VLAN, if it has one. This has to wait
/// until QEMU runs, because the device does not exist at any earlier hook.
fn set_vlan(Port { nic, tap, .. }: &Port) -> Result<()> {
    let Some(tag) = nic.tag else { return Ok(()) };
    LocalSystem.find_bridge(&nic.network)?.set_vlan(tap.as_deref().unwrap_or_default(), tag)
}
