//! Derives a VM's spec from the definition of a libvirt domain, for [`super::adopt`].
//!
//! libvirt names a disk by its path, and a spec by its storage and volume. So each path is looked
//! up among this host's storages. An *obstacle* is a reason to refuse the adoption.

use std::path::Path;

use peerage_engines::DomainState;
use peerage_guest::vm::{ByteSize, Firmware, ImageFormat, StorageBackend, StorageUse, VmId};
use peerage_vm::domain::{Domain, Drive};
use peerage_vm::mounts::Mount;
use peerage_vm::passthrough::NamedInventory;
use peerage_vm::plan::{DISKS_MAX, NICS_MAX};
use peerage_vm::spec::{CDROM, Chain, Disk, FileRef, FirmwareFile, StorageDir, VmSpec, Volume};
use peerage_vm::{Result, fail};

use crate::passthrough::sysfs::read_addresses;
use crate::state::SEED;
use crate::storage::{dependents, direct_io, files, locations, lvm, volumes};
use crate::worker::Worker;

/// Derives a spec from a domain's definition. `old` is the spec of a VM that is already managed.
pub(super) fn derive_spec(
    worker: &Worker,
    id: &VmId,
    state: &DomainState,
    old: Option<&VmSpec>,
) -> Result<VmSpec> {
    let mut domain = Domain::parse(&state.xml)?;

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

    let mut spec = VmSpec {
        id: id.clone(),
        name: domain.name.clone(),
        title: domain.title.clone(),
        description: domain.description.clone(),
        platform: domain.platform.clone(),
        disks,
        nics: domain.ports.iter().map(|port| port.nic.clone()).collect(),
        devices: Vec::new(),
        cd: None,
        cd_port: None,
        further_cds: Vec::new(),
        boot: Vec::new(),
        onboot: state.autostart,
        protection: old.is_some_and(|old| old.protection),
        template: old.is_some_and(|old| old.template),
        cloud_init,
    };
    let find_image = |path: &str| cd_images.iter().find(|image| image.path() == path).cloned();
    domain.copy_cd_drives(&mut spec, find_image);
    if let Some(old) = old {
        domain.complete_from(&mut spec, old);
    }
    let adopted = adopt_devices(worker, &mut domain, &mut spec, old);
    if let Err(why) = adopted.and_then(|()| spec.check_hardware()) {
        fail!(Refused, "{} cannot be adopted: {}", domain.name, why);
    }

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
    let mut disks = match old {
        Some(old) => old.disks.clone(),
        None => Vec::new(),
    };
    for disk in &mut disks {
        disk.is_detached = true;
        disk.address = None;
    }
    for drive in domain.disks.iter().filter(|drive| !drive.path.is_empty()) {
        if let Err(error) = adopt_disk(worker, id, drive, &mut disks) {
            obstacles.push(error.message);
        }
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

/// Returns a drive's *chain*: its volume, its current size, and the base images below it.
fn inspect_chain(
    worker: &Worker,
    id: &VmId,
    drive: &Drive,
    old_disk: Option<Disk>,
) -> Result<Chain> {
    let mut chain = match old_disk {
        Some(disk) if matches_volume(worker, &disk.chain) => disk.chain,
        _ => {
            let volume = locate_volume(worker, drive)?;
            dependents::check_unused(worker, &[&volume], Some(id))?;
            // The size is a placeholder, because reading the real size takes a chain.
            Chain { volume, format: drive.format, size: ByteSize(0), bases: Vec::new() }
        }
    };
    chain.size = volumes::observed_size(worker, &chain)?;
    Ok(chain)
}

/// Returns whether a volume still has the recorded format and base images. Opening it checks that.
fn matches_volume(worker: &Worker, chain: &Chain) -> bool {
    volumes::open(worker, chain).is_ok()
}

fn free_index(disks: &[Disk]) -> Result<u8> {
    for index in 0..DISKS_MAX {
        if disks.iter().all(|disk| disk.index != index) {
            return Ok(index);
        }
    }
    fail!(Refused, "it has too many disks")
}

fn adopt_cd(worker: &Worker, path: &str) -> Result<FileRef> {
    let file = locate_file(worker, path, StorageUse::Isos)?;
    // A missing CD is accepted, but one that cannot be looked up is not.
    files::exists(&file)?;
    Ok(file)
}

fn locate_volume(worker: &Worker, Drive { path, format, .. }: &Drive) -> Result<Volume> {
    if !path.starts_with("/dev/") || path.starts_with("/dev/shm/") {
        return locate_file(worker, path, StorageUse::Disks).map(Volume::File);
    }
    locate_logical_volume(worker, path, *format)
}

fn locate_logical_volume(worker: &Worker, path: &str, format: ImageFormat) -> Result<Volume> {
    let mut logical = match lvm::identify(path) {
        Some(logical) if format == ImageFormat::Raw => logical,
        _ => fail!(Refused, "{path} is a device of the host, and not a raw logical volume"),
    };

    let backend = StorageBackend::Lvm { group: logical.group.clone(), pool: logical.pool.clone() };
    let storage = worker.context.storages.iter().find(|storage| storage.backend == backend);
    if let Some(storage) = storage
        && storage.is_shared
    {
        storage.check_use(StorageUse::Disks)?;
    }
    logical.storage = storage.map(|storage| storage.id.clone());

    let volume = Volume::Logical(logical);
    check_canonical(path, &volume.path())?;
    Ok(volume)
}

/// Splits a path into a storage and a file within it. For a file that is on no storage, its parent
/// directory takes the place of the storage.
fn locate_file(worker: &Worker, path: &str, purpose: StorageUse) -> Result<FileRef> {
    check_canonical(path, &locations::resolve_parent(path)?)?;
    for storage in &worker.context.storages {
        if let Ok(content) = locations::content_dir(worker, &storage.id, purpose)
            && let Ok(relative) = Path::new(path).strip_prefix(&content.dir.root)
            && let Some(relative) = relative.to_str()
        {
            return Ok(content.dir.file(relative));
        }
    }

    // libvirt follows symbolic links for a file that is on no storage. On a network share, another
    // host could plant such a link.
    if Mount::containing(&files::mount_table()?, path).is_some_and(|mount| mount.is_remote()) {
        let (content_type, _directory) = purpose.content();
        fail!(
            Refused,
            "{path} is on a share: make that an active storage with the content type {}",
            content_type
        );
    }
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    let root = if parent.is_empty() { "/" } else { parent }.to_owned();
    Ok(StorageDir { storage: None, root, mount_point: None }.file(name))
}

/// Refuses an alias of a path. It would give a volume a second identity.
fn check_canonical(path: &str, canonical: &str) -> Result<()> {
    if path != canonical {
        fail!(Refused, "{path} is another name of {canonical}: use that in `virsh edit`");
    }
    Ok(())
}
