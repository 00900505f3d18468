//! The commands on an image and its snapshots.

use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{ByteSize, VmErrorKind};
use peerage_vm::{Result, fail};
use serde::Deserialize;

use super::Rbd;
use crate::error::optional;

/// How long the watch of a killed client may last. Ceph's default is 30 s.
const WATCH_TIMEOUT: Duration = Duration::from_secs(45);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

const TRASH_OBJECT: &str = "rbd_trash";

/// The object that each rbd-mirror daemon of a pool watches.
const MIRRORING_OBJECT: &str = "rbd_mirroring";

/// The features that QEMU's client has by default. They are explicit because a cluster can have other
/// defaults, and fencing relies on the exclusive lock.
const FEATURES: &str = "--image-feature=layering,exclusive-lock,object-map,fast-diff,deep-flatten";

/// A snapshot of an image.
#[derive(Deserialize)]
pub(crate) struct RbdSnapshot {
    pub(crate) name: String,
    /// `true` or `false`, as text.
    protected: String,
}

impl RbdSnapshot {
    pub(crate) fn is_protected(&self) -> bool {
        self.protected == "true"
    }
}

/// A client that has the exclusive lock, or had it when it died.
#[derive(Deserialize)]
pub(crate) struct LockHolder {
    id: String,
    locker: String,
    pub(crate) address: String,
}

impl Rbd {
    fn name(&self) -> String {
        self.name_of(&self.image.name)
    }

    fn name_of(&self, image: &str) -> String {
        format!("{}/{image}", self.image.pool)
    }

    fn snapshot_name(&self, snapshot: &str) -> String {
        format!("{}@{snapshot}", self.name())
    }

    fn rbd(&self, arguments: &[&str]) -> Result<()> {
        self.run(&[&["rbd"], arguments].concat(), &[]).map(drop)
    }

    /// Runs a command that creates the image.
    fn rbd_creating(&self, arguments: &[&str]) -> Result<()> {
        // A removal needs this object, which a full pool cannot create (Ceph's pull request 56310).
        self.create_object(TRASH_OBJECT)?;

        let data_pool = self.image.data_pool.as_ref().map(|pool| format!("--data-pool={pool}"));
        let mut arguments = [arguments, &[FEATURES]].concat();
        arguments.extend(data_pool.as_deref());
        self.rbd(&arguments)
    }

    /// Returns whether the pool lists the image. A query asks only once for all images.
    pub(crate) fn is_listed(&self) -> Result<bool> {
        let names: Vec<String> = self.query(&["rbd", "ls", &self.image.pool])?;
        Ok(names.contains(&self.image.name))
    }

    pub(crate) fn size(&self) -> Result<ByteSize> {
        #[derive(Deserialize)]
        struct Info {
            size: u64,
        }
        let info: Info = self.query(&["rbd", "info", &self.name()])?;
        Ok(ByteSize(info.size))
    }

    /// Returns the size of the objects that the image or its parent has.
    pub(crate) fn allocated_bytes(&self) -> Result<u64> {
        #[derive(Deserialize)]
        struct Extent {
            length: u64,
            exists: String,
        }
        let extents: Vec<Extent> = self.query(&["rbd", "diff", "--whole-object", &self.name()])?;
        Ok(extents
            .iter()
            .filter(|extent| extent.exists == "true")
            .map(|extent| extent.length)
            .sum())
    }

    pub(crate) fn create(&self, size: ByteSize) -> Result<()> {
        self.rbd_creating(&["create", &format!("--size={}B", size.0), &self.name()])
    }

    /// Creates the image as a clone of a snapshot of another one in its pool. With version 2 of
    /// cloning, that snapshot and its image can be removed: Ceph keeps them until their last clone goes.
    pub(crate) fn clone_from(&self, origin: &Self, snapshot: &str) -> Result<()> {
        let parent = origin.snapshot_name(snapshot);
        self.rbd_creating(&["clone", "--rbd-default-clone-format=2", &parent, &self.name()])
    }

    /// Grows the image. `rbd` refuses to shrink it.
    pub(crate) fn resize(&self, size: ByteSize) -> Result<()> {
        if size > self.size()? {
            self.rbd(&["resize", "--no-progress", &format!("--size={}B", size.0), &self.name()])?;
        }
        Ok(())
    }

    pub(crate) fn rename(&self, new_name: &str) -> Result<()> {
        self.rbd(&["rename", &self.name(), &self.name_of(new_name)])
    }

    /// Removes the image with its snapshots. It does not look for the image first, because `rbd` hides
    /// one whose creation or removal was interrupted.
    pub(crate) fn remove(&self) -> Result<()> {
        let name = self.name();
        optional(self.rbd(&["snap", "purge", "--no-progress", &name]))?;

        // A cancelled copy leaves the watch of its qemu-img, which keeps the image busy.
        let deadline = Instant::now() + WATCH_TIMEOUT;
        // An image that still has clones goes to the trash, until its last clone is removed.
        let keep_parent = "--rbd-move-parent-to-trash-on-remove=true";
        loop {
            match optional(self.rbd(&["rm", "--no-progress", keep_parent, &name])) {
                Err(error) if error.kind == VmErrorKind::Busy && Instant::now() < deadline => {
                    thread::sleep(WATCH_INTERVAL);
                }
                // `rbd` also calls an image missing that it could not move to the trash.
                Ok(None) if optional(self.size())?.is_some() => {
                    let path = self.image.path();
                    fail!(Failed, "Ceph has not removed {path}: see `ceph health detail`");
                }
                result => return result.map(drop),
            }
        }
    }

    pub(crate) fn snapshots(&self) -> Result<Vec<RbdSnapshot>> {
        Ok(optional(self.query(&["rbd", "snap", "ls", &self.name()]))?.unwrap_or_default())
    }

    /// Runs `rbd snap` with `create`, `rollback` or `rm`.
    pub(crate) fn change_snapshot(&self, command: &str, snapshot: &str) -> Result<()> {
        self.rbd(&["snap", command, "--no-progress", &self.snapshot_name(snapshot)])
    }

    /// Returns the addresses of the clients that have the image open, and have been heard from lately.
    /// As in librbd's own checks (`ListWatchersRequest.cc`), rbd-mirror does not count: it only reads.
    pub(crate) fn watchers(&self) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Status {
            watchers: Vec<Watcher>,
        }
        #[derive(Deserialize)]
        struct Watcher {
            address: String,
        }
        let status: Status = self.query(&["rbd", "status", &self.name()])?;
        let mut addresses =
            Vec::from_iter(status.watchers.into_iter().map(|watcher| watcher.address));
        if !addresses.is_empty() {
            let mirrors = self.object_watchers(MIRRORING_OBJECT)?;
            addresses.retain(|address| !mirrors.contains(address));
        }
        Ok(addresses)
    }

    pub(crate) fn lock_holders(&self) -> Result<Vec<LockHolder>> {
        self.query(&["rbd", "lock", "ls", &self.name()])
    }

    /// Takes the lock from a holder that the caller has blocklisted.
    pub(crate) fn break_lock(&self, holder: &LockHolder) -> Result<()> {
        optional(self.rbd(&["lock", "rm", &self.name(), &holder.id, &holder.locker])).map(drop)
    }
}
