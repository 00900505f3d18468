//! Checks, on the target of a migration, the CPU, machine, memory, network cards and CD of the
//! offered VM.
//!
//! To *localize* a part is to check it, and to replace the source's paths in it with the target's.
//! The *offer* is the source's description of the VM. `plan_host()` has the target's capabilities
//! and limits, which are the same as for a new VM.

use peerage_guest::vm::options::VLAN_TAGS;
use peerage_guest::vm::{ByteSize, CheckKind, Firmware, ImageRef, MigrationCheck, VmId};
use peerage_inventory::mac;

use super::checklist::Checklist;
use super::cpu::{check_host_cpu, check_vendor, has_all_flags};
use super::inputs::{ArrivalHost, Offer};
use crate::models::CpuModel;
use crate::passthrough::{HostDevice, check_kind};
use crate::paths::is_firmware_path;
use crate::plan::{ImageFile, NICS_MAX, PlanHost, bridge_of};
use crate::spec::{CDROM, CdDrive, DEFAULT_MTU, FileRef, FirmwareFile, Nic, Platform, VmSpec};
use crate::{Result, fail};

/// Which hardware of a VM a spec describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hardware {
    /// The hardware that the VM has when it arrives.
    OnArrival,
    /// The hardware that a running VM gets at its next start, which includes the pending changes.
    AtNextStart,
}

/// Localizes all of `spec` but its disks, and adds the results to `checks`.
pub(super) fn localize_hardware(
    host: &dyn ArrivalHost,
    offer: &Offer,
    spec: &mut VmSpec,
    hardware: Hardware,
    checks: &mut Checklist,
) {
    let mut checker = HardwareChecker { host, offer, hardware, checks };

    // Every check runs, even after an error. The errors are listed after the other findings.
    let mut results = vec![
        (CheckKind::Cpu, checker.check_cpu(&spec.platform)),
        (CheckKind::Machine, check_settings(spec)),
        (CheckKind::Machine, checker.localize_machine(&spec.id, &mut spec.platform)),
        (CheckKind::Memory, checker.check_memory(spec.platform.memory)),
        (CheckKind::Network, spec.nics.iter().try_for_each(|nic| checker.check_nic(nic))),
    ];
    for device in &spec.devices {
        results.push((CheckKind::Machine, checker.check_device(device)));
    }
    let names: Vec<String> = spec.cd_drives().iter().map(CdDrive::name).collect();
    for (name, cd) in names.iter().zip(spec.cd_contents()) {
        results.push((CheckKind::Cd, checker.localize_cd(name, cd)));
    }
    for (kind, result) in results {
        if let Err(why) = result {
            checks.push(kind.failed_with(&why));
        }
    }
}

fn check_settings(spec: &VmSpec) -> Result<()> {
    let are_disks_valid = spec.disks.iter().all(|disk| disk.has_valid_settings());
    if !are_disks_valid || spec.check_hardware().is_err() {
        fail!(Refused, "{name} has settings that the target does not accept", name = spec.name);
    }
    Ok(())
}

/// Checks one spec. A check returns an error if the target cannot provide the part at all, and
/// otherwise passes its finding to [`Self::report_if_on_arrival`].
struct HardwareChecker<'a> {
    host: &'a dyn ArrivalHost,
    offer: &'a Offer,
    hardware: Hardware,
    checks: &'a mut Checklist,
}

impl HardwareChecker<'_> {
    /// Adds a finding to the checklist, unless it is about the hardware at the next start. For that
    /// hardware, users see only the errors.
    fn report_if_on_arrival(&mut self, check: MigrationCheck) {
        if self.hardware == Hardware::OnArrival {
            self.checks.push(check);
        }
    }

    /// Returns whether a guest runs on this hardware during the migration.
    fn is_live(&self) -> bool {
        self.offer.is_live() && self.hardware == Hardware::OnArrival
    }

    fn check_cpu(&mut self, platform: &Platform) -> Result<()> {
        let Platform { cpu, cores, kvm, .. } = platform;
        let capabilities = self.host.plan_host().capabilities();
        let limit = self.host.plan_host().limits().cores;
        if *kvm && !capabilities.kvm {
            fail!(
                Refused,
                "the VM uses KVM, which the target does not have: enable virtualization in its \
                 firmware, choose another node, or stop the VM and run `peerage guest set --kvm \
                 false`"
            );
        }
        if !(1..=limit).contains(cores) {
            fail!(
                Refused,
                "the VM has {cores} cores, and the target allows {limit}: give it fewer, or choose \
                 another node"
            );
        }

        let source = &self.offer.processor;
        let target = &capabilities.processor;
        let is_live = self.is_live();
        if is_live && cpu.depends_on_host() {
            self.checks.push(check_host_cpu(cpu, source, target));
            return Ok(());
        }
        if is_live
            && *kvm
            && let Some(warning) = check_vendor(source, target)
        {
            self.checks.push(warning);
        }

        // A running host-model is a named model, which may be usable only without some of its flags.
        let runs_on_equal_host =
            is_live && matches!(cpu, CpuModel::Named(_)) && has_all_flags(source, target);
        let is_of_host_model = runs_on_equal_host && !platform.settings.cpu_flags.is_empty();
        if !cpu.depends_on_host() && !capabilities.can_run(cpu) && !is_of_host_model {
            fail!(
                Refused,
                "the target cannot run the CPU model {cpu}: choose an older one with `peerage \
                 guest set --cpu`"
            );
        }
        let message = format!("the target can run the CPU model {cpu}");
        self.report_if_on_arrival(CheckKind::Cpu.ok(message));
        Ok(())
    }

    /// Checks the machine type, the TPM and the firmware, and sets the path of the UEFI variables.
    fn localize_machine(&mut self, id: &VmId, platform: &mut Platform) -> Result<()> {
        let capabilities = self.host.plan_host().capabilities();
        let machine = platform.machine.clone();
        platform.check_migration_target(capabilities)?;
        platform.choose_io_threads(capabilities);
        if platform.settings.spice_port.take().is_some() {
            self.report_if_on_arrival(CheckKind::Machine.warning(
                "SPICE will listen on no port on the target, because only its root can open one",
            ));
        }

        if platform.firmware == Firmware::Bios {
            platform.clear_firmware_files();
        } else {
            self.localize_uefi(id, platform)?;
        }
        if let Some(format) = platform.unsupported_firmware_format() {
            fail!(Refused, "the VM's firmware has the unsupported format {format:?}");
        }
        let message = format!("the target has the machine type {machine}");
        self.report_if_on_arrival(CheckKind::Machine.ok(message));
        Ok(())
    }

    /// Checks that the target has the VM's UEFI build, and sets the path of the UEFI variables.
    fn localize_uefi(&self, id: &VmId, platform: &mut Platform) -> Result<()> {
        if !self.host.plan_host().capabilities().uefi {
            fail!(Refused, "the target has no UEFI firmware: install the package ovmf (edk2-ovmf)");
        }
        for path in platform.firmware_paths() {
            if !is_firmware_path(path) || !self.host.plan_host().has_file(path) {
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
        Ok(())
    }

    /// Checks that the target has a device of the same name. The source has checked the privilege.
    fn check_device(&mut self, device: &HostDevice) -> Result<()> {
        let name = &device.name;
        if self.is_live() {
            fail!(
                Refused,
                "the VM runs with the device {name}, so it moves only while it is stopped"
            );
        }
        let devices = self.host.plan_host().devices()?;
        if !devices.mappings.contains_key(name) {
            fail!(
                NotAllowed,
                "the target has no device named {name}: as root there, name one with `peerage \
                 device add {name} ADDRESS`"
            );
        }
        let (mapping, problem) = devices.look_up(name)?;
        check_kind(device, mapping)?;
        self.report_if_on_arrival(match problem {
            Some(problem) => CheckKind::Machine.warning(problem),
            None => CheckKind::Machine.ok(format!("the target has a device named {name}")),
        });
        Ok(())
    }

    fn check_memory(&mut self, memory: ByteSize) -> Result<()> {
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
        let check = if memory <= free {
            CheckKind::Memory.ok(message)
        } else if self.is_live() {
            CheckKind::Memory.failed(message)
        } else {
            CheckKind::Memory.warning(message)
        };
        self.report_if_on_arrival(check);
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

        let bridge = bridge_of(self.host.plan_host(), nic)?;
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

        let check = if nic.is_libvirt_network {
            CheckKind::Network.warning(format!(
                "each host has its own libvirt network {network}, so {name} may get another \
                 address, and its connections may end"
            ))
        } else if self.host.has_uplink(network) {
            CheckKind::Network.ok(format!("the target has {network}, with an MTU of {available}"))
        } else {
            CheckKind::Network.warning(format!(
                "{network} has no uplink on the target, so {name} will not reach the guests that \
                 it leaves behind, and its connections will end"
            ))
        };
        self.report_if_on_arrival(check);
        Ok(())
    }

    /// Replaces the source's CD image with the target's. If the target has none, empties the drive
    /// and fails.
    fn localize_cd(&mut self, drive: &str, cd: &mut Option<FileRef>) -> Result<()> {
        let Some(source_image) = cd.take() else {
            if drive == CDROM {
                self.report_if_on_arrival(CheckKind::Cd.ok("the CD drive is empty"));
            }
            return Ok(());
        };
        let label = source_image.label();
        let image = find_cd_image(self.host.plan_host(), &label);
        let source_size = self.offer.cd_sizes.get(&label);
        let Some(image) = image.filter(|image| source_size == Some(&image.size)) else {
            if drive != CDROM {
                fail!(
                    Refused,
                    "the source and the target do not have the same CD image {label}: add it, or \
                     eject it with `peerage guest set --set-cd {drive}=none`"
                );
            }
            fail!(
                Refused,
                "the source and the target do not have the same CD image {label}: add it, or eject \
                 it with `peerage guest set --iso none`"
            );
        };
        *cd = Some(image.file);
        self.report_if_on_arrival(CheckKind::Cd.ok(format!("the target has the CD image {label}")));
        Ok(())
    }
}

/// Returns the host's CD image with this label.
pub(super) fn find_cd_image(host: &dyn PlanHost, label: &str) -> Option<ImageFile> {
    let reference: ImageRef = label.parse().ok()?;
    if !reference.name().is_iso() {
        return None;
    }
    host.image(&reference).ok()
}
