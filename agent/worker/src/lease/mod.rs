//! The leases of VMs with failover, as every worker and the hook use them.
//! [`peerage_vm::failover`] has the rules, and [`crate::failover`] the long-running processes.
//!
//! # Lock order
//!
//! A [`Lease`] holds the lockspace's lock, shared, and then the VM's lease lock. Both are below
//! `/run`. An operation that holds the VM's own lock takes them after that. A takeover holds them
//! first, and only it can wait for the lock of a VM that this host does not have yet.

pub(crate) mod checks;
mod handle;
pub(crate) mod lockspace;
pub(crate) mod marks;
pub(crate) mod sanlock;
mod transitions;
pub(crate) mod writers;

pub(crate) use self::handle::{Lease, Progress, leave_if_unused, view};
pub(crate) use self::transitions::{
    enroll, mark_host_as_user, record_end, record_start, require, require_for_change, turn_on,
    wait_for_silence, withdraw,
};
