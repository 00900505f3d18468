//! Opens the root file system of an instance, from the host.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use std::{fs, thread};

use peerage_vm::Result;
use peerage_vm::container::{ContainerSpec, IdMap, Location};
use rustix::fs::{Mode, OFlags, Stat, mkdirat, open, openat, stat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use super::Containers;
use super::engine::{Instance, instance_path};
use super::pool_directory::{check_mount, volume_path};
use crate::error::AtPath as _;
use crate::storage::files::{self, IfMissing};

const ROOTFS: &str = "rootfs";

const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An open root file system. Its contents are never trusted.
pub(crate) struct Root {
    pub(super) dir: OwnedFd,
    /// The shift of its files' IDs.
    pub(super) id_map: IdMap,
    /// Whether it shares its file system with others, which it must not fill.
    pub(super) shares_space: bool,
    /// The free space of the thin pool or the ZFS pool, which its file system does not show.
    pub(super) pool_free_bytes: Option<u64>,
    /// The engine keeps a volume mounted while this connection is open. It is dropped after `dir`.
    _mount: Option<UnixStream>,
}

#[cfg(any(test, feature = "fuzzing"))]
impl Root {
    pub(crate) fn at(path: &std::path::Path, id_map: IdMap) -> Self {
        let dir = std::fs::File::open(path).unwrap().into();
        Self { dir, id_map, shares_space: true, pool_free_bytes: None, _mount: None }
    }
}

impl Containers<'_> {
    /// Opens the files of a container's own instance.
    pub(crate) fn open_own_root(&self, spec: &ContainerSpec) -> Result<Root> {
        self.open_root(&spec.root.location, &spec.instance_name())
    }

    /// Opens the files of an instance. In a directory, `name` can also be `INSTANCE/SNAPSHOT`.
    pub(crate) fn open_root(&self, location: &Location, name: &str) -> Result<Root> {
        let instance = self.engine.require(name)?;
        let volume = volume_path(name);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;

        let mut mount = None;
        let parent = if let Some(dir) = location.dir() {
            check_mount(location)?;
            files::open_dir(dir, &format!("{}/{volume}", Location::SUBDIRECTORY), IfMissing::Fail)?
        } else {
            let path = instance_path(name, "/sftp");
            let request = format!("GET {path} HTTP/1.1\r\nUpgrade: sftp\r\nConnection: Upgrade");
            mount = Some(self.engine.send_raw(&request, &[])?.0);
            let path = self.mount_point(&instance, name)?;
            open(&path, flags, Mode::empty()).at(&path)?
        };

        // An empty instance of LXD 5.0 lacks the directory.
        match mkdirat(&parent, ROOTFS, 0o755.into()) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error).at(&volume),
        }
        Ok(Root {
            dir: openat(&parent, ROOTFS, flags | OFlags::NOFOLLOW, Mode::empty()).at(&volume)?,
            id_map: instance.id_map("volatile.last_state.idmap")?,
            shares_space: mount.is_none(),
            pool_free_bytes: None,
            _mount: mount,
        })
    }

    /// Renames a stopped instance. That fails while its volume is mounted, and the engine keeps it
    /// so for up to 15 s after [`open_root`](Self::open_root). So this ends the engine's file server
    /// first, with the signal that the engine sends it before a start.
    pub(super) fn rename(&self, location: &Location, name: &str, new_name: &str) -> Result<()> {
        if location.dir().is_none() {
            let mount_point = self.mount_point(&self.engine.require(name)?, name)?;
            let rootfs = format!("{mount_point}/{ROOTFS}");
            let deadline = Instant::now() + UNMOUNT_TIMEOUT;
            while let Ok(status) = stat(&rootfs)
                && Instant::now() < deadline
            {
                if let Some(server) = find_file_server(&status) {
                    // It may just have exited by itself.
                    let _ = kill_process(server, Signal::INT);
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        self.engine.rename(name, new_name)
    }

    /// Returns where the engine mounts a volume. A snap has a mount namespace of its own.
    fn mount_point(&self, instance: &Instance, name: &str) -> Result<String> {
        let socket = self.engine.api.socket()?.to_string_lossy();
        let dir = match socket.trim_end_matches("/unix.socket") {
            "/run/incus" => "/var/lib/incus",
            dir => dir,
        };
        let pid = self.engine.server()?.server_pid;
        let pool = instance.settings.root("pool").unwrap_or_default();
        Ok(format!("/proc/{pid}/root{dir}/storage-pools/{pool}/{}", volume_path(name)))
    }
}

/// Returns the engine's `forkfile` process whose root is this directory.
fn find_file_server(rootfs: &Stat) -> Option<Pid> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Pid::from_raw(pids.find(|pid| is_file_server_of(*pid, rootfs))?)
}

fn is_file_server_of(pid: i32, rootfs: &Stat) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).nth(1) == Some(b"forkfile")
        && stat(format!("/proc/{pid}/root"))
            .is_ok_and(|root| root.st_dev == rootfs.st_dev && root.st_ino == rootfs.st_ino)
}
