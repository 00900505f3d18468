//! Monitoring: resources, alerts, events, logs and diagnostics.

pub(crate) mod events;
pub(crate) mod logs;
pub(crate) mod resources;
