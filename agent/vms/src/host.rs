//! What this host offers to VMs, within the allowlist.

use std::fs;

use peerage_guest::vm::{ByteSize, ImageFormat, ImageRef, StorageUse, VmHost, VmId};
use peerage_vm::capabilities::{Capabilities, Limits};
use peerage_vm::plan::{Bridge, PlanHost};
use peerage_vm::spec::{Chain, FileRef, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use crate::bridges::{HostBridge, find_bridge, list_bridges};
use crate::storage::cleanup_marks::check_unmarked;
use crate::storage::qemu_img::QemuImg;
use crate::storage::{chain, files, image_files, locations, lvm};
use crate::worker::{Worker, is_listed};

/// More cores would need an emulated IOMMU.
const CORES_MAX: u32 = 255;

pub(crate) struct Host<'w> {
    worker: &'w Worker,
    /// The volumes of the VM that is changed, or restored in place.
    replaced: Vec<String>,
    pub(crate) capabilities: Capabilities,
}

impl<'w> Host<'w> {
    pub(crate) fn new(worker: &'w Worker) -> Result<Self> {
        let xml = worker.libvirt.call(async |it| it.capabilities().await)?;
        let of_domain =
            |kind: &str| worker.libvirt.call(async |it| it.domain_capabilities(kind).await);
        Ok(Self {
            worker,
            replaced: Vec::new(),
            capabilities: Capabilities::parse(&xml, of_domain)?,
        })
    }

    /// Makes new volumes take the names that those of `current` do not have.
    pub(crate) fn replacing(self, current: Option<&VmSpec>) -> Self {
        Self {
            replaced: current.iter().flat_map(|it| &it.disks).map(|it| it.path()).collect(),
            ..self
        }
    }

    pub(crate) fn describe(&self) -> Result<VmHost> {
        let allowed = list_bridges()?.into_iter().filter(|it| self.check_bridge(it).is_ok());
        let mut networks = Vec::from_iter(allowed.map(|it| it.name));
        networks.sort();
        let storages = self.worker.context.storages.iter().map(|it| it.id.clone());
        Ok(VmHost {
            kvm: self.capabilities.kvm,
            free_memory: free_memory(),
            max_memory: self.limits().memory,
            max_cores: self.limits().cores,
            cpus: self.capabilities.cpus.clone(),
            storages: storages
                .filter(|id| locations::find(self.worker, id, StorageUse::Disks).is_ok())
                .collect(),
            networks,
        })
    }

    fn check_bridge(&self, HostBridge { name, is_ours, .. }: &HostBridge) -> Result<()> {
        let allowed = &self.worker.policy.vms;
        let (key, patterns) =
            if *is_ours { ("networks", &allowed.networks) } else { ("bridges", &allowed.bridges) };
        if !is_listed(patterns, name) {
            fail!(
                NotAllowed,
                "this node does not allow VMs on the bridge {name}: as root, add it to `{key}` of \
                 [vms] in helper.toml"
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
        let allowed = &self.worker.policy.vms;
        let cores = std::thread::available_parallelism();
        Limits {
            memory: allowed.max_memory.unwrap_or_else(|| memory("MemTotal:")),
            cores: allowed
                .max_cores
                .unwrap_or(cores.map_or(1, |it| it.get() as u32))
                .min(CORES_MAX),
            disk: self.worker.max_disk(),
        }
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn mac_prefix(&self) -> Option<&str> {
        self.worker.context.mac_prefix.as_deref()
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        let bridge = find_bridge(name)?;
        self.check_bridge(&bridge)?;
        Ok(Bridge { mtu: bridge.mtu, is_vlan_aware: bridge.is_vlan_aware })
    }

    fn new_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        let volume = locations::disk_volume(self.worker, storage, vm, index)?;
        let free = volume.alternatives().find(|it| !self.replaced.contains(&it.path()));
        let volume = free.unwrap_or(volume);
        QemuImg::new(&self.worker.channel, storage)?;
        check_unmarked(&volume, vm, index)?;
        let exists = match &volume {
            Volume::File(file) => files::check_locks(file).and_then(|()| files::exists(file))?,
            Volume::Logical(logical) => lvm::find(&logical.group, &logical.name)?.is_some(),
        };
        // Undoing the operation would delete it.
        if exists {
            fail!(Exists, "{} exists, but is not a disk of this VM: move it away", volume.path());
        }
        Ok(volume)
    }

    fn image(&self, image: &ImageRef) -> Result<Chain> {
        let (file, found) = image_files::find(self.worker, image)?;
        let Some(format) = found.format else {
            fail!(
                Refused,
                "{path} cannot be used: {why}",
                path = image,
                why = found.problem.unwrap_or_default()
            );
        };
        if !files::is_accessible(&file, self.capabilities.qemu_user, 0o4)? {
            fail!(
                Refused,
                "QEMU's user cannot read {image}: as root, run `chmod a+r {}`",
                file.path()
            );
        }
        Ok(Chain {
            volume: Volume::File(file),
            format,
            size: found.virtual_size,
            bases: Vec::new(),
        })
    }

    fn fingerprint(&self, file: &FileRef, format: ImageFormat) -> Result<u64> {
        chain::fingerprint(&files::open(file, OFlags::RDONLY)?, &file.path(), format)
    }
}

pub(crate) fn free_memory() -> ByteSize {
    memory("MemAvailable:")
}

fn memory(key: &str) -> ByteSize {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kibibytes = text.split_whitespace().skip_while(|word| *word != key).nth(1);
    ByteSize::mib(kibibytes.and_then(|it| it.parse::<u64>().ok()).unwrap_or_default() >> 10)
}
