//! What the mount table says about a storage (proc_pid_mountinfo(5)).

use std::net::IpAddr;
use std::path::Path;

use peerage_monitor_proto::resources::mounts::unescape;

/// The mount options with which a lock does not reach other hosts (nfs(5)).
const LOCAL_LOCKS: [&str; 4] = ["nolock", "local_lock=all", "local_lock=posix", "local_lock=flock"];

/// How the type names of network and cluster file systems begin.
const REMOTE_TYPES: [&str; 7] = ["nfs", "cifs", "smb", "ceph", "fuse.", "gfs2", "ocfs2"];

/// When the locks of a dead host end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockRecovery {
    /// With the host, as on a local file system.
    Immediate,
    /// When its lease expires, as on NFS 4 and on cluster file systems.
    AfterLease,
    /// When it or the server restarts, as on NFS 3.
    AtRestart,
    /// Other hosts may not see its locks at all, as on SMB with `nobrl` and on FUSE.
    Unknown,
}

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount<'t> {
    /// Its mount point.
    pub path: String,
    /// Its type, such as `nfs4`.
    pub type_name: &'t str,
    options: &'t str,
}

impl<'t> Mount<'t> {
    /// Returns the mount that contains `path`.
    pub fn containing(mountinfo: &'t str, path: &str) -> Option<Self> {
        mountinfo
            .lines()
            .filter_map(Self::parse)
            .filter(|mount| Path::new(path).starts_with(&mount.path))
            .max_by_key(|mount| mount.path.len())
    }

    /// Parses a line such as `2 1 0:9 / /mnt/a rw - nfs host:/a rw,nolock`.
    fn parse(line: &'t str) -> Option<Self> {
        let (_, file_system) = line.split_once(" - ")?;
        let mount_point = line.split(' ').nth(4)?;
        let type_name = file_system.split(' ').next()?;
        let options = line.rsplit(' ').next()?;
        Some(Self { path: unescape(mount_point), type_name, options })
    }

    /// Returns whether other hosts can write to it.
    pub fn is_remote(&self) -> bool {
        REMOTE_TYPES.iter().any(|prefix| self.type_name.starts_with(prefix))
    }

    /// Returns whether it has SMB's mandatory locks. QEMU locks bytes of an image's header, and can
    /// then no longer write that header.
    pub fn has_mandatory_locks(&self) -> bool {
        matches!(self.type_name, "cifs" | "smb3") && !self.has("nobrl")
    }

    /// Returns when the locks of a dead host end.
    pub fn lock_recovery(&self) -> LockRecovery {
        match self.type_name {
            "nfs4" | "ceph" | "gfs2" | "ocfs2" => LockRecovery::AfterLease,
            "nfs" => LockRecovery::AtRestart,
            "fuse" | "9p" | "virtiofs" => LockRecovery::Unknown,
            _ if self.is_remote() => LockRecovery::Unknown,
            _ => LockRecovery::Immediate,
        }
    }

    /// Returns whether it has an option.
    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|candidate| candidate == option)
    }

    /// Returns the address of its NFS server.
    pub fn server_address(&self) -> Option<IpAddr> {
        self.options.split(',').find_map(|option| option.strip_prefix("addr=")?.parse().ok())
    }

    /// Returns whether it lists directories from its cache, without asking the server (nfs(5)).
    pub fn has_stale_listings(&self) -> bool {
        self.has("nocto")
    }

    /// Returns the option that keeps its locks from reaching other hosts.
    pub fn local_lock_option(&self) -> Option<&'static str> {
        LOCAL_LOCKS.into_iter().find(|option| self.has(option))
    }
}
