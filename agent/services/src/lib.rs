//! Services that run on top of a member: authentication, applying settings to the host,
//! certificates, guests, host resources, rollouts, scheduled backups, and the outbound HTTP and
//! mail clients.

pub mod access;
pub mod acme;
pub mod apply;
mod approval;
pub mod certs;
pub mod challenges;
mod command_output;
mod dns_providers;
pub mod egress;
#[cfg(test)]
mod field_tests;
pub mod guests;
pub mod images;
pub mod overdue_nodes;
pub mod overdue_trials;
pub mod realms;
mod replication;
pub mod resources;
pub mod rollout;
pub mod scheduled_backups;
pub mod task_copies;
pub mod vms;
