//! The agent's side of failover.
//!
//! A worker supervises each shared storage (`supervisors`). The `coordinator` sends them what the
//! cluster knows, and runs the takeovers and starts that they report as due (`jobs`). Without the
//! agent, the leases stay held and the VMs keep running.

mod affinity;
mod coordinator;
mod jobs;
mod notices;
mod state;
mod supervisors;

pub(super) use self::state::FailoverState;
