//! What this host offers to VMs, within the allowlist that root has set in `helper.toml`.
//!
//! The planner in `peerage_vm` does no I/O. It asks about the host through [`PlanHost`], which is
//! implemented here.

mod libvirt_networks;

use std::cell::OnceCell;
use std::path::Path;

use peerage_guest::vm::hardware::CpuFlags;
use peerage_guest::vm::{ImageFormat, ImageRef, StorageUse, VmHost, VmId};
use peerage_inventory::Kind;
use peerage_vm::host::capabilities::{Capabilities, Limits, flag_probe_xml};
use peerage_vm::passthrough::{Inventory, NamedInventory};
use peerage_vm::plan::{Bridge, ImageFile, PlanHost};
use peerage_vm::spec::{Disk, FileRef, VmSpec, Volume};
use peerage_vm::storage::VolumeId;
use peerage_vm::{Result, fail, fail_at};
use rustix::fs::OFlags;
use tracing::warn;

use crate::passthrough::sysfs::read_named;
use crate::storage::cleanup_marks::check_unmarked;
use crate::storage::{chain, files, image_files, locations};
use crate::system::bridges::HostBridge;
use crate::system::memory::{free_memory, total_memory};
use crate::worker::{Worker, is_listed};

/// More cores would need an emulated IOMMU.
const CORES_MAX: u32 = 255;

pub(crate) struct Host<'w> {
    worker: &'w Worker,
    /// The volumes of the VM that is changed, or restored in place.
    replaced: Vec<VolumeId>,
    /// The series of names that the volumes of that VM are in.
    name_series: usize,
    pub(crate) capabilities: Capabilities,
    /// The PCI and USB devices, which are read only for a VM that has one.
    inventory: OnceCell<Result<Inventory>>,
}

impl<'w> Host<'w> {
    pub(crate) fn new(worker: &'w Worker) -> Result<Self> {
        let xml = worker.hypervisor.capabilities()?;
        let mut capabilities =
            Capabilities::parse(&xml, |kind| worker.hypervisor.domain_capabilities(kind))?;
        if let Some(cpu_xml) = &capabilities.host_model_xml {
            // Without the flags, only the levels of x86-64 and moving the host's CPU are refused.
            match worker.hypervisor.expand_cpu(domain_type(&capabilities), cpu_xml) {
                Ok(expanded) => capabilities.add_cpu_flags(&expanded)?,
                Err(error) => warn!(%error, "cannot list the flags of the processor"),
            }
        }
        Ok(Self {
            worker,
            replaced: Vec::new(),
            name_series: 0,
            capabilities,
            inventory: OnceCell::new(),
        })
    }

    /// Makes new volumes avoid the names of the volumes of `current`.
    pub(crate) fn replacing(self, current: Option<&VmSpec>) -> Self {
        let replaced = match current {
            Some(spec) => spec.disks.iter().map(Disk::volume_id).collect(),
            None => Vec::new(),
        };
        let name_series = current.map(VmSpec::name_series).unwrap_or_default();
        Self { replaced, name_series, ..self }
    }

    /// Makes new volumes avoid these names.
    pub(crate) fn avoid(&mut self, volumes: impl Iterator<Item = VolumeId>) {
        self.replaced.extend(volumes);
    }

    /// Returns the limits, processors, storages and networks that a VM can have here.
    pub(crate) fn describe(&self) -> Result<VmHost> {
        Ok(VmHost {
            kvm: self.capabilities.kvm,
            free_memory: free_memory(),
            max_memory: self.limits().memory,
            max_cores: self.limits().cores,
            cpus: self.capabilities.cpus.clone(),
            machines: self.capabilities.versioned_machines().cloned().collect(),
            storages: self.disk_storages(),
            networks: allowed_bridges(self.worker)?,
            devices: self.worker.policy.device_names(Kind::Vm),
            container: None,
        })
    }

    /// Returns the IDs of the storages that can take disks.
    fn disk_storages(&self) -> Vec<String> {
        let ids = self.worker.context.storages.iter().map(|storage| storage.id.clone());
        ids.filter(|id| locations::find(self.worker, id, StorageUse::Disks).is_ok()).collect()
    }

    /// Checks that `volume` can be created for the disk with this index.
    fn check_creatable(&self, volume: &Volume, vm: &VmId, index: u8) -> Result<()> {
        // Fail while planning if qemu-img is not available.
        self.worker.images.check_installed()?;
        // An earlier migration may have marked this path for deletion.
        check_unmarked(self.worker, volume, vm, index)?;
        self.worker.driver(volume).check_locks()?;
        // Undoing the operation would delete the existing volume.
        if self.worker.driver(volume).exists()? {
            fail!(
                Exists,
                "{} exists already: choose another storage, or move it away if no VM on any node \
                 uses it",
                volume.path()
            );
        }
        Ok(())
    }
}

impl PlanHost for Host<'_> {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn limits(&self) -> Limits {
        limits(self.worker)
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn new_id(&self) -> Option<&VmId> {
        self.worker.context.new_id.as_ref()
    }

    fn mac_prefix(&self) -> Option<&str> {
        self.worker.context.mac_prefix.as_deref()
    }

    fn unused_macs(&self) -> &[String] {
        &self.worker.context.unused_macs
    }

    fn nvram_dir(&self) -> &str {
        self.worker.system.nvram_dir()
    }

    fn has_file(&self, path: &str) -> bool {
        Path::new(path).is_file()
    }

    fn check_cpu_flags(&self, flags: &CpuFlags) -> Result<()> {
        let probe = flag_probe_xml(flags.iter().map(|(name, _)| name));
        if let Err(why) = self.worker.hypervisor.expand_cpu(domain_type(&self.capabilities), &probe)
        {
            fail_at!("cpu_flags", Invalid, "libvirt refuses the CPU flags: {why}");
        }
        Ok(())
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        find_bridge(self.worker, name)
    }

    fn libvirt_network(&self, name: &str) -> Result<Bridge> {
        libvirt_networks::find(self.worker, name)
    }

    /// Returns this host's only local storage. Data goes onto a share only if a user says so.
    fn fallback_storage(&self) -> Option<&str> {
        let usable = self.disk_storages();
        let storages = self.worker.context.storages.iter();
        let local: Vec<_> =
            storages.filter(|storage| !storage.is_shared && usable.contains(&storage.id)).collect();
        if let [only] = local[..] { Some(&only.id) } else { None }
    }

    fn may_pass_devices(&self) -> bool {
        self.worker.context.may_pass_devices
    }

    fn devices(&self) -> Result<NamedInventory<'_>> {
        let mappings = &self.worker.policy.devices;
        let read = self.inventory.get_or_init(|| read_named(self.worker.system.root(), mappings));
        let inventory = read.as_ref().map_err(Clone::clone)?;
        Ok(NamedInventory { inventory, mappings })
    }

    fn new_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        let preferred = locations::disk_volume(self.worker, storage, vm, index)?;
        // A restore creates its volumes while the old ones still exist, so it needs other names.
        let unused = preferred
            .names_from_series(self.name_series)
            .find(|volume| !self.replaced.contains(&volume.id()));
        let volume = unused.unwrap_or(preferred);

        self.check_creatable(&volume, vm, index)?;
        Ok(volume)
    }

    fn image(&self, image: &ImageRef) -> Result<ImageFile> {
        let file = locations::image_file(self.worker, image)?;
        if let Some(expected) = image_files::expected(self.worker, &file) {
            return Ok(ImageFile { file, format: expected.format, size: expected.virtual_size });
        }

        let (file, details) = image_files::find(self.worker, image)?;
        let Some(format) = details.format else {
            fail!(
                Refused,
                "{path} cannot be used: {why}",
                path = image,
                why = details.problem.unwrap_or_default()
            );
        };
        let qemu_user = self.capabilities.qemu_user;
        if !files::let_qemu_read(&file, qemu_user)? {
            fail!(
                Refused,
                "QEMU runs as the user {user}, who cannot read {image}: add {} again under another \
                 name with `peerage image add`, on this node; an NFS share needs no_root_squash, \
                 and an SMB share the option uid={user}",
                file.path(),
                user = qemu_user.uid
            );
        }
        Ok(ImageFile { file, format, size: details.virtual_size })
    }

    fn fingerprint(&self, file: &FileRef, format: ImageFormat) -> Result<u64> {
        if image_files::expected(self.worker, file).is_some() {
            // A plan does not show it, and the job reads the real one.
            return Ok(0);
        }
        chain::fingerprint(&files::open(file, OFlags::RDONLY)?, &file.path(), format)
    }
}

fn domain_type(capabilities: &Capabilities) -> &'static str {
    if capabilities.kvm { "kvm" } else { "qemu" }
}

/// Returns the limits of one guest.
pub(crate) fn limits(worker: &Worker) -> Limits {
    let allowed = &worker.policy.vms;
    let host_cores = match std::thread::available_parallelism() {
        Ok(count) => count.get() as u32,
        Err(_) => 1,
    };
    Limits {
        memory: allowed.max_memory.unwrap_or_else(total_memory),
        cores: allowed.max_cores.unwrap_or(host_cores).min(CORES_MAX),
        disk: worker.max_disk(),
    }
}

/// Looks up a bridge that the allowlist permits.
pub(crate) fn find_bridge(worker: &Worker, name: &str) -> Result<Bridge> {
    let bridge = worker.system.find_bridge(name)?;
    check_bridge(worker, &bridge)?;
    Ok(Bridge { mtu: bridge.mtu, is_vlan_aware: bridge.is_vlan_aware, is_vnet: bridge.is_vnet })
}

/// Returns the sorted names of the bridges that the allowlist permits.
pub(crate) fn allowed_bridges(worker: &Worker) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for bridge in worker.system.bridges()? {
        if check_bridge(worker, &bridge).is_ok() {
            names.push(bridge.name);
        }
    }
    names.sort();
    Ok(names)
}

/// Checks that the allowlist permits VMs on a bridge.
fn check_bridge(worker: &Worker, bridge: &HostBridge) -> Result<()> {
    let name = &bridge.name;
    let is_made_by_peerage = bridge.is_ours;
    let allowed = &worker.policy.vms;
    let (key, patterns) = if is_made_by_peerage {
        ("networks", &allowed.networks)
    } else {
        ("bridges", &allowed.bridges)
    };
    if !is_listed(patterns, name) {
        fail!(
            NotAllowed,
            "this node does not allow VMs on the bridge {name}: as root, add it to `{key}` of \
                 [vms] in helper.toml"
        );
    }
    Ok(())
}
