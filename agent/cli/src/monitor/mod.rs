//! Monitoring: resources, alerts, events, logs and diagnostics.

pub(crate) mod alerts;
pub mod doctor;
pub(crate) mod events;
pub(crate) mod logs;
pub(crate) mod tasks;
pub(crate) mod top;
