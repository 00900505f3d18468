//! The manifest of a backup. Its JSON is a stored format, which other clusters read too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use peerage_guest::vm::{BackupName, BackupOrigin, SignedIdentity, VmId};
use serde::{Deserialize, Serialize};

use crate::container::ContainerSpec;
use crate::format::Stored;
use crate::spec::{DISKS_MAX, Disk, VmSpec};
use crate::{Result, fail};

/// What a backup contains. It is written last, so a backup without one is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The [oldest version of the format](Stored::lowest_format) that can express this manifest.
    pub format: u32,
    /// Where and how it was made.
    #[serde(flatten)]
    pub origin: BackupOrigin,
    /// The time of the job run for which the backup was made.
    pub run_ms: Option<u64>,
    /// Exceeds the numbers of the backups that the VM had on this storage before. Unlike the time,
    /// it does not depend on a clock. 0.3 does not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The dirty bitmap in the VM's disks that records the writes since this backup.
    pub bitmap: Option<String>,
    /// What was backed up.
    #[serde(flatten)]
    pub guest: SavedGuest,
    /// What the cluster knew of the guest. 0.4 neither writes nor reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<SignedIdentity>,
    /// The indexes of the VM's disks that were excluded from backups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub excluded_disks: BTreeSet<u8>,
    /// The other files in its directory.
    pub files: BTreeMap<String, BackupFile>,
}

/// The guest in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SavedGuest {
    /// A VM, with only the disks that are in the backup.
    #[serde(rename = "spec")]
    Vm(Box<VmSpec>),
    /// A container, whose files are in [`ROOTFS_FILE`].
    #[serde(rename = "container")]
    Container(Box<SavedContainer>),
}

/// A container in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedContainer {
    /// Its spec.
    pub spec: ContainerSpec,
    /// The space that its files take, in bytes.
    pub used_bytes: u64,
}

/// The file with a container's root file system.
pub const ROOTFS_FILE: &str = "rootfs.tar.zst";

/// The file with a VM's UEFI variables.
pub const NVRAM_FILE: &str = "nvram.fd";
/// The file with the state of a VM's TPM.
pub const TPM_FILE: &str = "tpm2-00.permall";

impl SavedGuest {
    /// Returns its UUID.
    pub fn id(&self) -> &VmId {
        match self {
            Self::Vm(spec) => &spec.id,
            Self::Container(saved) => &saved.spec.id,
        }
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        match self {
            Self::Vm(spec) => &spec.name,
            Self::Container(saved) => &saved.spec.name,
        }
    }

    /// Returns the disks of a VM.
    pub fn disks(&self) -> &[Disk] {
        match self {
            Self::Vm(spec) => &spec.disks,
            Self::Container(_) => &[],
        }
    }

    /// Returns the names of the files that its backup must have.
    pub fn required_files(&self) -> Vec<String> {
        match self {
            Self::Vm(spec) => spec.disks.iter().map(disk_file).collect(),
            Self::Container(_) => vec![ROOTFS_FILE.to_owned()],
        }
    }
}

impl Stored for Manifest {
    fn lowest_format(&self) -> u32 {
        match &self.guest {
            SavedGuest::Vm(spec) => spec.lowest_format(),
            SavedGuest::Container(saved) => saved.spec.lowest_format(),
        }
    }
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// Its length.
    pub bytes: u64,
    /// Its checksum, in hex.
    pub blake3: String,
}

/// Returns the names that a manifest can list.
pub fn data_files() -> impl Iterator<Item = String> {
    let disks = (0..DISKS_MAX).map(|index| format!("disk{index}.qcow2"));
    disks.chain([NVRAM_FILE, TPM_FILE, ROOTFS_FILE].map(str::to_owned))
}

/// Returns the name of a disk's file.
pub fn disk_file(disk: &Disk) -> String {
    format!("{}.qcow2", disk.name())
}

/// Returns the name of a new backup, such as `2027-01-31T020000Z-1a2b3c4d`. It consists of the time
/// and the start of the cluster's ID.
///
/// # Errors
/// The cluster's ID is not valid.
pub fn backup_name(cluster: &str, time_ms: u64) -> Result<BackupName> {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms));
    let text = format!("{time}-{cluster:.8}").replace(':', "");
    match text.parse() {
        Ok(name) => Ok(name),
        Err(why) => fail!(Invalid, "{why}"),
    }
}
