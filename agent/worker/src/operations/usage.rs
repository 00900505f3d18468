//! Lists the storages and bridges that this host's VMs and containers depend on. It touches no
//! storage.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{BridgeUsage, StorageBackend, VmId, VmUsage, VolumeUsage};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::Result;
use peerage_vm::container::{ContainerSpec, Location};
use peerage_vm::domain::Domain;
use peerage_vm::spec::{FileRef, VmSpec, Volume};

use crate::lease::lockspace::storage_of;
use crate::storage::locations;
use crate::system::bridges::HostBridge;
use crate::worker::Worker;
use crate::{container, libvirt};

/// Returns the usage of every domain and record, including domains that peerage does not manage.
pub(crate) fn list(worker: &Worker) -> Result<Vec<VmUsage>> {
    let mut ids = BTreeSet::from_iter(worker.state.list(RECORD_EXTENSION)?);
    let containers = container::record::read_all(&worker.state)?;
    let domain_names = match worker.hypervisor.list() {
        Ok(domains) => BTreeMap::from_iter(domains),
        // A host can have containers and no libvirt.
        Err(_) if ids.is_empty() && !containers.is_empty() && !libvirt::is_installed() => {
            BTreeMap::new()
        }
        Err(why) => return Err(why),
    };
    ids.extend(domain_names.keys().cloned());
    let bridges = worker.system.bridges()?;
    let mut usages = Vec::new();
    for id in ids {
        let domain_name = domain_names.get(&id).map(String::as_str);
        usages.push(read_usage(worker, id, domain_name, &bridges)?);
    }
    usages.extend(containers.iter().map(|record| container_usage(worker, &record.spec, &bridges)));
    Ok(usages)
}

fn container_usage(worker: &Worker, spec: &ContainerSpec, bridges: &[HostBridge]) -> VmUsage {
    let mut usage = VmUsage::from(spec.to_details());
    let location = &spec.root.location;
    let file = if let Some(dir) = location.image_dir() {
        // The spec does not have the mount point of the image's storage.
        let current = locations::find_any(worker, &spec.root.storage)
            .and_then(|storage| locations::root_dir(worker, storage));
        let dir = match current {
            Ok(current) if current.root == dir.root => current,
            _ => dir,
        };
        Some(dir.file(Location::IMAGE_MOUNT))
    } else {
        location.dir().map(|dir| dir.file(Location::SUBDIRECTORY))
    };
    if let Some(file) = file {
        usage.volumes =
            vec![VolumeUsage { size: Some(spec.root.size), ..file_usage(worker, &file) }];
    }
    for used in &mut usage.bridges {
        used.is_missing = bridges.iter().all(|bridge| bridge.name != used.name);
    }
    usage
}

fn read_usage(
    worker: &Worker,
    id: VmId,
    domain_name: Option<&str>,
    bridges: &[HostBridge],
) -> Result<VmUsage> {
    let mut usage = VmUsage { id: Some(id.clone()), ..VmUsage::default() };
    let mut nics = Vec::new();
    let spec = worker.state.read_spec(&id)?;
    if let Some(spec) = &spec {
        usage.name.clone_from(&spec.name);
        usage.volumes = spec_volumes(worker, spec);
        nics.clone_from(&spec.nics);
    }

    // A running VM keeps the bridges with which it was started.
    let managed_name = domain_name.filter(|_| spec.is_some());
    let domains = match managed_name.and_then(|name| stored_domains(worker, name)) {
        Some(domains) => domains,
        None => query_domains(worker, &id)?,
    };
    for domain in domains {
        nics.extend(domain.ports.into_iter().map(|port| port.nic));
        if spec.is_none() {
            usage.name = domain.name;
            for path in domain.sources {
                usage.volumes.push(VolumeUsage { path: Some(path), ..VolumeUsage::default() });
            }
        }
    }

    for nic in nics.into_iter().filter(|nic| !nic.is_libvirt_network) {
        // Another program's VM may use a switch that is not a Linux bridge.
        let is_missing = spec.is_some() && bridges.iter().all(|bridge| bridge.name != nic.network);
        let bridge = BridgeUsage { name: nic.network, is_tagged: nic.tag.is_some(), is_missing };
        if !usage.bridges.contains(&bridge) {
            usage.bridges.push(bridge);
        }
    }
    Ok(usage)
}

/// Parses libvirt's files of a domain, in which a volume of a pool has no path. Returns `None` if
/// libvirt has to be asked.
fn stored_domains(worker: &Worker, name: &str) -> Option<Vec<Domain>> {
    worker.hypervisor.stored_xml(name)?.iter().map(|file| parse_stored(file)).collect()
}

fn parse_stored(file: &str) -> Option<Domain> {
    let end = file.rfind("</domain>")? + "</domain>".len();
    Domain::parse(file.get(file.find("<domain ")?..end)?).ok()
}

fn query_domains(worker: &Worker, id: &VmId) -> Result<Vec<Domain>> {
    let Some(state) = worker.hypervisor.state(id)? else { return Ok(Vec::new()) };
    state.live_xml.iter().chain([&state.xml]).map(|xml| Domain::parse(xml)).collect()
}

fn spec_volumes(worker: &Worker, spec: &VmSpec) -> Vec<VolumeUsage> {
    let mut volumes = Vec::new();
    for disk in &spec.disks {
        let usage = volume_usage(worker, &disk.chain.volume);
        volumes.push(VolumeUsage { size: Some(disk.chain.size), ..usage });
    }
    let is_on_rbd = spec.disks.iter().any(|disk| matches!(disk.chain.volume, Volume::Rbd(_)));
    // The storage that has the lease of a VM with failover is in use too.
    if is_on_rbd && let Some(dir) = storage_of(spec) {
        volumes.push(file_usage(worker, &dir.file("failover")));
    }
    for cd in spec.cd_images() {
        volumes.push(VolumeUsage { is_cd: true, ..file_usage(worker, cd) });
    }
    volumes
}

fn file_usage(worker: &Worker, file: &FileRef) -> VolumeUsage {
    let id = &file.dir.storage;
    let mut usage =
        VolumeUsage { storage: id.clone(), path: Some(file.path()), ..VolumeUsage::default() };
    let storage = worker.context.storages.iter().find(|storage| Some(&storage.id) == id.as_ref());
    if let Some(storage) = storage
        && let StorageBackend::Directory { path, .. } = &storage.backend
        && let Ok(dir) = locations::root_dir(worker, storage)
    {
        usage.is_outdated = dir != file.dir;
        if dir.root == file.dir.root {
            // The agent compares this with the settings, whose path may have symbolic links.
            usage.path = Some(format!("{}/{}", path.trim_end_matches('/'), file.file));
        }
    }
    usage
}

pub(crate) fn volume_usage(worker: &Worker, volume: &Volume) -> VolumeUsage {
    match volume {
        Volume::File(file) => file_usage(worker, file),
        Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_) => VolumeUsage {
            storage: volume.storage().map(str::to_owned),
            path: Some(volume.path()),
            ..VolumeUsage::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_is_found_in_a_definition_and_in_a_status() {
        let domain = "<domain type='kvm'><name>web</name></domain>";
        let definition = format!("<!-- Use virsh edit. -->\n{domain}\n");
        let status = format!("<domstatus state='running'><monitor/>{domain}</domstatus>");
        for file in [definition, status] {
            assert_eq!(parse_stored(&file).unwrap().name, "web");
        }
        assert!(parse_stored("<domstatus state='running'><domain type='kvm'>").is_none());
    }
}
