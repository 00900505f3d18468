//! A plan, and the steps that creating, changing and cloning have in common.
//!
//! Each operation starts a [`Draft`] from a spec, the stored description of a VM. It edits the
//! draft step by step, and finishes it into a [`Plan`]. Nothing on the host changes until that plan
//! is carried out. `disks.rs`, `cds.rs`, `nics.rs` and `machine.rs` have the steps for the hardware.

use peerage_guest::vm::{DiskOptions, NicOptions};

use super::host::PlanHost;
use crate::spec::{Chain, FirmwareFile, PciAddress, VmSpec};
use crate::storage::VolumeId;
use crate::{Result, fail_at};

/// The warning for a VM that does not use KVM.
pub const EMULATION_WARNING: &str = "the VM is emulated and slow: on a node that has KVM, turn that \
    on with `peerage guest set --kvm true`";

/// What a new volume starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fill {
    /// Nothing of its own: zeros, or the data of its backing files.
    Empty,
    /// A copy of this data.
    Copy(Chain),
    /// A copy of a disk that another node sends.
    Remote {
        /// The name of that disk.
        export: String,
        /// The space that the copy needs.
        bytes: u64,
    },
    /// Zeros, over which the operation then copies this many bytes itself.
    Deferred(u64),
    /// A snapshot of this volume, which is in the same part of the storage as the new one.
    Snapshot(VolumeId),
}

/// The spec that an operation leads to.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The spec.
    pub spec: VmSpec,
    /// The volumes to create, by the index of their disk.
    pub fills: Vec<(u8, Fill)>,
    /// What the user should know.
    pub warnings: Vec<String>,
}

/// A plan in the making.
pub(super) struct Draft<'h> {
    pub(super) host: &'h dyn PlanHost,
    pub(super) spec: VmSpec,
    pub(super) warnings: Vec<String>,
    pub(super) fills: Vec<(u8, Fill)>,
    /// The PCI addresses that the request names, which no other device may be given.
    pub(super) requested_addresses: Vec<PciAddress>,
}

impl<'h> Draft<'h> {
    pub(super) fn new(host: &'h dyn PlanHost, spec: VmSpec) -> Self {
        Self {
            host,
            spec,
            fills: Vec::new(),
            warnings: Vec::new(),
            requested_addresses: Vec::new(),
        }
    }

    /// Keeps the addresses that the user has chosen for these devices free until they are added.
    pub(super) fn reserve_addresses<'o>(
        &mut self,
        disks: impl IntoIterator<Item = &'o DiskOptions>,
        nics: impl IntoIterator<Item = &'o NicOptions>,
    ) {
        let of_disks = disks.into_iter().filter_map(|disk| disk.address);
        let of_nics = nics.into_iter().filter_map(|nic| nic.address);
        self.requested_addresses.extend(of_disks.chain(of_nics).map(|address| address.0));
    }

    pub(super) fn has_requested_addresses(&self) -> bool {
        !self.requested_addresses.is_empty()
    }

    /// Returns a free address for the network card or the disk at this position.
    pub(super) fn unused_pci_address(&self, position: u8) -> Option<PciAddress> {
        self.spec.unused_pci_address(position, &self.requested_addresses)
    }

    /// Sorts the devices by index, and checks that the hardware fits together.
    pub(super) fn finish(self) -> Result<Plan> {
        let Self { host, mut spec, fills, warnings, .. } = self;
        spec.platform.choose_io_threads(host.capabilities());
        spec.platform.settings.io_thread_count = None;
        spec.remove_overridden_quirks();
        spec.disks.sort_by_key(|disk| disk.index);
        spec.nics.sort_by_key(|nic| nic.index);
        for nic in &spec.nics {
            let uses = spec.nics.iter().filter(|other| other.mac == nic.mac).count();
            if uses > 1 {
                fail_at!("mac", Invalid, "two network cards have the MAC address {}", nic.mac);
            }
        }
        spec.check_hardware()?;
        Ok(Plan { spec, fills, warnings })
    }

    /// Sets the path of the file with the UEFI variables, which is named after the VM's UUID.
    /// libvirt would name the file after the VM, and a later VM can have the same name.
    pub(super) fn assign_nvram_path(&mut self) {
        let format = self.spec.platform.nvram.take().and_then(|nvram| nvram.format);
        let path = format!("{}/{}_VARS.fd", self.host.nvram_dir(), self.spec.id);
        self.spec.platform.nvram = Some(FirmwareFile { path, format });
    }
}
