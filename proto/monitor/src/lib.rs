//! What nodes observe and report, without I/O: resources and alerts, node metadata, notifications,
//! metrics, tasks and logs.

pub mod logs;
pub mod metrics;
pub mod node_meta;
pub mod notify;
pub mod resources;
pub mod tasks;
