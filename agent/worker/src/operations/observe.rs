//! The observations from which the agent derives the health of the VMs and containers.
//!
//! They take no lock, which could fail a start, and call no engine, which would keep its idle
//! daemon running. Each storage is checked by its own worker, so one that hangs hides no other.

use std::path::Path;

use peerage_guest::vm::VmId;
use peerage_guest::vm::health::{DiskFault, HostObservation, ManagedVm};
use peerage_helper::units::shutdown;
use peerage_helper::vms::{CONTAINER_EXTENSION, RECORD_EXTENSION};
use peerage_vm::container::ContainerSpec;
use peerage_vm::spec::{Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};

use crate::container::record::Record;
use crate::reboot::startup;
use crate::state::migration_journal;
use crate::storage::rbd::Rbd;
use crate::storage::{direct_io, zfs};
use crate::system::bridges::HostBridge;
use crate::system::guest_ports::GuestPorts;
use crate::system::start_marks;
use crate::worker::Worker;
use crate::{container, firewall};

/// Lists the VMs and containers, without touching a storage.
pub(crate) fn observe_host(worker: &Worker) -> Result<HostObservation> {
    let has_firewall = firewall::has_policy(&worker.state);
    let mut host = HostObservation { has_firewall, ..HostObservation::default() };
    let bridges = worker.system.bridges()?;
    let ports = GuestPorts::default();
    let mount_table = worker.system.mount_table();
    for id in worker.state.list(RECORD_EXTENSION)? {
        let start = start_marks::read(worker.system.as_ref(), &id);
        let mut vm = ManagedVm { start, ..ManagedVm::default() };
        match worker.state.read_spec(&id) {
            Ok(None) => continue,
            Ok(Some(spec)) => {
                vm.locations = spec.attached_disks().map(location_of).collect();
                vm.startup = spec.startup;
                host.has_firewall |= !spec.firewall.is_default();
                vm.has_min_memory = spec.platform.settings.min_memory.is_some();
                vm.obstacle = find_missing_network(worker, &spec, &bridges);
                vm.warnings = direct_io::find_on_zfs(worker.system.as_ref(), &mount_table, &spec);
                vm.warnings.extend(ports.check_vm(worker.system.as_ref(), &spec));
                name_warnings(&mut vm, &spec.name);
            }
            Err(error) => vm.record_error = Some(error.message),
        }
        host.vms.insert(id, vm);
    }

    // The start order and the shutdown's unit are judged by the VMs alone.
    host.is_starting_in_order = startup::is_in_progress(worker.system.root());
    if host.vms.values().any(|vm| vm.startup.affects_boot()) {
        host.shutdown_problem = shutdown::find_order_problem(&worker.state.0);
    } else if !host.vms.is_empty() {
        host.shutdown_problem = shutdown::find_problem(&worker.state.0);
    }

    for id in worker.state.list(CONTAINER_EXTENSION)? {
        let guest = match Record::read(&worker.state, &id) {
            Ok(Some(record)) => {
                host.has_firewall |= !record.spec.firewall.is_default();
                observe_container(&record.spec, &bridges, &ports)?
            }
            Ok(None) => continue,
            Err(error) => ManagedVm { record_error: Some(error.message), ..ManagedVm::default() },
        };
        host.vms.insert(id, guest);
    }
    Ok(host)
}

fn observe_container(
    spec: &ContainerSpec,
    bridges: &[HostBridge],
    ports: &GuestPorts,
) -> Result<ManagedVm> {
    let mut networks = spec.cards.iter().map(|card| &card.network);
    let missing_network = networks.find(|name| bridges.iter().all(|bridge| bridge.name != **name));
    let mut guest = ManagedVm {
        locations: spec.root.location.dir().map(|dir| dir.root.clone()).into_iter().collect(),
        obstacle: missing_network.map(|network| describe_missing_network(network)),
        warnings: ports.check_container(spec),
        ..ManagedVm::default()
    };
    guest.warnings.extend(container::find_avoidable_overflow(spec)?);
    name_warnings(&mut guest, &spec.name);
    Ok(guest)
}

fn name_warnings(guest: &mut ManagedVm, name: &str) {
    for warning in &mut guest.warnings {
        warning.message = format!("{name}: {}", warning.message);
    }
}

/// Returns the attached disks in one directory, volume group or pool that are missing or unavailable.
pub(crate) fn check_disks(worker: &Worker, location: &str) -> Result<Vec<DiskFault>> {
    let mut faults = Vec::new();
    for id in worker.state.list(RECORD_EXTENSION)? {
        let Some(spec) = read_spec(worker, &id) else { continue };
        for disk in spec.attached_disks().filter(|disk| location_of(disk) == location) {
            let Err(why) = check_disk(worker, disk) else { continue };
            // An operation may have replaced or moved the disk meanwhile.
            let is_current = read_spec(worker, &id).is_some_and(|spec| spec.disks.contains(disk));
            if is_current && migration_journal::find_lock(&worker.state, &id)?.is_none() {
                let disk = disk.name();
                let message = format!("the disk {disk} is missing or unavailable: {why}");
                faults.push(DiskFault { vm: id.clone(), message });
            }
        }
    }
    faults.extend(check_container_disks(worker, location)?);
    Ok(faults)
}

fn check_container_disks(worker: &Worker, location: &str) -> Result<Vec<DiskFault>> {
    let mut faults = Vec::new();
    for id in worker.state.list(CONTAINER_EXTENSION)? {
        // `observe_host` reports a record that cannot be read.
        let Ok(Some(record)) = Record::read(&worker.state, &id) else {
            continue;
        };
        let spec = &record.spec;
        if spec.root.location.dir().is_none_or(|dir| dir.root != location) {
            continue;
        }
        let Err(why) = container::check_files(spec) else { continue };

        // Work and migrations create and delete the files themselves.
        let current = Record::read(&worker.state, &spec.id)?;
        let is_at_rest = record.work.is_none()
            && current
                .is_some_and(|current| current.work.is_none() && current.spec.root == spec.root);
        if is_at_rest && migration_journal::find_lock(&worker.state, &spec.id)?.is_none() {
            let disk = "disk0";
            let message = format!("the disk {disk} is missing or unavailable: {why}");
            faults.push(DiskFault { vm: spec.id.clone(), message });
        }
    }
    Ok(faults)
}

/// Returns a VM's spec. [`observe_host`] reports a record that cannot be read.
fn read_spec(worker: &Worker, id: &VmId) -> Option<VmSpec> {
    worker.state.read(id).ok()??.spec
}

fn location_of(disk: &Disk) -> String {
    disk.chain.volume.root().to_owned()
}

fn check_disk(worker: &Worker, disk: &Disk) -> Result<()> {
    let bases = disk.chain.bases.iter().map(|base| Volume::File(base.file.clone()));
    for volume in [disk.chain.volume.clone()].into_iter().chain(bases) {
        let path = volume.path();
        // A shortcut that saves running one program for each volume. `false` means "ask the driver".
        let is_known_present = match &volume {
            Volume::File(_) => false,
            Volume::Logical(_) => Path::new(&path).exists(),
            Volume::Zvol(zvol) => Path::new(&path).exists() && zfs::check_pool(zvol).is_ok(),
            Volume::Rbd(image) => Rbd::new(image)?.is_listed()?,
        };
        if !is_known_present && !worker.driver(&volume).exists()? {
            fail!(NotFound, "{path} does not exist");
        }
    }
    Ok(())
}

pub(crate) fn find_missing_network(
    worker: &Worker,
    spec: &VmSpec,
    bridges: &[HostBridge],
) -> Option<String> {
    for nic in &spec.nics {
        let network = &nic.network;
        let is_ready = if nic.is_libvirt_network {
            // libvirt keeps a status file for each of its active networks.
            Path::new(worker.system.runtime_dir()).join(format!("network/{network}.xml")).exists()
        } else {
            let bridge = bridges.iter().find(|bridge| bridge.name == *network);
            bridge.is_some_and(|bridge| nic.tag.is_none() || bridge.is_vlan_aware)
        };
        if !is_ready {
            return Some(describe_missing_network(network));
        }
    }
    None
}

fn describe_missing_network(network: &str) -> String {
    format!("the network {network} is not ready on this node")
}
