//! The target's checks of a VM that is offered to it, and the spec that the VM gets there.
//!
//! The source is not trusted. Every path is derived on the target, and the allowlist applies as it
//! does to a new VM.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{
    ByteSize, CheckKind, Firmware, ImageFormat, ImageRef, MigrationCheck, MigrationChecks,
    MigrationId, VmId,
};
use peerage_model::guests::mac;
use serde::{Deserialize, Serialize};

use crate::paths::{is_firmware_path, is_plain_path};
use crate::plan::{DISKS_MAX, NICS_MAX, NVRAM_DIR, PlanHost};
use crate::spec::{Base, Chain, Disk, FileRef, FirmwareFile, Nic, Platform, VmSpec, Volume};
use crate::{Result, fail};

/// A VM, as its source describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The ID of the migration.
    pub id: MigrationId,
    /// The spec for its next start, with the current sizes of its disks.
    pub spec: VmSpec,
    /// The hardware with which it runs now, which lacks the pending changes.
    pub running: Option<VmSpec>,
    /// Whether a user has paused it.
    pub is_paused: bool,
    /// The storage for all disks.
    pub storage: Option<String>,
    /// The bytes that a copy of each disk takes, by index.
    pub allocated: BTreeMap<u8, u64>,
    /// The sizes of its CD images, by label.
    pub cd_sizes: BTreeMap<String, ByteSize>,
    /// The user that runs QEMU on the source.
    pub qemu_user: u32,
    /// The version of the source's QEMU: major, minor and micro, with three digits each.
    pub qemu_version: u64,
}

/// The free space of a storage.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// The free bytes.
    pub free: u64,
    /// The size of a new volume is rounded up to a multiple of this.
    pub granularity: u64,
}

/// What the checks need to know of the target.
pub trait ArrivalHost {
    /// Returns what the plan of a new VM would know of it.
    fn plan_host(&self) -> &dyn PlanHost;
    /// Returns the memory that is free, and not promised to another incoming VM.
    fn free_memory(&self) -> ByteSize;
    /// Returns the version of QEMU, as in [`Offer::qemu_version`].
    fn qemu_version(&self) -> u64;
    /// Returns whether the file that the source has just put on its storage is on this host's too.
    fn sees_probe(&self, storage: &str) -> bool;
    /// Returns whether the settings say that a storage is shared.
    fn is_marked_shared(&self, storage: &str) -> bool;
    /// Returns where a disk of a VM is on a storage, whether or not it exists.
    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume>;
    /// Checks that a chain exists as described, and that its locks reach other hosts.
    fn verify(&self, chain: &Chain) -> Result<()>;
    /// Returns the free space of a volume's storage.
    fn capacity(&self, volume: &Volume) -> Result<Capacity>;
    /// Returns whether a file exists.
    fn has_file(&self, path: &str) -> bool;
    /// Returns whether a bridge has a port that is not a guest's.
    fn has_uplink(&self, bridge: &str) -> bool;
}

/// What a VM becomes on the target. It is valid only if no check has failed.
#[derive(Debug, Clone)]
pub struct Arrival {
    /// The checks.
    pub checks: MigrationChecks,
    /// The spec.
    pub spec: VmSpec,
    /// The hardware of the QEMU that receives its memory.
    pub running: Option<VmSpec>,
    /// The indexes of the disks that are copied. The others are on shared storages.
    pub copied: BTreeSet<u8>,
}

/// Checks an offer.
pub fn plan_arrival(host: &dyn ArrivalHost, offer: &Offer) -> Arrival {
    let mut planner = Planner {
        host,
        offer,
        checks: Vec::new(),
        copied: BTreeSet::new(),
        needed: BTreeMap::new(),
    };
    let mut spec = offer.spec.clone();
    planner.check_versions();
    let placed = spec.disks.iter_mut().try_for_each(|disk| planner.place_disk(disk));
    planner.record(CheckKind::Storage, placed);
    planner.localize(&mut spec, offer.running.is_none());
    let running = offer.running.as_ref().map(|running| {
        let is_open = |disk: &Disk| running.attached_disks().any(|it| it.index == disk.index);
        let disks = spec.disks.iter().map(|it| Disk { is_detached: !is_open(it), ..it.clone() });
        let Offer { spec: VmSpec { id, name, .. }, .. } = offer.clone();
        let mut running = VmSpec { id, name, disks: disks.collect(), ..running.clone() };
        planner.localize(&mut running, true);
        running
    });
    let checks = MigrationChecks { checks: planner.checks, free_memory: Some(host.free_memory()) };
    Arrival { checks, spec, running, copied: planner.copied }
}

/// The CPU models that stand for the CPU of the host.
const HOST_CPUS: [&str; 2] = ["host", "host-model"];

struct Planner<'a> {
    host: &'a dyn ArrivalHost,
    offer: &'a Offer,
    checks: Vec<MigrationCheck>,
    copied: BTreeSet<u8>,
    /// The bytes that the copies take so far, by storage.
    needed: BTreeMap<String, u64>,
}

impl Planner<'_> {
    fn push(&mut self, check: MigrationCheck) {
        if !self.checks.contains(&check) {
            self.checks.push(check);
        }
    }

    fn record(&mut self, kind: CheckKind, result: Result<()>) {
        if let Err(why) = result {
            self.push(kind.failed_with(&why));
        }
    }

    fn is_live(&self) -> bool {
        self.offer.running.is_some()
    }

    /// Checks all but the disks, and replaces the source's paths. `is_current` says whether this is
    /// the hardware that the VM has on its arrival.
    fn localize(&mut self, spec: &mut VmSpec, is_current: bool) {
        let before = self.checks.len();
        let results = [
            (CheckKind::Cpu, self.check_cpu(&spec.platform)),
            (CheckKind::Machine, self.localize_machine(&spec.id, &mut spec.platform)),
            (CheckKind::Memory, self.check_memory(spec.platform.memory, is_current)),
            (
                CheckKind::Network,
                spec.nics
                    .iter()
                    .filter(|it| !it.is_libvirt_network)
                    .try_for_each(|nic| self.check_nic(nic)),
            ),
            (CheckKind::Cd, self.localize_cd(&mut spec.cd)),
        ];
        if !is_current {
            self.checks.truncate(before);
        }
        results.into_iter().for_each(|(kind, result)| self.record(kind, result));
        self.check_portability(spec);
    }

    /// Refuses the hardware that ties a VM to its source.
    fn check_portability(&mut self, spec: &VmSpec) {
        if self.is_live() && HOST_CPUS.contains(&spec.platform.cpu.as_str()) {
            let check = CheckKind::Cpu.failed(
                "the VM uses the source's own CPU, whose features the target may lack: migrate it \
                 while it is stopped, or give it a named model with `peerage guest set --cpu`",
            );
            self.push(check.for_any_target());
        }
        for nic in spec.nics.iter().filter(|it| it.is_libvirt_network) {
            let name = nic.name();
            let network = &nic.network;
            let check = CheckKind::Network.failed(format!(
                "{name} is on libvirt's network {network}, which exists only on its host: move it \
                 to a vnet or a bridge with `peerage guest set --set-net`"
            ));
            self.push(check.for_any_target());
        }
    }

    fn check_versions(&mut self) {
        let text = |it: u64| format!("{}.{}.{}", it / 1_000_000, it / 1000 % 1000, it % 1000);
        let source = self.offer.qemu_version;
        let target = self.host.qemu_version();
        let is_older = self.is_live() && target / 1000 < source / 1000;
        let source = text(source);
        let target = text(target);
        self.push(match is_older {
            true => CheckKind::Versions.warning(format!(
                "the target has QEMU {target}, which is older than {source}: if it rejects the \
                 VM's state, the VM stays where it is"
            )),
            false => CheckKind::Versions
                .ok(format!("the source has QEMU {source}, and the target has {target}")),
        });
    }

    fn check_cpu(&mut self, Platform { cpu, cores, kvm, .. }: &Platform) -> Result<()> {
        let capabilities = self.host.plan_host().capabilities();
        let limit = self.host.plan_host().limits().cores;
        if *kvm && !capabilities.kvm {
            fail!(
                Refused,
                "the VM uses KVM, which the target does not have: enable virtualization in its firmware, or choose another node"
            );
        }
        if !(1..=limit).contains(cores) {
            fail!(
                Refused,
                "the VM has {cores} cores, and the target allows {limit}: give it fewer, or choose another node"
            );
        }
        let is_of_host = HOST_CPUS.contains(&cpu.as_str());
        if is_of_host && self.is_live() {
            // `check_portability` reports it.
            return Ok(());
        }
        if !is_of_host && !capabilities.cpus.contains(cpu) {
            fail!(
                Refused,
                "the target cannot run the CPU model {cpu}: choose an older one with `peerage \
                 guest set --cpu`"
            );
        }
        self.push(CheckKind::Cpu.ok(format!("the target can run the CPU model {cpu}")));
        Ok(())
    }

    fn localize_machine(&mut self, id: &VmId, platform: &mut Platform) -> Result<()> {
        let capabilities = self.host.plan_host().capabilities();
        let machine = &platform.machine;
        if !capabilities.machines.contains(machine) {
            fail!(
                Refused,
                "the target's QEMU does not have the machine type {machine}: upgrade it"
            );
        }
        if platform.tpm && !capabilities.tpm {
            fail!(Refused, "the target cannot emulate a TPM: install the package swtpm-tools");
        }
        if platform.firmware == Firmware::Bios {
            (platform.loader, platform.nvram, platform.nvram_template) = (None, None, None);
        } else {
            if !capabilities.uefi {
                fail!(
                    Refused,
                    "the target has no UEFI firmware: install the package ovmf (edk2-ovmf)"
                );
            }
            let loader = platform.loader.iter().map(|it| &it.path);
            for path in loader.chain(&platform.nvram_template) {
                if !is_firmware_path(path) || !self.host.has_file(path) {
                    fail!(
                        Refused,
                        "the target does not have the firmware {path}, to which the VM's UEFI \
                         variables belong: install the same ovmf package there"
                    );
                }
            }
            let format = platform.nvram.take().and_then(|it| it.format);
            platform.nvram =
                Some(FirmwareFile { path: format!("{NVRAM_DIR}/{id}_VARS.fd"), format });
        }
        let mut formats = platform.loader.iter().chain(&platform.nvram).flat_map(|it| &it.format);
        if let Some(format) = formats.find(|it| !["raw", "qcow2"].contains(&it.as_str())) {
            fail!(Refused, "the VM's firmware has the unsupported format {format:?}");
        }
        self.push(CheckKind::Machine.ok(format!("the target has the machine type {machine}")));
        Ok(())
    }

    fn check_memory(&mut self, memory: ByteSize, is_current: bool) -> Result<()> {
        let free = self.host.free_memory();
        let limit = self.host.plan_host().limits().memory;
        if memory > limit {
            fail!(
                Refused,
                "the VM has {memory} of memory, and the target allows {limit}: give it less, or choose another node"
            );
        }
        let message = format!("the VM has {memory} of memory, and the target has {free} free");
        self.push(match (memory <= free, is_current && self.is_live()) {
            (true, _) => CheckKind::Memory.ok(message),
            (false, false) => CheckKind::Memory.warning(message),
            (false, true) => CheckKind::Memory.failed(message),
        });
        Ok(())
    }

    fn check_nic(&mut self, nic: &Nic) -> Result<()> {
        let name = nic.name();
        let network = &nic.network;
        let is_valid = nic.index < NICS_MAX
            && mac(&nic.mac).is_some()
            && nic.tag.is_none_or(|tag| (1..=4094).contains(&tag))
            && is_plain_path(&nic.model);
        if !is_valid {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        let bridge = self.host.plan_host().bridge(network)?;
        if nic.tag.is_some() && !bridge.is_vlan_aware {
            fail!(
                Refused,
                "{name} has a VLAN tag, but {network} is not VLAN-aware on the target: make it VLAN-aware there, or choose another node"
            );
        }
        let mtu = nic.mtu.unwrap_or(1500);
        let available = bridge.mtu;
        if mtu > available {
            fail!(
                Refused,
                "{name} has an MTU of {mtu}, but {network} has only {available} on the target: raise it \
                 there, or connect the card again with `peerage guest set --set-net`, then stop and start the VM"
            );
        }
        self.push(match self.host.has_uplink(network) {
            true => CheckKind::Network.ok(format!("the target has {network}, with an MTU of {available}")),
            false => CheckKind::Network.warning(format!(
                "{network} has no uplink on the target, so {name} will not reach the guests that it \
                 leaves behind, and its connections will end"
            )),
        });
        Ok(())
    }

    fn localize_cd(&mut self, cd: &mut Option<FileRef>) -> Result<()> {
        let Some(label) = cd.take().map(|it| it.label()) else {
            self.push(CheckKind::Cd.ok("the CD drive is empty"));
            return Ok(());
        };
        let image = label.parse().ok().filter(|it: &ImageRef| it.name().is_iso());
        let found = image.and_then(|it| self.host.plan_host().image(&it).ok());
        let Some(found) = found.filter(|it| self.offer.cd_sizes.get(&label) == Some(&it.size))
        else {
            fail!(
                Refused,
                "the source and the target do not have the same CD image {label}: add it, or eject \
                 it with `peerage guest set --iso none`"
            );
        };
        *cd = found.volume.as_file().cloned();
        self.push(CheckKind::Cd.ok(format!("the target has the CD image {label}")));
        Ok(())
    }

    fn place_disk(&mut self, disk: &mut Disk) -> Result<()> {
        let Offer { spec, .. } = self.offer;
        let name = disk.name();
        let is_valid = disk.index < DISKS_MAX
            && spec.disks.iter().filter(|it| it.index == disk.index).count() == 1
            && ["virtio", "sata", "scsi"].contains(&disk.bus.as_str());
        if !is_valid {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        let size = disk.chain.size;
        let limit = self.host.plan_host().limits().disk;
        if size > limit {
            fail!(Refused, "{name} has {size}, and the target allows disks of {limit}");
        }
        let own = disk.chain.volume.storage();
        let Some(storage) = self.offer.storage.as_deref().or(own).map(str::to_owned) else {
            fail!(Refused, "{name} is on no storage: choose one with --storage");
        };
        let volume = self.host.disk_volume(&storage, &spec.id, disk.index)?;
        if own == Some(&storage) && self.host.sees_probe(&storage) {
            // An adopted disk has another name, and is copied to the usual one.
            let names = Vec::from_iter(volume.alternatives());
            let there = disk.chain.volume.as_file();
            if let Some(here) = names
                .iter()
                .filter_map(Volume::as_file)
                .find(|here| there.is_some_and(|it| it.file == here.file))
            {
                return self.share_disk(disk, here.clone(), &storage);
            }
        } else if self.offer.storage.is_none() && self.host.is_marked_shared(&storage) {
            fail!(
                Refused,
                "the storage {storage} should be shared, but the target does not see a file that \
                 the source has just written to it: check its mounts, or copy the disks with \
                 --storage"
            );
        }
        self.copy_disk(disk, &storage)
    }

    fn share_disk(&mut self, disk: &mut Disk, file: FileRef, storage: &str) -> Result<()> {
        let name = disk.name();
        if !disk.chain.bases.iter().all(|base| is_plain_path(&base.file.file)) {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        let localize = |base: &Base| Base { file: file.dir.file(&base.file.file), ..base.clone() };
        let bases = Vec::from_iter(disk.chain.bases.iter().map(localize));
        let volume = Volume::File(file);
        disk.chain = Chain { volume, format: ImageFormat::Qcow2, size: disk.chain.size, bases };
        self.host.verify(&disk.chain)?;
        let there = self.offer.qemu_user;
        let here = self.host.plan_host().capabilities().qemu_user.0;
        if self.is_live() && there != here {
            fail!(
                Refused,
                "QEMU runs as the user {there} on the source and as {here} on the target, so only \
                 one can open {name}: migrate the VM while it is stopped"
            );
        }
        if self.is_live() && !disk.is_direct {
            fail!(
                Refused,
                "the storage {storage} has no direct I/O, so the target could read stale data of \
                 {name}: migrate the VM while it is stopped"
            );
        }
        self.push(
            CheckKind::Storage
                .ok(format!("{name} stays on {storage}, which both nodes were seen to share")),
        );
        if !disk.chain.bases.is_empty() {
            self.push(CheckKind::LinkedClones.ok(format!("{name} stays linked to its base")));
        }
        Ok(())
    }

    fn copy_disk(&mut self, disk: &mut Disk, storage: &str) -> Result<()> {
        let Offer { spec, running, allocated, .. } = self.offer;
        let name = disk.name();
        let volume = self.host.plan_host().new_volume(storage, &spec.id, disk.index)?;
        let size = disk.chain.size;
        let Capacity { free, granularity } = self.host.capacity(&volume)?;
        let is_mirrored =
            running.iter().flat_map(VmSpec::attached_disks).any(|it| it.index == disk.index);
        if is_mirrored && !size.0.is_multiple_of(granularity) {
            let (granularity, rounded) =
                (ByteSize(granularity), size.0.next_multiple_of(granularity));
            fail!(
                Refused,
                "{storage} rounds volumes up to {granularity}, and a running VM's disk cannot \
                 change its size: grow {name} to {}, or migrate the VM while it is stopped",
                ByteSize(rounded)
            );
        }
        // A mirror writes the zeros too, which a thin pool allocates.
        let is_whole = matches!(&volume, Volume::Logical(it) if is_mirrored || it.pool.is_none());
        let bytes =
            allocated.get(&disk.index).filter(|_| !is_whole).map_or(size.0, |it| size.0.min(*it));
        let total = self.needed.entry(storage.to_owned()).or_default();
        *total = total.saturating_add(bytes);
        let needed = ByteSize(*total);
        let bytes = ByteSize(bytes);
        let free = ByteSize(free);
        if needed > free {
            fail!(
                Refused,
                "the storage {storage} is too full: it has {free} free, and this needs {needed}"
            );
        }
        self.push(CheckKind::Storage.ok(format!(
            "{name} is copied to {storage}, and takes {bytes} of the {free} that are free"
        )));
        if !disk.chain.bases.is_empty() {
            self.push(
                CheckKind::LinkedClones
                    .warning(format!("{name} is linked to a base, and becomes a full copy")),
            );
        }
        let format = if volume.as_file().is_some() { ImageFormat::Qcow2 } else { ImageFormat::Raw };
        disk.chain = Chain { volume, format, size, bases: Vec::new() };
        self.copied.insert(disk.index);
        Ok(())
    }
}
