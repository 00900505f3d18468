//! Monitoring: resources, alerts, events, logs and diagnostics.

pub(crate) mod doctor;
mod notices;
pub(crate) mod resources;
pub(crate) mod tasks;
