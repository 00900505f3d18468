//! The snapshots of a VM. Their data is inside its qcow2 disks, or the storage has it.
//!
//! libvirt has a record of each, so virsh shows them, and it saves and loads the memory. The worker
//! does the rest, because libvirt's operations are not crash-safe, leave out the firmware's state,
//! and run qemu-img unconfined on files that other hosts can write.
//!
//! # States
//!
//! A complete snapshot has three parts: a snapshot of each disk, libvirt's record, and a
//! saved file in the state directory with the spec and the firmware's state. Every change first
//! writes an [`intent`], and removes it when the parts agree again. A VM has at most one intent.
//!
//! | intent     | meaning                                        | the hook        |
//! | ---------- | ---------------------------------------------- | --------------- |
//! | none       | No change is in progress                       | allows a start  |
//! | `Delete`   | The snapshot is being taken or removed         | allows a start  |
//! | `Rollback` | The disks may be from different points in time | refuses a start |
//!
//! # Lock order
//!
//! 1. The VM's lock, exclusive. No start is possible while a worker holds it, so a rollback
//!    releases it before it starts the VM.
//! 2. One at a time: the export lock to clean up after an interrupted backup, the freeze lock while
//!    the guest is frozen, and a storage's lock when a rollback writes its claims.
//!
//! Listing the snapshots takes no lock.
//!
//! # What a crash leaves
//!
//! A crash before the intent is written changes nothing. After that, a recovery or the next
//! operation that locks the VM calls [`finish`], which runs all steps of the intent again.
//!
//! **Taking** a snapshot is undone. The steps after the intent `Delete`:
//!
//! 1. The disks get the snapshot. A crash leaves it in some of them. It can also leave the guest
//!    frozen or paused, until a recovery undoes that, or libvirt still saving the memory, in which
//!    case the deletion is retried later.
//! 2. libvirt gets its record, then the saved file is written. A crash leaves a snapshot that is
//!    listed, but is deleted all the same.
//! 3. The intent is removed. This is the commit. The owner record has it from before step 1 until now,
//!    so a host that takes the VM over undoes the snapshot too.
//!
//! **Removing** a snapshot is completed. After the intent `Delete`, libvirt's record goes first,
//! then the snapshot in each disk, then the saved file. A crash in between leaves data that is no
//! longer listed, but still takes space.
//!
//! **Rolling back** is completed. The steps after the intent `Rollback`:
//!
//! 1. The VM is powered off. A crash before that leaves it running until [`finish`] is called.
//! 2. The [`later`] snapshots that ZFS cannot keep are removed. Each disk is rolled back, then the
//!    firmware's state. A crash leaves a mix of old and new.
//! 3. The snapshot's hardware is committed. A crash leaves a [`crate::transaction`] to settle.
//! 4. The intent is removed, and the VM is started if it was running or the snapshot has memory.
//!    A recovery never starts the VM, so after a crash it stays stopped.

pub(crate) mod arrived;
pub(crate) mod intent;
pub(crate) mod later;
pub(crate) mod list;

pub(crate) use intent::finish;
pub(crate) use list::list_for_user;
