//! Monitoring: resources, alerts, events, logs and diagnostics.

mod alerts;
mod doctor;
mod logs;
pub(crate) mod metrics;
mod resources;
