//! The lease record, which names the host that may hold a VM's lease, and says whether the VM should
//! run. It is kept beside the lease, and its JSON is a stored format.
//!
//! Each version is a file with the next sequence number, which is created exclusively. The highest
//! number counts. The VM's hardware is in its [owner record](crate::ownership).

use std::time::Duration;

use peerage_guest::vm::failover::WantedState;
use peerage_guest::vm::{ByteSize, Startup};
use serde::{Deserialize, Serialize};

use crate::spec::VmSpec;

/// The format of the lease records, and of a lockspace's settings.
pub const LEASE_FORMAT: u32 = 1;

/// The format of the lease record of a VM that fails over from a replica. It keeps the hosts that know
/// only shared disks from trying to take the VM.
pub const REPLICA_LEASE_FORMAT: u32 = 2;

/// How many crashes or failed starts in a row are followed by another start.
pub const FAILURES_MAX: u8 = 3;

/// A host's number in a lockspace, from 1.
pub type HostId = u16;

/// One version of a VM's lease record. Any host can write it, so its text is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// Its format.
    pub format: u32,
    /// Its sequence number, which is in the name of its file.
    #[serde(skip)]
    pub sequence: u64,
    /// The host that owns the VM.
    pub owner: LeaseOwner,
    /// Whether the VM needs its lease.
    pub protection: Protection,
    /// The version of the lease under which the owner has claimed the VM.
    pub lease_version: Option<u64>,
    /// Whether a migration has named the owner, which has not written a record since.
    pub is_offered: bool,
    /// Why the owner has stopped the VM and released its lease.
    pub absence: Option<Absence>,
    /// Whether the VM should run.
    pub wanted: WantedState,
    /// How often in a row the VM has crashed or failed to start.
    pub failures: u8,
    /// What the other hosts need to know of the VM before they take it.
    pub vm: VmSummary,
}

/// A host, as a lease record names it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseOwner {
    /// Its number in the lockspace. Only this identifies it.
    pub host_id: HostId,
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// The ID of its cluster.
    pub cluster: String,
}

/// Whether a VM needs its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// It runs only under its lease, and another host may take it when that expires.
    Armed,
    /// It runs without its lease, so no host may take it.
    Disarmed,
    /// Its failover is off. The record remains so that no sequence number is used twice.
    Off,
}

/// How a host has shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absence {
    /// It is expected back.
    Reboot,
    /// It stays off.
    PowerOff,
}

impl Absence {
    /// Returns how long the other hosts wait for its return.
    pub fn grace(self) -> Duration {
        match self {
            Self::Reboot => Duration::from_secs(15 * 60),
            // This keeps the VMs in place while a whole cluster is shut down.
            Self::PowerOff => Duration::from_secs(60),
        }
    }
}

/// The part of a VM's spec that decides which host takes it, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSummary {
    /// Its name.
    pub name: String,
    /// Its memory.
    pub memory: ByteSize,
    /// Its place in the start order.
    pub startup: Startup,
    /// The IDs of its preferred nodes.
    pub preferred_nodes: Vec<String>,
    /// How old its replica may be, in seconds, if it fails over from one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_replica_age_s: Option<u32>,
}

impl VmSummary {
    /// Returns the summary of a spec.
    pub fn of(spec: &VmSpec) -> Self {
        Self {
            name: spec.name.clone(),
            memory: spec.platform.memory,
            startup: spec.startup,
            preferred_nodes: spec.failover.clone().unwrap_or_default().preferred_nodes,
            max_replica_age_s: spec.replica_failover().map(|replica| replica.max_age_s),
        }
    }
}

impl LeaseRecord {
    /// Returns the record that turns a VM's failover on. `previous` is the one that turned it off.
    pub fn enrolled(
        previous: Option<&Self>,
        owner: LeaseOwner,
        vm: VmSummary,
        wanted: WantedState,
    ) -> Self {
        Self {
            format: if vm.max_replica_age_s.is_some() {
                REPLICA_LEASE_FORMAT
            } else {
                LEASE_FORMAT
            },
            sequence: previous.map_or(1, |record| record.sequence + 1),
            owner,
            protection: Protection::Disarmed,
            lease_version: None,
            is_offered: false,
            absence: None,
            wanted,
            failures: 0,
            vm,
        }
    }

    /// Returns the next version, with the same contents. Writing it makes a pending write fail.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self { sequence: self.sequence + 1, ..self.clone() }
    }

    /// Returns the version by which `owner` claims the VM. With a lease, the VM is then armed.
    #[must_use]
    pub fn claimed(&self, owner: &LeaseOwner, lease_version: Option<u64>) -> Self {
        let protection = match lease_version {
            Some(_) => Protection::Armed,
            None => Protection::Disarmed,
        };
        Self {
            owner: owner.clone(),
            protection,
            lease_version,
            is_offered: false,
            absence: None,
            ..self.successor()
        }
    }

    /// Returns the version that commits a migration to `target`.
    #[must_use]
    pub fn offered_to(&self, target: &LeaseOwner) -> Self {
        Self { owner: target.clone(), lease_version: None, is_offered: true, ..self.successor() }
    }

    /// Returns the version that turns the VM's failover off.
    #[must_use]
    pub fn withdrawn(&self) -> Self {
        Self { protection: Protection::Off, lease_version: None, ..self.successor() }
    }

    /// Returns the version after a person or a guest has started or stopped the VM.
    #[must_use]
    pub fn with_wanted(&self, wanted: WantedState) -> Self {
        Self { wanted, failures: 0, ..self.successor() }
    }

    /// Returns the version after a crash or a failed start.
    #[must_use]
    pub fn after_failure(&self) -> Self {
        let failures = self.failures.saturating_add(1);
        let wanted = if failures > FAILURES_MAX { WantedState::Failed } else { self.wanted };
        Self { wanted, failures, ..self.successor() }
    }

    /// Returns whether it names this host.
    pub fn names(&self, host: &LeaseOwner) -> bool {
        self.owner.host_id == host.host_id
    }

    /// Returns the owner's name in a form that is safe in a message.
    pub fn owner_name(&self) -> String {
        format!("{:.64}", self.owner.node).escape_debug().to_string()
    }
}
