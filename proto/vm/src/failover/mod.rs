//! The decisions of automatic failover. sanlock's leases on a VM's storage decide who may run it, so
//! there is no quorum (sanlock(8), wdmd(8)).
//!
//! A host *joins* a storage's *lockspace*, and sanlock then renews its *host lease* there. The daemon
//! holds a VM's lease with no process, so a restart of peerage loses none. The host also *pins* the
//! lockspace: after the renewals have failed, sanlock then leaves the watchdog running.
//!
//! These invariants keep a VM from having two writers:
//!
//! 1. An armed VM's disks are written only while [`LeaseView::may_write`] holds (`lease`).
//! 2. When that ends, the *guard* kills every writer, and unpins only once they are gone. Otherwise
//!    the watchdog resets the host before sanlock lets another one have the lease (`fencing`).
//! 3. The [`LeaseRecord`] changes only by compare-and-swap, and each new holder of the lease writes
//!    one before it acts. A late write of a former holder therefore fails, or no longer counts.
//!
//! A VM can also fail over from a replica. Its former owner then keeps a *diverged copy*, which it can
//! neither start nor replicate, since it lacks the lease. No takeover ever uses such a copy.
//!
//! The *supervisor* (`supervision`) decides what a host tries. A wrong decision there can delay a
//! VM, but cannot run it twice.

mod eligibility;
mod fencing;
mod lease;
mod lockspace;
mod record;
pub mod sanlock;
mod supervision;
mod timeouts;

pub use eligibility::{
    check_domain, check_file_system, check_same_lease_storage, lease_move_error, lease_storage,
};
pub use fencing::{FenceStep, FenceView, may_unpin, must_fence, next_fence_step};
pub use lease::{Goal, LeaseStep, LeaseView, WaitReason};
pub use lockspace::LockspaceState;
pub use record::{
    Absence, FAILURES_MAX, HostId, LEASE_FORMAT, LeaseOwner, LeaseRecord, Protection,
    REPLICA_LEASE_FORMAT, VmSummary,
};
pub use supervision::{Intent, LocalCopy, MigrationView, OwnerView, VmView, takeover_rank};
pub use timeouts::Timeouts;
