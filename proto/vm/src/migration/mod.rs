//! The logic of a migration: the target's checks, the handover, and what both sides accept of each
//! other.

mod arrival;
mod convergence;
mod cookie;
mod cpu_features;
mod handover;

pub use arrival::{
    Arrival, ArrivalHost, Capacity, Offer, SnapshotOffer, localize_snapshot, plan_arrival,
    plan_takeover,
};
pub use convergence::{Convergence, ConvergenceError, DOWNTIME_DEFAULT, Sample};
pub use cookie::{downtime_ms, sanitize_cookie};
pub use cpu_features::{check_cpu_features, without_cpu_check};
pub use handover::{Action, Participant, advance};
