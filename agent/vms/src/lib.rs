//! The agent's side of the VMs and images on this node.
//!
//! The helper's workers own all state. This service gives them the settings, runs them as jobs, and
//! has their unfinished work recovered. The API handlers authorize the requests.

pub mod affinity;
mod backups;
mod dns_servers;
mod failover;
mod firewall;
mod health;
mod identity;
mod image_privacy;
pub mod images;
mod import;
mod import_reservations;
mod job;
mod migration;
mod migration_options;
mod owner_checks;
mod pending;
mod quota;
mod record_keys;
mod recovery;
mod replication;
pub mod sentences;
mod settings;
mod snapshots;
mod vmids;
mod worker;

use std::sync::Arc;

use peerage_apply::Programs;
use peerage_guests::Guests;
use peerage_monitor::resources::Resources;
use peerage_node::node::Node;

pub use self::backups::files::BackupFileData;
pub use self::dns_servers::DefaultDns;
pub use self::firewall::FirewallFacts;
pub use self::health::HealthStatus;
pub use self::identity::{Provenance, Restoration, RestoredAs, SavedIdentity};
pub use self::import::{ImportJob, Inheritance};
pub use self::job::{FollowUp, JobExtras};
use self::migration::WeakVms;
pub use self::migration::{AffinityMode, Delivery, MigrationOrder, Search};
pub use self::migration_options::MigrationOptions;
pub use self::quota::{QuotaClaim, allocation_of};
pub use self::settings::{VmNetwork, VmSettings};
pub use self::vmids::VmidReservation;
pub use self::worker::{unexpected_outcome, vm_error};

/// A handle to the service. Clones share their state.
#[derive(Clone)]
pub struct Vms(Arc<Shared>);

struct Shared {
    node: Arc<Node>,
    programs: Programs,
    guests: Guests,
    resources: Resources,
    failover: failover::FailoverState,
    file_readers: backups::files::FileReaders,
    firewall: firewall::FirewallState,
    health: health::HealthState,
    query_limits: worker::QueryLimits,
    quota: quota::QuotaState,
    recovery: recovery::RecoveryState,
    /// Guards the file of the restores that are not finished.
    pending_restorations: tokio::sync::Mutex<()>,
    migrations: migration::Tracker,
    replication: replication::ReplicationState,
    vmids: vmids::VmidState,
}

impl Vms {
    /// Creates the service. Nothing is recovered without [`run_recovery`](Self::run_recovery).
    pub fn new(node: Arc<Node>, programs: Programs, guests: Guests, resources: Resources) -> Self {
        let shared = Arc::new(Shared {
            node,
            programs,
            guests,
            resources,
            failover: failover::FailoverState::default(),
            file_readers: backups::files::FileReaders::default(),
            firewall: firewall::FirewallState::default(),
            health: health::HealthState::default(),
            query_limits: worker::QueryLimits::default(),
            quota: quota::QuotaState::default(),
            recovery: recovery::RecoveryState::default(),
            pending_restorations: tokio::sync::Mutex::default(),
            migrations: migration::Tracker::default(),
            replication: replication::ReplicationState::default(),
            vmids: vmids::VmidState::default(),
        });
        let guests = &shared.guests;
        guests.drains.set_migrator(Box::new(WeakVms(Arc::downgrade(&shared))));
        guests.power.set_pending_check(Box::new(WeakVms(Arc::downgrade(&shared))));
        Self(shared)
    }
}
