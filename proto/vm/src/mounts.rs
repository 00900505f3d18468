//! What the mount table says about a storage (proc_pid_mountinfo(5)).

use std::path::Path;

/// The mount options with which a lock does not reach other hosts (nfs(5)).
const LOCAL_LOCKS: [&str; 4] = ["nolock", "local_lock=all", "local_lock=posix", "local_lock=flock"];

/// A mounted file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mount<'t> {
    /// Its mount point.
    pub path: &'t str,
    type_name: &'t str,
    options: &'t str,
}

impl<'t> Mount<'t> {
    /// Returns the mount that contains `path`.
    pub fn containing(mountinfo: &'t str, path: &str) -> Option<Self> {
        let mounts = mountinfo.lines().filter_map(|line| {
            Some(Self {
                path: line.split(' ').nth(4)?,
                type_name: line.split_once(" - ")?.1.split(' ').next()?,
                options: line.rsplit(' ').next()?,
            })
        });
        mounts.filter(|it| Path::new(path).starts_with(it.path)).max_by_key(|it| it.path.len())
    }

    /// Returns whether other hosts can write to it.
    pub fn is_remote(&self) -> bool {
        ["nfs", "cifs", "smb", "ceph", "fuse.", "gfs2", "ocfs2"]
            .iter()
            .any(|it| self.type_name.starts_with(it))
    }

    /// Returns whether it has SMB's mandatory locks. QEMU locks bytes of an image's header, and can
    /// then no longer write that header.
    pub fn has_mandatory_locks(&self) -> bool {
        matches!(self.type_name, "cifs" | "smb3") && !self.has("nobrl")
    }

    /// Returns whether it has an option.
    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|it| it == option)
    }

    /// Returns the option that keeps its locks from reaching other hosts.
    pub fn local_lock_option(&self) -> Option<&'static str> {
        LOCAL_LOCKS.into_iter().find(|option| self.has(option))
    }
}
