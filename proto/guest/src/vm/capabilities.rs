//! What each kind of managed guest can do.
//!
//! Code above the worker's back ends reads this table, instead of asking whether a guest is a VM or
//! a container. A new rule that differs between the kinds gets a field here, so that it is decided
//! for both.

use std::time::Duration;

use peerage_inventory::{Engine, Kind};

use super::names::VmId;
use super::storage::StorageUse;

/// The abilities and needs of one kind of guest.
#[derive(Debug)]
pub struct Capabilities {
    /// The engine that runs it.
    pub engine: Engine,
    /// What a storage must allow to hold its disks.
    pub disk_use: StorageUse,
    /// What a storage must allow to hold the images that it is created from.
    pub image_use: StorageUse,
    /// The user that it is entered as, if peerage itself writes the login. Otherwise cloud-init
    /// does, and the user and the user-data can be chosen.
    pub fixed_user: Option<&'static str>,
    /// How long it may take until it accepts a login.
    pub boot_timeout: Duration,
    /// Whether it has a CPU model, firmware, CD drives and several disks.
    pub has_virtual_hardware: bool,
    /// Whether directories of the host can be mounted in it.
    pub has_host_mounts: bool,
    /// Whether a disk can depend on that of a template or on an image.
    pub has_linked_clones: bool,
    /// Whether its pending changes can be reverted.
    pub can_revert: bool,
    /// Whether another node can restart it automatically.
    pub has_failover: bool,
    /// Whether it keeps running during a migration. Otherwise the migration restarts it.
    pub migrates_live: bool,
    /// Whether a backup may pause it.
    pub pauses_for_backup: bool,
    /// Whether the agent repeats a start at boot that has failed.
    pub retries_start_at_boot: bool,
    /// Whether its engine may list it late after a boot. A listing without it then proves nothing.
    pub is_listed_late: bool,
    /// Whether a migration that ends early can leave work that only a recovery finds.
    pub needs_recovery_after_migration: bool,
}

const VM: Capabilities = Capabilities {
    engine: Engine::Libvirt,
    disk_use: StorageUse::Disks,
    image_use: StorageUse::DiskImages,
    fixed_user: None,
    // An emulated guest on a busy host needs several minutes.
    boot_timeout: Duration::from_mins(15),
    has_virtual_hardware: true,
    has_host_mounts: false,
    has_linked_clones: true,
    can_revert: true,
    has_failover: true,
    migrates_live: true,
    pauses_for_backup: false,
    retries_start_at_boot: true,
    is_listed_late: false,
    needs_recovery_after_migration: false,
};

const CONTAINER: Capabilities = Capabilities {
    engine: Engine::Incus,
    disk_use: StorageUse::Containers,
    image_use: StorageUse::ContainerImages,
    fixed_user: Some("root"),
    // A container boots in seconds, and many of its images have no SSH server.
    boot_timeout: Duration::from_mins(2),
    has_virtual_hardware: false,
    has_host_mounts: true,
    has_linked_clones: false,
    can_revert: false,
    has_failover: false,
    migrates_live: false,
    pauses_for_backup: true,
    retries_start_at_boot: false,
    is_listed_late: true,
    needs_recovery_after_migration: true,
};

impl Capabilities {
    /// Returns the capabilities of a kind of guest.
    pub const fn of(kind: Kind) -> &'static Self {
        match kind {
            Kind::Vm => &VM,
            Kind::Container => &CONTAINER,
        }
    }

    /// Returns whether cloud-init applies the guest's login and addresses.
    pub const fn has_cloud_init(&self) -> bool {
        self.fixed_user.is_none()
    }
}

impl VmId {
    /// Returns the capabilities of the guest that has this UUID.
    pub fn capabilities(&self) -> &'static Capabilities {
        Capabilities::of(self.kind())
    }
}
