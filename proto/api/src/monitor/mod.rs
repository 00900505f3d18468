//! Monitoring: resources, alerts, events, logs and diagnostics.

pub mod alerts;
pub mod doctor;
pub mod events;
pub mod jobs;
pub mod logs;
pub mod resources;
pub mod tasks;
