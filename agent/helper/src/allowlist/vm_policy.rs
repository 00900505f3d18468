//! The tables of the allowlist about VMs and containers: their storages, bridges, limits, backups
//! and failover.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerage_guest::vm::passthrough::{DeviceMappings, DeviceName};
use peerage_guest::vm::{ByteSize, VmError, VmErrorKind};
use peerage_inventory::Kind;
use serde::{Deserialize, Deserializer};

/// The `[vms]` table. In its lists, `*` matches any text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedVms {
    /// The directories and volume groups of storages. Not their IDs, which any member can assign.
    pub storages: Vec<String>,
    /// The vnets and bridges that peerage has created.
    pub networks: Vec<String>,
    /// The host's other bridges.
    pub bridges: Vec<String>,
    /// The most memory of one VM.
    #[serde(deserialize_with = "deserialize_size")]
    pub max_memory: Option<ByteSize>,
    /// The most cores of one VM.
    pub max_cores: Option<u32>,
    /// The largest disk or image.
    #[serde(deserialize_with = "deserialize_size")]
    pub max_disk: Option<ByteSize>,
    /// The most VMs.
    pub max_vms: Option<usize>,
    /// Whether images may be downloaded from loopback and link-local addresses.
    pub local_downloads: bool,
}

impl AllowedVms {
    /// Returns what containers may use on a host that has no `[vms]` table.
    pub(crate) fn for_containers() -> Self {
        Self { storages: vec!["*".to_owned()], networks: vec!["*".to_owned()], ..Self::default() }
    }
}

/// The `[containers]` table. Their storages, bridges and limits are those of `[vms]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedContainers {
    /// Whether containers may run containers, which shows them more of the host's /proc and /sys.
    pub nesting: bool,
    /// The directories of the host that containers may see, with their subdirectories.
    pub directories: Vec<String>,
}

/// The `[backups]` table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedBackups {
    /// The directories of the storages for backups. `*` matches any text.
    pub storages: Vec<String>,
    /// The directory for what a running VM overwrites during its backup.
    pub scratch: Option<PathBuf>,
    /// After how many seconds without progress a storage counts as hung.
    pub stall_timeout: Option<NonZeroU32>,
}

/// The `[failover]` table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AllowedFailover {
    /// sanlock's `io_timeout` in seconds, for a storage on which this host turns failover on first.
    pub io_timeout: Option<u16>,
    /// The types of file systems that may hold leases, although fencing is not tested on them.
    pub untested_file_systems: Vec<String>,
}

/// All that the allowlist says about VMs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VmPolicy {
    /// The `[vms]` table.
    pub vms: AllowedVms,
    /// Whether `vms` only has the defaults for containers, because VMs are not allowed.
    pub forbids_vms: bool,
    /// The `[containers]` table, without which this host has no containers.
    pub containers: Option<AllowedContainers>,
    /// The `[backups]` table.
    pub backups: AllowedBackups,
    /// The `[failover]` table, without which this host takes no lease.
    pub failover: Option<AllowedFailover>,
    /// The `[device.NAME]` tables.
    pub devices: DeviceMappings,
    /// The directories in which `[storage]` allows storages.
    pub folders: Vec<PathBuf>,
    /// The storage types that `[storage]` allows.
    pub types: Vec<String>,
}

impl VmPolicy {
    /// Checks that the host allows VMs.
    ///
    /// # Errors
    /// How root allows them.
    pub fn check_vms_allowed(&self) -> Result<(), VmError> {
        if self.forbids_vms {
            return Err(VmErrorKind::NotAllowed.error(
                "the host does not allow VMs and images: run `peerage setup` there as root, or only \
                 `peerage helper allow vms`",
            ));
        }
        Ok(())
    }

    /// Checks that the host allows containers.
    ///
    /// # Errors
    /// How root allows them.
    pub fn check_containers_allowed(&self) -> Result<(), VmError> {
        if self.containers.is_none() {
            return Err(VmErrorKind::NotAllowed.error(
                "the host does not allow containers: run `peerage setup --containers` there as root, \
                 or only `peerage helper allow containers`",
            ));
        }
        Ok(())
    }

    /// Returns the names of the devices that a kind of guest can have.
    pub fn device_names(&self, kind: Kind) -> Vec<DeviceName> {
        let devices = self.devices.iter().filter(|(_, device)| device.kind().guest_kind() == kind);
        devices.map(|(name, _)| name.clone()).collect()
    }

    /// Returns how long a backup or a copy of a disk may make no progress.
    pub fn stall_timeout(&self) -> Duration {
        const DEFAULT_S: u32 = 300;
        let seconds = self.backups.stall_timeout.map_or(DEFAULT_S, NonZeroU32::get);
        Duration::from_secs(seconds.into())
    }
}

fn deserialize_size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteSize>, D::Error> {
    let text = String::deserialize(from)?;
    let size = text.parse::<ByteSize>().map_err(serde::de::Error::custom)?;
    Ok(Some(size))
}

/// Returns what root must install on the host at `root` before it can run VMs.
pub(crate) fn missing_packages(root: &Path) -> Option<&'static str> {
    let can_run = has_any(root, &["usr/sbin/libvirtd", "usr/sbin/virtqemud"])
        && has_any(root, &["usr/bin/qemu-system-x86_64", "usr/libexec/qemu-kvm"])
        && has_any(root, &["usr/bin/qemu-img"]);
    let can_run_windows = has_any(root, &["usr/share/OVMF", "usr/share/edk2"])
        && has_any(root, &["usr/bin/swtpm_setup"]);
    let uses_dnf = has_any(root, &["usr/bin/dnf"]);

    if !can_run && uses_dnf {
        Some(
            "install libvirt and QEMU with `dnf install libvirt-daemon-kvm qemu-img edk2-ovmf \
             swtpm-tools`",
        )
    } else if !can_run {
        Some(
            "install libvirt and QEMU with `apt install libvirt-daemon-system qemu-system-x86 \
             qemu-utils ovmf swtpm-tools`",
        )
    } else if !can_run_windows {
        Some("for UEFI and Windows guests, install the packages ovmf (edk2-ovmf) and swtpm-tools")
    } else {
        None
    }
}

/// Returns whether the host at `root` has Incus or LXD.
pub(crate) fn has_container_engine(root: &Path) -> bool {
    // Ubuntu's `lxd-installer` has a script of that name, which installs the snap when it is run.
    let has_stub = has_any(root, &["usr/lib/systemd/system/lxd-installer.socket"]);
    has_any(root, &["usr/bin/incus", "usr/bin/lxd", "snap/bin/lxd"])
        || (!has_stub && has_any(root, &["usr/sbin/lxd"]))
}

/// Returns whether one of these paths exists on the host at `root`.
pub(crate) fn has_any(root: &Path, paths: &[&str]) -> bool {
    paths.iter().any(|path| root.join(path).exists())
}
