//! The VMs that peerage manages: what users ask for, what they are shown, and the protocol between
//! the agent and the helper's worker process.
//!
//! No request names a file, a device or any XML. The worker derives those from a spec that only
//! root can write.

pub mod addresses;
pub mod architecture;
mod backup;
mod capabilities;
pub mod catalog;
pub mod container;
mod details;
mod difference;
mod error;
pub mod failover;
pub mod fields;
pub mod files;
pub mod hardware;
pub mod health;
pub mod import;
pub mod mac;
mod migration;
mod names;
pub mod options;
pub mod passthrough;
mod protocol;
mod size;
pub mod snapshot;
pub mod ssh_keys;
mod startup;
mod storage;

pub use backup::{
    BackupOrder, BackupOrigin, BackupRef, BackupReport, BackupRequest, Consistency, DiskRestore,
    JobOrder, RestoreOptions, SignedIdentity, VmBackup,
};
pub use capabilities::Capabilities;
pub use details::{
    CdDetails, CloudInitDetails, DiskDetails, Image, ImageFormat, NicDetails, PendingChange,
    TEMPLATE_STATUS, VmDetails, VmHost, VmResult,
};
pub use difference::{Difference, printable};
pub use error::{VmError, VmErrorKind};
pub use hardware::{Firmware, OsType};
pub use migration::{
    CheckKind, CheckResult, DataChannel, Departure, HandoverInput, MigrationCheck, MigrationChecks,
    MigrationId, MigrationInput, MigrationPhase, MigrationState, Resolution,
};
pub use names::{
    BackupName, ImageName, ImageRef, NameError, SnapshotName, VmId, VmName, is_domain_name,
};
pub use options::{CloneOptions, CloudInitOptions, CloudInitSetting, VmChanges, VmOptions};
pub use protocol::{
    BootVerdict, ExpectedImage, FRAME_BYTES_MAX, VmContext, VmEvent, VmOutcome, VmRequest,
};
pub use size::{ByteSize, ParseSizeError};
pub use startup::{ParseStartupError, Startup};
pub use storage::{RbdBackend, StorageBackend, StorageUse, VmStorage};

pub use self::catalog::checksum::{CHECKSUM_FILE_BYTES_MAX, Checksum, ChecksumError};
pub use self::hardware::devices::{
    CdChange, CdOptions, DiskChange, DiskGrowth, DiskMove, DiskOptions, NicChange, NicOptions,
};
pub use self::hardware::item::HardwareItem;
pub use self::protocol::image_import::{FileName, ImageImport};
pub use self::protocol::ownership::{
    OwnerFinding, OwnerFindingKind, OwnerReport, OwnershipRequest, StoredVm, Takeover,
    TakeoverOptions,
};
pub use self::protocol::replica;
pub use self::protocol::usage::{BridgeUsage, RelocationStep, VmUsage, VolumeUsage};
pub use self::storage::ceph::{CEPH_CONFIG_DIR, CephLogin, is_ceph_fsid};
