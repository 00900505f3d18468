//! Storages without I/O: the mount units of shares and directories, and the pools of volumes.

mod mount;
mod restic;
mod volume;
mod word;

pub use mount::{GUEST_UNITS, Layout, MOUNT_SECONDS, MountMatch, MountUnit, Storage};
pub use restic::{CLUSTER_SNAPSHOT_HOST, ResticInvocation, ResticRepository};
pub use volume::{Usage, Volume, WriteObstacle, ceph_key, parse_block_size};
