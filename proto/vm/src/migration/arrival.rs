//! The target's checks of a VM that is offered to it, and the spec that the VM gets there.
//!
//! The source is not trusted. Every path is derived on the target, and the allowlist applies as it
//! does to a new VM.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::options::VLAN_TAGS;
use peerage_guest::vm::{
    ByteSize, CheckKind, Firmware, ImageRef, MigrationCheck, MigrationChecks, MigrationId, VmId,
};
use peerage_model::guests::mac;
use serde::{Deserialize, Serialize};

use crate::paths::{is_firmware_path, is_plain_path};
use crate::plan::{DISKS_MAX, ImageFile, NICS_MAX, PlanHost};
use crate::spec::{Chain, DEFAULT_MTU, Disk, FileRef, FirmwareFile, Nic, Platform, VmSpec, Volume};
use crate::storage::Allocation;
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
    /// Returns what the plan of a new VM would know of the target.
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

/// Checks an offer, and derives the spec that the VM gets on the target.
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
    let placement = planner.place_disks(&mut spec.disks);
    planner.record_failure(CheckKind::Storage, placement);

    let running = match &offer.running {
        Some(offered) => {
            planner.localize(&mut spec, Hardware::AtNextStart);
            let mut running = running_spec(offered, &spec);
            planner.localize(&mut running, Hardware::OnArrival);
            Some(running)
        }
        None => {
            planner.localize(&mut spec, Hardware::OnArrival);
            None
        }
    };

    let checks = MigrationChecks { checks: planner.checks, free_memory: Some(host.free_memory()) };
    Arrival { checks, spec, running, copied: planner.copied }
}

/// Returns the `offered` running hardware with the identity and the disks of the `checked` spec.
/// The disks that the running VM does not have open are detached.
fn running_spec(offered: &VmSpec, checked: &VmSpec) -> VmSpec {
    let mut disks = checked.disks.clone();
    for disk in &mut disks {
        disk.is_detached = !has_attached_disk(offered, disk.index);
    }
    VmSpec { id: checked.id.clone(), name: checked.name.clone(), disks, ..offered.clone() }
}

fn has_attached_disk(spec: &VmSpec, index: u8) -> bool {
    spec.attached_disks().any(|disk| disk.index == index)
}

/// Formats an [`Offer::qemu_version`].
fn format_version(version: u64) -> String {
    format!("{}.{}.{}", version / 1_000_000, version / 1000 % 1000, version % 1000)
}

/// Which hardware of a VM a spec describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hardware {
    /// The hardware that the VM has when it arrives.
    OnArrival,
    /// The hardware that a running VM gets at its next start, which includes the pending changes.
    AtNextStart,
}

/// Collects the results of the checks. A check pushes its successes and warnings itself. Most
/// checks return their failure, which the caller records.
struct Planner<'a> {
    host: &'a dyn ArrivalHost,
    offer: &'a Offer,
    checks: Vec<MigrationCheck>,
    copied: BTreeSet<u8>,
    /// The bytes that the copies take so far, by storage.
    needed: BTreeMap<String, u64>,
}

impl Planner<'_> {
    /// Adds a result once, although both specs of a running VM are checked.
    fn push(&mut self, check: MigrationCheck) {
        if !self.checks.contains(&check) {
            self.checks.push(check);
        }
    }

    fn record_failure(&mut self, kind: CheckKind, result: Result<()>) {
        if let Err(why) = result {
            self.push(kind.failed_with(&why));
        }
    }

    fn is_live(&self) -> bool {
        self.offer.running.is_some()
    }

    /// Checks all but the disks, and replaces the source's paths with the target's.
    fn localize(&mut self, spec: &mut VmSpec, hardware: Hardware) {
        let earlier_checks = self.checks.len();
        let results = [
            (CheckKind::Cpu, self.check_cpu(&spec.platform)),
            (CheckKind::Machine, self.localize_machine(&spec.id, &mut spec.platform)),
            (CheckKind::Memory, self.check_memory(spec.platform.memory, hardware)),
            (CheckKind::Network, self.check_nics(&spec.nics)),
            (CheckKind::Cd, self.localize_cd(&mut spec.cd)),
        ];

        // For the next start, only the failures are reported.
        if hardware == Hardware::AtNextStart {
            self.checks.truncate(earlier_checks);
        }
        for (kind, result) in results {
            self.record_failure(kind, result);
        }
        self.check_portability(spec);
    }

    /// Refuses the hardware that ties a VM to its source.
    fn check_portability(&mut self, spec: &VmSpec) {
        if self.is_live() && spec.platform.cpu.depends_on_host() {
            let check = CheckKind::Cpu.failed(
                "the VM uses the source's own CPU, whose features the target may lack: migrate it \
                 while it is stopped, or give it a named model with `peerage guest set --cpu`",
            );
            self.push(check.for_any_target());
        }
        for nic in spec.nics.iter().filter(|nic| nic.is_libvirt_network) {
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
        let source_version = self.offer.qemu_version;
        let target_version = self.host.qemu_version();
        // The division drops the micro version.
        let is_older = target_version / 1000 < source_version / 1000;

        let source = format_version(source_version);
        let target = format_version(target_version);
        let check = if self.is_live() && is_older {
            CheckKind::Versions.warning(format!(
                "the target has QEMU {target}, which is older than {source}: if it rejects the \
                 VM's state, the VM stays where it is"
            ))
        } else {
            CheckKind::Versions
                .ok(format!("the source has QEMU {source}, and the target has {target}"))
        };
        self.push(check);
    }

    fn check_cpu(&mut self, platform: &Platform) -> Result<()> {
        let Platform { cpu, cores, kvm, .. } = platform;
        let capabilities = self.host.plan_host().capabilities();
        let limit = self.host.plan_host().limits().cores;
        if *kvm && !capabilities.kvm {
            fail!(
                Refused,
                "the VM uses KVM, which the target does not have: enable virtualization in its \
                 firmware, or choose another node"
            );
        }
        if !(1..=limit).contains(cores) {
            fail!(
                Refused,
                "the VM has {cores} cores, and the target allows {limit}: give it fewer, or choose \
                 another node"
            );
        }

        let is_host_cpu = cpu.depends_on_host();
        if is_host_cpu && self.is_live() {
            // `check_portability` reports it.
            return Ok(());
        }
        if !is_host_cpu && !capabilities.can_run(cpu) {
            fail!(
                Refused,
                "the target cannot run the CPU model {cpu}: choose an older one with `peerage \
                 guest set --cpu`"
            );
        }
        self.push(CheckKind::Cpu.ok(format!("the target can run the CPU model {cpu}")));
        Ok(())
    }

    /// Checks the machine type, the TPM and the firmware, and sets the path of the UEFI variables.
    fn localize_machine(&mut self, id: &VmId, platform: &mut Platform) -> Result<()> {
        let capabilities = self.host.plan_host().capabilities();
        let machine = platform.machine.clone();
        platform.check_migration_target(capabilities)?;

        if platform.firmware == Firmware::Bios {
            platform.clear_firmware_files();
        } else {
            if !capabilities.uefi {
                fail!(
                    Refused,
                    "the target has no UEFI firmware: install the package ovmf (edk2-ovmf)"
                );
            }
            for path in platform.firmware_paths() {
                if !is_firmware_path(path) || !self.host.has_file(path) {
                    fail!(
                        Refused,
                        "the target does not have the firmware {path}, to which the VM's UEFI \
                         variables belong: install the same ovmf package there"
                    );
                }
            }
            let format = platform.nvram.take().and_then(|nvram| nvram.format);
            let path = format!("{}/{id}_VARS.fd", self.host.plan_host().nvram_dir());
            platform.nvram = Some(FirmwareFile { path, format });
        }
        if let Some(format) = platform.unsupported_firmware_format() {
            fail!(Refused, "the VM's firmware has the unsupported format {format:?}");
        }
        self.push(CheckKind::Machine.ok(format!("the target has the machine type {machine}")));
        Ok(())
    }

    fn check_memory(&mut self, memory: ByteSize, hardware: Hardware) -> Result<()> {
        let free = self.host.free_memory();
        let limit = self.host.plan_host().limits().memory;
        if memory > limit {
            fail!(
                Refused,
                "the VM has {memory} of memory, and the target allows {limit}: give it less, or \
                 choose another node"
            );
        }

        let message = format!("the VM has {memory} of memory, and the target has {free} free");
        let is_needed_now = hardware == Hardware::OnArrival && self.is_live();
        let check = if memory <= free {
            CheckKind::Memory.ok(message)
        } else if is_needed_now {
            CheckKind::Memory.failed(message)
        } else {
            CheckKind::Memory.warning(message)
        };
        self.push(check);
        Ok(())
    }

    /// Checks the cards on bridges. `check_portability` reports the cards on libvirt's networks.
    fn check_nics(&mut self, nics: &[Nic]) -> Result<()> {
        for nic in nics.iter().filter(|nic| !nic.is_libvirt_network) {
            self.check_nic(nic)?;
        }
        Ok(())
    }

    fn check_nic(&mut self, nic: &Nic) -> Result<()> {
        let name = nic.name();
        let network = &nic.network;
        let is_valid = nic.index < NICS_MAX
            && mac(&nic.mac).is_some()
            && nic.tag.is_none_or(|tag| VLAN_TAGS.contains(&tag))
            && nic.has_valid_settings();
        if !is_valid {
            fail!(Refused, "{name} has settings that the target does not accept");
        }

        let bridge = self.host.plan_host().bridge(network)?;
        if nic.tag.is_some() && !bridge.is_vlan_aware {
            fail!(
                Refused,
                "{name} has a VLAN tag, but {network} is not VLAN-aware on the target: make it \
                 VLAN-aware there, or choose another node"
            );
        }
        let mtu = nic.mtu.unwrap_or(DEFAULT_MTU);
        let available = bridge.mtu;
        if mtu > available {
            fail!(
                Refused,
                "{name} has an MTU of {mtu}, but {network} has only {available} on the target: \
                 raise it there, or connect the card again with `peerage guest set --set-net`, \
                 then stop and start the VM"
            );
        }

        let check = if self.host.has_uplink(network) {
            CheckKind::Network.ok(format!("the target has {network}, with an MTU of {available}"))
        } else {
            CheckKind::Network.warning(format!(
                "{network} has no uplink on the target, so {name} will not reach the guests that \
                 it leaves behind, and its connections will end"
            ))
        };
        self.push(check);
        Ok(())
    }

    fn localize_cd(&mut self, cd: &mut Option<FileRef>) -> Result<()> {
        let Some(label) = cd.take().map(|file| file.label()) else {
            self.push(CheckKind::Cd.ok("the CD drive is empty"));
            return Ok(());
        };
        let Some(image) = self.find_cd_image(&label) else {
            fail!(
                Refused,
                "the source and the target do not have the same CD image {label}: add it, or eject \
                 it with `peerage guest set --iso none`"
            );
        };
        *cd = Some(image.file);
        self.push(CheckKind::Cd.ok(format!("the target has the CD image {label}")));
        Ok(())
    }

    /// Returns the target's CD image with this label, if it has the same size as the source's.
    fn find_cd_image(&self, label: &str) -> Option<ImageFile> {
        let reference: ImageRef = label.parse().ok()?;
        if !reference.name().is_iso() {
            return None;
        }
        let image = self.host.plan_host().image(&reference).ok()?;
        let source_size = *self.offer.cd_sizes.get(label)?;
        if image.size == source_size { Some(image) } else { None }
    }

    fn place_disks(&mut self, disks: &mut [Disk]) -> Result<()> {
        for disk in disks {
            self.place_disk(disk)?;
        }
        Ok(())
    }

    /// Decides whether a disk is shared or copied, and gives it its volume on the target.
    fn place_disk(&mut self, disk: &mut Disk) -> Result<()> {
        let Offer { spec, .. } = self.offer;
        let name = disk.name();
        let is_valid = disk.index < DISKS_MAX
            && spec.disks.iter().filter(|other| other.index == disk.index).count() == 1
            && disk.has_valid_settings();
        if !is_valid {
            fail!(Refused, "{name} has settings that the target does not accept");
        }
        let size = disk.chain.size;
        let limit = self.host.plan_host().limits().disk;
        if size > limit {
            fail!(Refused, "{name} has {size}, and the target allows disks of {limit}");
        }

        let source_storage = disk.chain.volume.storage();
        let Some(storage) = self.offer.storage.as_deref().or(source_storage).map(str::to_owned)
        else {
            fail!(Refused, "{name} is on no storage: choose one with --storage");
        };
        let volume = self.host.disk_volume(&storage, &spec.id, disk.index)?;
        if source_storage == Some(&storage) && self.host.sees_probe(&storage) {
            // An adopted disk has another name, and is copied to the usual one.
            let shared = volume.alternatives().find_map(|usual| usual.shared_chain(&disk.chain));
            if let Some(chain) = shared {
                return self.share_disk(disk, chain, &storage);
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

    /// Keeps a disk on a storage that both nodes share. `chain` is its chain on the target.
    fn share_disk(&mut self, disk: &mut Disk, chain: Chain, storage: &str) -> Result<()> {
        let name = disk.name();
        if !disk.chain.bases.iter().all(|base| is_plain_path(&base.file.file)) {
            fail!(Refused, "{name} has settings that the target does not accept");
        }

        disk.chain = chain;
        self.host.verify(&disk.chain)?;

        let source_user = self.offer.qemu_user;
        let target_user = self.host.plan_host().capabilities().qemu_user.uid;
        if self.is_live() && source_user != target_user {
            fail!(
                Refused,
                "QEMU runs as the user {there} on the source and as {here} on the target, so only \
                 one can open {name}: migrate the VM while it is stopped",
                there = source_user,
                here = target_user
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

    /// Plans a full copy of a disk to a new volume, and counts the space that the copy needs.
    fn copy_disk(&mut self, disk: &mut Disk, storage: &str) -> Result<()> {
        let Offer { spec, running, allocated, .. } = self.offer;
        let name = disk.name();
        let volume = self.host.plan_host().new_volume(storage, &spec.id, disk.index)?;
        let size = disk.chain.size;
        let Capacity { free, granularity } = self.host.capacity(&volume)?;

        let is_mirrored =
            running.as_ref().is_some_and(|running| has_attached_disk(running, disk.index));
        if is_mirrored && !size.0.is_multiple_of(granularity) {
            let rounded = size.0.next_multiple_of(granularity);
            let granularity = ByteSize(granularity);
            fail!(
                Refused,
                "{storage} rounds volumes up to {granularity}, and a running VM's disk cannot \
                 change its size: grow {name} to {}, or migrate the VM while it is stopped",
                ByteSize(rounded)
            );
        }

        let is_fully_allocated = match volume.capabilities().allocation {
            Allocation::Sparse => false,
            // A mirror writes the zeros too.
            Allocation::Thin => is_mirrored,
            Allocation::Thick => true,
        };
        let bytes = match allocated.get(&disk.index) {
            Some(&allocated_bytes) if !is_fully_allocated => size.0.min(allocated_bytes),
            _ => size.0,
        };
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

        let format = volume.capabilities().format;
        disk.chain = Chain { volume, format, size, bases: Vec::new() };
        self.copied.insert(disk.index);
        Ok(())
    }
}
