//! The snapshots of guests. Proxmox VE and Incus take those of their own guests.

use std::time::{Duration, UNIX_EPOCH};

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::SnapshotName;
pub use peerage_guest::vm::snapshot::{Snapshot, SnapshotList};
use peerage_inventory::Engine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording};

/// The engines that have snapshots.
pub const SNAPSHOT_ENGINES: [Engine; 3] = [Engine::Libvirt, Engine::Incus, Engine::Pve];

/// Client timeout for the checks before a job.
pub(crate) const CHECKS_TIMEOUT: Duration = Duration::from_secs(60);

/// Formats the time of a snapshot or a backup in RFC 3339, to the second.
pub fn format_time_ms(time_ms: u64) -> String {
    // A storage can hold any number, and a year beyond 9999 cannot be formatted.
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms.min(1 << 44)))
        .to_string()
}

/// A job that has passed its checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedJob {
    /// The name of the node that runs it.
    pub node: String,
    /// The ID of its task.
    pub task: String,
}

/// Lists the snapshots of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSnapshots {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
}

impl Operation for ListSnapshots {
    type Answer = JsonResponse<SnapshotList>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/snapshots";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// Declares an operation that changes the snapshots of a guest.
macro_rules! change {
    ($(#[$doc:meta])* $name:ident, $path:literal, { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The name or ID of the guest's node.
            pub node: String,
            /// Its engine.
            pub engine: Engine,
            /// Its key.
            pub key: String,
            $($fields)*
        }

        impl Operation for $name {
            type Answer = JsonResponse<AcceptedJob>;
            const METHOD: Method = Method::Post;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::GuestSnapshot;
            const TASK: Recording = Recording::ByHandler;

            fn resource(&self) -> Resource<'_> {
                Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
            }

            fn timeout(&self) -> Duration {
                CHECKS_TIMEOUT
            }
        }
    };
}

change! {
    /// Takes a snapshot of a guest.
    AddSnapshot, "guests/{node}/{engine}/{key}/snapshots", {
        /// The name of the snapshot.
        pub snapshot: SnapshotName,
        /// Its description.
        #[serde(default)]
        pub description: String,
        /// Whether to include the memory, for which the guest is paused.
        #[serde(default)]
        pub memory: bool,
    }
}

change! {
    /// Rolls a guest back to a snapshot. That discards its current state and closes its consoles.
    /// It then runs if it ran before, or if the snapshot includes the memory. It also needs
    /// `guest.power`.
    RollBackSnapshot, "guests/{node}/{engine}/{key}/snapshots/{snapshot}/rollback", {
        /// The name of the snapshot.
        pub snapshot: String,
        /// The later snapshots that it may destroy. The list of snapshots names them in
        /// `destroyed_by_rollback`, and the request is refused if one is missing here.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub discard: Vec<String>,
    }
}

change! {
    /// Deletes a snapshot. The guest and its other snapshots stay as they are.
    RemoveSnapshot, "guests/{node}/{engine}/{key}/snapshots/{snapshot}/remove", {
        /// The name of the snapshot.
        pub snapshot: String,
    }
}
