//! Reads and writes the owner records beside a VM's disks. [`peerage_vm::ownership`] has the rules.
//!
//! A *location* is a directory, a volume group, a dataset or a Ceph pool with a disk of the VM. Each
//! has a spec copy. If other hosts can reach it, it also has these *parts*, under the number of a
//! generation:
//!
//! | part | contents |
//! | --- | --- |
//! | `owner` | The record. Creating it fails if it exists, so one host wins each generation. |
//! | `secrets-DIGEST` | The UEFI variables, the TPM's state and the cloud-init login. |
//! | `snapshot-...` | The hardware at the time of a snapshot. |
//! | `released` | Nothing. A node of 0.4 leaves it after a migration, to keep the generation. |
//!
//! On a shared storage, the parts with secrets are encrypted, and their names end in the key's ID.
//!
//! A host writes only its own generation, and deletes no later one.
//!
//! # Lock order
//!
//! Writers take the VM's *owner lock* after all others. The periodic check takes only that lock,
//! because it would otherwise fail a start, or wait for a backup.

pub(crate) mod check;
mod cleanup;
mod disk_changes;
pub(crate) mod encryption;
pub(crate) mod local;
pub(crate) mod loss_marks;
pub(crate) mod parts;
pub(crate) mod rbd_clients;
pub(crate) mod reading;
mod stamps;
mod writing;

pub(crate) use self::cleanup::remove_stale;
pub(crate) use self::disk_changes::{check_recordable, record_disks};
use self::reading::has_only_rbd_records;
pub(crate) use self::reading::{check_may_delete, check_may_use, check_not_lost};
pub(crate) use self::writing::{
    Authority, acquire, claim_generation, has_all_volumes, publish, publish_or_warn,
};
