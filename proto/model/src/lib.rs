//! The data that the cluster replicates, and its logic: settings schemas, RBAC, certificates,
//! guests, notifications, node metadata, and the protocol of the privileged helper.

pub mod access;
pub mod approval;
pub mod backup_schedule;
pub mod certs;
mod dns_provider;
pub mod failover;
mod field_problem;
pub mod guests;
pub mod helper;
pub mod host_setup;
pub mod logs;
pub mod metrics;
pub mod network;
pub mod node_meta;
pub mod notify;
pub mod resources;
pub mod rollout;
pub mod settings;
pub mod succession;
mod system_record;
pub mod tasks;
pub mod updates;
pub mod validation;
pub mod vm_backups;
pub mod zone;
