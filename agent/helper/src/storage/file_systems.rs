//! Measures local file systems. Even a local one can hang: below a dead share, or on a suspended pool.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use peerage_base::blocking::run_isolated;
use peerage_monitor_proto::resources::FileSystem;
use peerage_monitor_proto::resources::mounts::{Mount, local_mounts};
use rustix::io::Errno;

const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

/// The directories that the agent's sandbox hides (`ProtectHome`).
const HIDDEN_DIRECTORIES: [&str; 2] = ["/home", "/root"];

/// Returns the mount table. A mount point need not be valid UTF-8.
pub fn read_mountinfo() -> String {
    String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()).into_owned()
}

/// Returns the usage of a local file system, or `None` if it cannot be read or has no size. May hang.
pub fn file_system_usage(mount: Mount) -> Option<FileSystem> {
    read_usage(mount).ok()?
}

/// Calls `read` with a mount, on a thread that may hang with it.
///
/// # Errors
/// The file system does not respond, or `read` fails.
pub async fn with_mount<T: Send + 'static>(
    mount: Mount,
    read: impl FnOnce(Mount) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let key = mount.remote_parent.as_ref().unwrap_or(&mount.path).clone();
    run_isolated(&key, MEASURE_TIMEOUT, move || read(mount)).await.map_err(io::Error::other)?
}

/// Returns the usage of a file system, or `None` if this user cannot reach it or it has no size.
/// May hang.
///
/// # Errors
/// The file system has failed.
pub fn read_usage(mount: Mount) -> io::Result<Option<FileSystem>> {
    let stats = match rustix::fs::statvfs(&mount.path) {
        Err(Errno::ACCESS | Errno::PERM | Errno::NOENT | Errno::NOTDIR | Errno::NOSYS) => {
            return Ok(None);
        }
        result => result?,
    };
    if stats.f_blocks == 0 || !fs::metadata(&mount.path)?.is_dir() {
        return Ok(None);
    }
    let used_blocks = stats.f_blocks.saturating_sub(stats.f_bfree);
    Ok(Some(FileSystem {
        mount: mount.path,
        used: used_blocks.saturating_mul(stats.f_frsize),
        total: stats.f_blocks.saturating_mul(stats.f_frsize),
        available: stats.f_bavail.saturating_mul(stats.f_frsize),
        type_name: mount.type_name,
        device: mount.device,
        inodes: inode_usage(stats.f_files, stats.f_ffree),
    }))
}

/// A file system without a fixed number of inodes reports none, or more free ones than it has.
fn inode_usage(total: u64, free: u64) -> Option<(u64, u64)> {
    Some((total.checked_sub(free).filter(|_| total > 0)?, total))
}

/// Measures the file systems that only root can reach.
pub(crate) async fn measure_hidden() -> Vec<FileSystem> {
    let mut hidden = Vec::new();
    for mount in local_mounts(&read_mountinfo()) {
        let usage =
            with_mount(mount, |mount| if is_hidden(&mount) { read_usage(mount) } else { Ok(None) });
        hidden.extend(usage.await.unwrap_or_default());
    }
    hidden
}

fn is_hidden(mount: &Mount) -> bool {
    let path = Path::new(&mount.path);

    HIDDEN_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
        || mount.type_name != "tmpfs" && path.ancestors().skip(1).any(is_private)
}

fn is_private(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o001 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// <https://github.com/netdata/netdata/issues/2664>
    #[test]
    fn dynamic_inodes_have_no_usage() {
        assert_eq!([inode_usage(5079, u64::MAX), inode_usage(0, 0)], [None; 2]);
        assert_eq!(inode_usage(10, 4), Some((6, 10)));
    }
}
