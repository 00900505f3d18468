//! The API operations that make, list, verify, restore and remove the backups of VMs.
//!
//! Each needs `guest.backup` on the VM, and `settings.use` on the storage. The backup of a VM whose
//! node is not a member needs `guest.backup` on everything.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::{BackupName, RestoreOptions, VmBackup, VmId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::guests::snapshots::{AcceptedJob, CHECKS_TIMEOUT};
use crate::guests::vms::{VmTask, vm_resource};
use crate::{JsonResponse, Method, Operation, Recording, deserialize_flag};

/// Backs a VM up, incrementally if that is possible. It also needs `settings.use` on the storage.
/// The result of the task is the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackUpVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// A storage with the content type `backup`. It can be left out if the node has only one.
    #[serde(default)]
    pub storage: Option<String>,
    /// The name or ID of the node whose storage gets it. The default is the VM's node, if that has the
    /// storage. Both hosts must allow migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_on: Option<String>,
    /// Whether to make a full backup in any case.
    #[serde(default)]
    pub full: bool,
    /// Whether to leave the guest's file systems unfrozen.
    #[serde(default)]
    pub no_freeze: bool,
}

impl Operation for BackUpVm {
    type Answer = JsonResponse<AcceptedJob>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/backup";
    const PRIVILEGE: Privilege = Privilege::GuestBackup;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// Lists the backups of VMs on the storages of one node or of all, including those of other
/// clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListVmBackups {
    /// The name or ID of the node. The default is this one.
    pub node: Option<String>,
    /// Only those on this storage.
    pub storage: Option<String>,
    /// Only those of the VMs with this name or UUID.
    pub vm: Option<String>,
    /// Whether to add the backups that only other nodes have. Those have the field `stored_on`.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
}

impl Operation for ListVmBackups {
    type Answer = JsonResponse<VmBackupList>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-backups";
    const PRIVILEGE: Privilege = Privilege::GuestBackup;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// The backups that one node sees, and on request those of the other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmBackupList {
    /// The name of the node.
    pub node: String,
    /// Its storages for backups that were asked.
    pub storages: Vec<String>,
    /// The backups, by VM and from the newest to the oldest.
    pub backups: Vec<VmBackup>,
    /// Why backups may be missing from the list.
    pub problems: Vec<String>,
}

/// Declares an operation on one backup: a struct with the fields that identify the backup, and its
/// [`Operation`] impl. `$fields` are added to the struct, and `$methods` to the impl.
macro_rules! on_backup {
    (
        $(#[$doc:meta])*
        $name:ident -> $answer:ty, $path:literal, { $($fields:tt)* }
        $($methods:tt)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The name or ID of the node that does the work.
            pub node: String,
            /// The ID of the backup's storage.
            pub storage: String,
            /// The UUID of its VM.
            pub uuid: VmId,
            /// Its name.
            pub backup: BackupName,
            $($fields)*
        }

        impl Operation for $name {
            type Answer = JsonResponse<$answer>;
            const METHOD: Method = Method::Post;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::GuestBackup;
            const TASK: Recording = Recording::ByHandler;

            fn resource(&self) -> Resource<'_> {
                Resource::Anywhere
            }

            fn timeout(&self) -> Duration {
                CHECKS_TIMEOUT
            }

            $($methods)*
        }
    };
}

on_backup! {
    /// Reads a backup again, with those that it is based on. The task fails if one is damaged.
    VerifyVmBackup -> AcceptedJob, "vm-backups/{node}/{storage}/{uuid}/{backup}/verify", {}
}

on_backup! {
    /// Deletes a backup that no other is based on. It also needs `guest.modify` on its VM.
    RemoveVmBackup -> AcceptedJob, "vm-backups/{node}/{storage}/{uuid}/{backup}/remove", {}
}

on_backup! {
    /// Verifies a backup and restores it. It also needs the privileges to create the VM or, in
    /// place or for one disk, `guest.modify` on the VM that changes.
    RestoreVm -> VmTask, "vm-backups/{node}/{storage}/{uuid}/{backup}/restore", {
        /// The name or ID of the node that has the backup, if `node` does not. Both hosts must
        /// allow migrations.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub stored_on: Option<String>,
        /// How it is restored.
        #[serde(default)]
        pub options: RestoreOptions,
        /// The name or ID of the pool that a new VM joins; an empty string for none. The default is
        /// the pool of the original, if the caller may create VMs in it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub pool: Option<String>,
        /// Confirms that the host of the original is powered off, so that the guest comes back as
        /// itself although that host is still a member. It needs `guest.recover` on the original.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub owner_is_off: bool,
        /// Whether to make a copy with its own UUID, even if the original no longer exists.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub copy: bool,
        /// Whether to only return the plan. The checksums are not compared.
        #[serde(default)]
        pub dry_run: bool,
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}
