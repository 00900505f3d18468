//! The data that the cluster replicates, and its rules: settings schemas, RBAC, certificates,
//! guests, notifications, node metadata, and the protocol of the root helper.

pub mod access;
pub mod approval;
pub mod certs;
pub mod guests;
pub mod hands;
pub mod metrics;
pub mod notify;
pub mod settings;
pub mod vitals;
