//! Migrates a VM from one host, the source, to another, the target. On each host, the agent starts
//! a worker: a root process that drives the local libvirt. The agents relay the messages and the
//! data connections between the two workers.
//!
//! `source` and `target` check and transfer the VM. `handover` then passes its ownership on, in
//! those workers or, through `settlement`, in later workers that finish an interrupted migration.
//!
//! # States
//!
//! The handover is a two-phase commit whose coordinator is the source. Each side stores its phase
//! in a journal before it notifies the other side. `peerage_vm::migration::advance` has the
//! transitions, including those that an operator can force.
//!
//! ```text
//! source, commit:  Sending -> Released -> Deleting -> no journal
//! source, abort:   Sending -> Aborting -> Aborted -> no journal
//! target, commit:  Receiving -> Ready -> Activating -> Committed -> no journal
//! target, abort:   Receiving or Ready -> Discarding -> no journal
//! ```
//!
//! `Ready` is the target's vote, and `Released` is the commit point. In every phase but `Aborted`
//! and `Committed`, the journal keeps other operations off the VM.
//!
//! A VM with failover commits in its lease record instead: see `lease`. A container has the same
//! phases, with the transfer and the actions of the modules `container*`.
//!
//! # Lock order
//!
//! The locks are files. Each VM and each migration has one. In addition, `names` guards the names
//! of the host's VMs, and `migrations` keeps two migrations of a VM from beginning at once.
//!
//! Each side first takes `migration-workers`, shared, which shows an agent that recovers from a
//! crash that a worker may still write a journal. Then:
//!
//! - The source takes the VM's lock (shared), the migration's lock, and `migrations`.
//! - The target takes the migration's lock, `names`, and the VM's lock (exclusive).
//!
//! Once the journal is stored, and on the target the VM's record, a side keeps only
//! `migration-workers` and the migration's lock. It releases the VM's lock because the hook, which
//! libvirt runs whenever a VM starts, needs it. A later worker starts with the migration's lock
//! alone. Under that lock, a side briefly takes a storage's lock to record which images the VM
//! uses, or the VM's lock to remove the VM's record.
//!
//! Only the source takes the VM's lock before the migration's. That cannot deadlock, because the
//! source does not wait for the migration's lock.
//!
//! # What a crash leaves
//!
//! Before the journal exists, the VM is untouched. Probe files may remain, which a later migration
//! removes. After that, `settle` continues from the stored phase. Every action can be repeated.
//!
//! | Phase | What is left | What `settle` does |
//! | --- | --- | --- |
//! | `Sending` | the VM, perhaps paused | aborts, even if the target has voted |
//! | `Aborting` | the VM, perhaps paused | ends libvirt's job, and lets the VM run as before |
//! | `Aborted` | the usable VM | removes the journal once the target has none |
//! | `Released` | a copy that must not run | ends its QEMU, and deletes it after `Committed` |
//! | `Receiving` | a partial copy | discards the copy |
//! | `Ready` | a whole copy, in doubt | waits for the source or an operator, with no timeout |
//! | `Activating` | the VM, perhaps paused | records the new owner, and lets the VM run as before |
//! | `Committed` | the usable VM | removes the journal once the source has none |
//! | `Deleting`, `Discarding` | a part of a copy | deletes the rest, and then the journal |
//!
//! If the host has crashed, the VM's memory is lost too. A target that activates a VM that was
//! running then starts it from its disks. A source that aborts does so if the VM starts at boot.

mod container;
mod container_offer;
mod container_source;
mod container_target;
mod deletion;
mod handover;
mod lease;
mod link;
mod monitor;
mod qemu_control;
mod settlement;
mod side;
mod snapshots;
mod source;
mod target;
mod target_host;
mod target_transfer;
#[cfg(test)]
mod tests;
mod vm;

pub(crate) use self::container::ContainerHandover;
pub(crate) use self::container_source::send as send_container;
pub(crate) use self::settlement::settle;
pub(crate) use self::side::HandoverActions;
pub(crate) use self::source::send;
pub(crate) use self::target::receive;
pub(crate) use self::target_host::TargetHost;
pub(crate) use self::vm::VmHandover;
pub(crate) use crate::state::migration_journal::list;
