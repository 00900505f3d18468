//! Derives a VM's spec from the definition of a libvirt domain, for [`super::adopt`].
//!
//! An *obstacle* is a reason to refuse the adoption.

use peerage_engines::DomainState;
use peerage_guest::vm::{Firmware, VmId};
use peerage_vm::adoption::find_adoption_obstacles;
use peerage_vm::domain::{Domain, Drive};
use peerage_vm::passthrough::NamedInventory;
use peerage_vm::plan::{DISKS_MAX, NICS_MAX};
use peerage_vm::spec::{CDROM, Disk, FirmwareFile, VmSpec};
use peerage_vm::{Result, fail};

use super::adopted_volumes::{adopt_cd, inspect_chain};
use crate::passthrough::sysfs::read_addresses;
use crate::state::SEED;
use crate::storage::direct_io;
use crate::worker::Worker;

/// Derives a spec from a domain's definition. `old` is the spec of a VM that is already managed.
pub(super) fn derive_spec(
    worker: &Worker,
    id: &VmId,
    state: &DomainState,
    old: Option<&VmSpec>,
) -> Result<VmSpec> {
    let mut domain = Domain::parse(&state.xml)?;
    domain.obstacles = find_adoption_obstacles(&state.xml)?;

    let disks = adopt_disks(worker, id, state, &domain, old)?;
    for (port, index) in domain.ports.iter_mut().zip(0..) {
        port.nic.index = index;
    }
    let mut cd_images = Vec::new();
    for drive in domain.cds.values().filter(|drive| !drive.path.is_empty()) {
        cd_images.push(adopt_cd(worker, &drive.path)?);
    }
    let has_cloud_init_disk = domain.sources.contains(&worker.state.path(id, SEED));
    let cloud_init = match old {
        Some(old) if has_cloud_init_disk => old.cloud_init.clone(),
        _ => None,
    };
    // A VM with failover has no autostart in libvirt, so only its old spec has its `onboot`.
    let is_onboot_with_failover = old.is_some_and(|old| old.failover.is_some() && old.onboot);

    let mut spec = VmSpec {
        id: id.clone(),
        name: domain.vm_name.clone(),
        title: domain.title.clone(),
        description: domain.description.clone(),
        metadata: domain.metadata.clone(),
        platform: domain.platform.clone(),
        disks,
        nics: domain.ports.iter().map(|port| port.nic.clone()).collect(),
        devices: Vec::new(),
        cd: None,
        cd_port: None,
        further_cds: Vec::new(),
        boot: Vec::new(),
        onboot: state.autostart || is_onboot_with_failover,
        startup: old.map(|old| old.startup).unwrap_or_default(),
        failover: old.and_then(|old| old.failover.clone()),
        lease_dir: old.and_then(|old| old.lease_dir.clone()),
        firewall: old.map(|old| old.firewall).unwrap_or_default(),
        protection: old.is_some_and(|old| old.protection),
        template: old.is_some_and(|old| old.template),
        cloud_init,
    };
    domain.copy_cd_drives(&mut spec, |path| {
        cd_images.iter().find(|image| image.path() == path).cloned()
    });
    if let Some(old) = old {
        domain.complete_from(&mut spec, old);
    }
    let adopted = adopt_devices(worker, &mut domain, &mut spec, old);
    if let Err(why) = adopted.and_then(|()| spec.check_hardware()) {
        fail!(Refused, "{} cannot be adopted: {}", domain.name, why);
    }

    spec.remove_overridden_quirks();
    spec.boot = domain.boot(&spec);
    if spec.boot.is_empty() {
        spec.boot.push(CDROM.to_owned());
    }
    if spec.platform.firmware != Firmware::Bios {
        // libvirt 9.0 keeps the UEFI variables at this path, but leaves the path out of the XML.
        let path = format!("{}/{}_VARS.fd", worker.system.nvram_dir(), spec.name);
        spec.platform.nvram.get_or_insert(FirmwareFile { path, format: None });
    }
    Ok(spec)
}

fn adopt_devices(
    worker: &Worker,
    domain: &mut Domain,
    spec: &mut VmSpec,
    old: Option<&VmSpec>,
) -> Result<()> {
    if domain.devices.is_empty() {
        return Ok(());
    }
    let inventory = read_addresses(worker.system.root())?;
    let devices = NamedInventory { inventory: &inventory, mappings: &worker.policy.devices };
    devices.adopt(&mut domain.devices, spec, old)
}

/// Returns the VM's disks, or fails with all obstacles of the domain and of its disks at once.
fn adopt_disks(
    worker: &Worker,
    id: &VmId,
    state: &DomainState,
    domain: &Domain,
    old: Option<&VmSpec>,
) -> Result<Vec<Disk>> {
    let mut obstacles = find_obstacles(state, domain, old);

    // A disk that root has detached keeps its data, and stays the VM's. So all disks begin as
    // detached, and `adopt_disk` attaches those that the domain has.
    let mut disks = old.map(|old| old.disks.clone()).unwrap_or_default();
    for disk in &mut disks {
        disk.is_detached = true;
        disk.address = None;
    }
    for drive in domain.disks.iter().filter(|drive| !drive.path.is_empty()) {
        if let Err(error) = adopt_disk(worker, id, drive, &mut disks) {
            obstacles.push(error.message);
        }
    }
    // After an external snapshot, a former disk is the base of its successor, and must not be deleted.
    let bases = disks.iter().flat_map(|disk| &disk.chain.bases);
    for base in bases.filter(|base| disks.iter().any(|disk| disk.path() == base.file.path())) {
        obstacles.push(format!(
            "its disk {} has become a backing file: merge the two with `virsh blockcommit \
             --shallow --pivot`",
            base.file.path()
        ));
    }
    if !obstacles.is_empty() {
        fail!(Refused, "{} cannot be adopted: {}", domain.name, obstacles.join("; "));
    }

    disks.sort_by_key(|disk| disk.index);
    Ok(disks)
}

/// Returns the reasons against adopting a domain, before its disks are inspected.
fn find_obstacles(state: &DomainState, domain: &Domain, old: Option<&VmSpec>) -> Vec<String> {
    let mut obstacles = Vec::new();
    if !state.is_persistent {
        obstacles.push("it is transient".to_owned());
    }
    if state.is_saved {
        obstacles.push("it has a saved memory state".to_owned());
    }
    // Edits to a managed VM that bring no new disk leave its snapshots as they are.
    let has_only_known_disks = old.is_some_and(|old| {
        domain.disks.iter().all(|drive| old.disk_with_source(&drive.path).is_some())
    });
    if state.snapshots > 0 && !has_only_known_disks {
        obstacles.push("it has snapshots".to_owned());
    }
    if !obstacles.is_empty() {
        obstacles.push("`peerage guide adoption` says what to do".to_owned());
    }
    let drives = domain.disks.iter().chain(domain.cds.values());
    for drive in drives.filter(|drive| drive.path.is_empty()) {
        if let Some(pool) = &drive.pool {
            obstacles.push(format!(
                "libvirt does not find the volume of {}: run `virsh pool-start {pool}`, or `virsh \
                 pool-refresh {pool}`",
                drive.target
            ));
        }
    }
    if domain.ports.len() > NICS_MAX.into() {
        obstacles.push("it has too many network cards".to_owned());
    }
    if !domain.obstacles.is_empty() {
        obstacles.push(format!(
            "change or remove these with `virsh edit`: {}",
            domain.obstacles.join(", ")
        ));
    }
    obstacles
}

/// Adds a drive to `disks` as an attached disk. If the disk is already there, its entry is
/// replaced, but keeps its index and its `instance`: the random number that distinguishes it from
/// earlier disks at the same path.
fn adopt_disk(worker: &Worker, id: &VmId, drive: &Drive, disks: &mut Vec<Disk>) -> Result<()> {
    let position = disks.iter().position(|disk| disk.source().name() == drive.path);
    let old_disk = position.map(|position| disks.remove(position));
    let index = match &old_disk {
        Some(disk) => disk.index,
        None => free_index(disks)?,
    };
    let instance = match &old_disk {
        Some(disk) => disk.instance,
        None => Some(rand::random()),
    };

    let is_backed_up = old_disk.as_ref().is_none_or(|disk| disk.settings.backup);

    let chain = inspect_chain(worker, id, drive, old_disk)?;
    worker.driver(&chain.volume).check_locks()?;

    let is_direct = direct_io::is_safe(worker, &chain);
    let mut disk = Disk { instance, ..drive.to_disk(index, chain, is_direct) };
    disk.settings.backup = is_backed_up;
    disks.push(disk);
    Ok(())
}

fn free_index(disks: &[Disk]) -> Result<u8> {
    for index in 0..DISKS_MAX {
        if disks.iter().all(|disk| disk.index != index) {
            return Ok(index);
        }
    }
    fail!(Refused, "it has too many disks")
}
