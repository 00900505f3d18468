//! The format numbers of stored data: a VM's record, the other files of the state directory, and
//! the manifest of a backup.
//!
//! A reader refuses a format that it does not know, but silently drops unknown fields. So a value
//! gets a new format exactly when an earlier release would lose something by reading it. All other
//! values keep the old number, and stay usable on nodes that are not upgraded yet.

use peerage_guest::vm::hardware::FIRST_REVISION;

use crate::cloud_init::CloudInit;
use crate::models::{CpuModel, DiskBus};
use crate::settings::is_default;
use crate::spec::{Disk, FIRST_FURTHER_DISK, VmSpec, Volume};

/// The format that release 0.3 reads and writes.
pub const FIRST_FORMAT: u32 = 1;

/// The format that adds the history of changes to the cloud-init settings.
pub const CLOUD_INIT_HISTORY_FORMAT: u32 = 2;

/// The format that adds hardware revisions, all hardware that 0.3 could not describe, and the start
/// order.
pub const HARDWARE_FORMAT: u32 = 3;

/// The format that adds failover. It keeps a node that cannot hold leases from starting such a VM.
pub const FAILOVER_FORMAT: u32 = 4;

/// The format that adds volumes of ZFS and RBD, and the work on the snapshots of storages.
pub const VOLUMES_FORMAT: u32 = 5;

/// The format that adds containers.
pub const CONTAINER_FORMAT: u32 = 6;

/// The format that adds containers with high IDs, and the changes of a login that only the boothook makes.
pub const OWNERS_FORMAT: u32 = 7;

/// The format that adds failover from a replica.
pub const REPLICA_FAILOVER_FORMAT: u32 = 8;

/// The format that adds the firewall, the devices of containers, and further disks. It keeps a filtered
/// guest from a node that would leave it open.
pub const FIREWALL_FORMAT: u32 = 9;

/// The most SATA controllers that a VM has in an earlier format.
const FIRST_SATA_CONTROLLERS: u8 = 3;

/// The newest format that this version reads.
pub const NEWEST_FORMAT: u32 = 9;

/// A value that is stored with a format number.
pub trait Stored {
    /// Returns the lowest format that holds all of this value.
    fn lowest_format(&self) -> u32;
}

impl Stored for VmSpec {
    fn lowest_format(&self) -> u32 {
        if !self.firewall.is_default()
            || lowest_format_of(&self.disks) == FIREWALL_FORMAT
            || self.controller_count(&DiskBus::Sata, &self.disks) > FIRST_SATA_CONTROLLERS
        {
            return FIREWALL_FORMAT;
        }
        if self.replica_failover().is_some() {
            return REPLICA_FAILOVER_FORMAT;
        }
        if lowest_format_of(&self.cloud_init) == OWNERS_FORMAT {
            return OWNERS_FORMAT;
        }
        if lowest_format_of(&self.disks) == VOLUMES_FORMAT {
            return VOLUMES_FORMAT;
        }
        if self.failover.is_some() {
            return FAILOVER_FORMAT;
        }
        if self.has_new_hardware() || !self.startup.is_empty() {
            return HARDWARE_FORMAT;
        }
        lowest_format_of(&self.disks).max(lowest_format_of(&self.cloud_init))
    }
}

impl VmSpec {
    /// Returns whether it has hardware that release 0.3 cannot describe.
    pub(crate) fn has_new_hardware(&self) -> bool {
        let platform = &self.platform;
        platform.revision != FIRST_REVISION
            || !is_default(&platform.settings)
            || matches!(platform.cpu, CpuModel::Level(_) | CpuModel::Maximum)
            || self.cd_port.is_some()
            || !self.further_cds.is_empty()
            || !self.devices.is_empty()
            || self.nics.iter().any(|nic| nic.queues.is_some())
            || lowest_format_of(&self.disks) >= HARDWARE_FORMAT
    }
}

impl Stored for CloudInit {
    fn lowest_format(&self) -> u32 {
        if self.has_boothook_login_change() {
            return OWNERS_FORMAT;
        }
        if self.has_history() { CLOUD_INIT_HISTORY_FORMAT } else { FIRST_FORMAT }
    }
}

impl Stored for Disk {
    fn lowest_format(&self) -> u32 {
        let has_new_hardware = self.bus == DiskBus::Ide || !is_default(&self.settings);
        match self.chain.volume {
            _ if self.index >= FIRST_FURTHER_DISK => FIREWALL_FORMAT,
            Volume::Zvol(_) | Volume::Rbd(_) => VOLUMES_FORMAT,
            Volume::File(_) | Volume::Logical(_) if has_new_hardware => HARDWARE_FORMAT,
            Volume::File(_) | Volume::Logical(_) => FIRST_FORMAT,
        }
    }
}

/// Returns the lowest format that holds all of these values.
pub fn lowest_format_of<'v, T: Stored + 'v>(values: impl IntoIterator<Item = &'v T>) -> u32 {
    values.into_iter().map(T::lowest_format).max().unwrap_or(FIRST_FORMAT)
}
