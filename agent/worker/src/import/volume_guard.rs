//! Opens a file or a block device of Proxmox VE, keeps QEMU from writing to it, and notices if
//! anything else does.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use peerage_vm::backup::CLUSTER_BYTES;
use peerage_vm::{Result, fail};
use rustix::fs::{major, minor};
use tracing::warn;

use crate::channel::Channel;
use crate::error::{AtPath as _, OrLog as _, run};
use crate::operations::upload::unpack::is_all_zero;
use crate::worker::is_plain_name;

/// The byte that QEMU locks while it may write, and the one by which it forbids others to write
/// (`RAW_LOCK_PERM_BASE` and `RAW_LOCK_SHARED_BASE` in `file-posix.c`).
const WRITER_BYTE: i64 = 101;
const NO_WRITERS_BYTE: i64 = 201;

pub(super) struct VolumeGuard {
    pub(super) path: String,
    pub(super) file: File,
    pub(super) is_device: bool,
    /// The result of `read_version` when the volume was opened.
    version: String,
    /// It follows `file`, which must be closed first.
    _activation: Option<Activation>,
}

/// A logical volume that is active only for the import. Proxmox VE deactivates those of stopped VMs.
struct Activation(String);

impl Activation {
    fn begin(path: &str) -> Option<Self> {
        let (group, name) = path.strip_prefix("/dev/")?.split_once('/')?;
        if Path::new(path).exists() || !is_plain_name(group) || !is_plain_name(name) {
            return None;
        }
        let volume = format!("{group}/{name}");
        // If this fails, the caller reports the missing device.
        if let Err(error) = run(&["lvchange", "--activate=y", "--ignoreactivationskip", &volume]) {
            warn!(volume, %error, "cannot activate the volume");
            return None;
        }
        Some(Self(volume))
    }
}

impl Drop for Activation {
    fn drop(&mut self) {
        if let Err(error) = run(&["lvchange", "--activate=n", &self.0]) {
            warn!(volume = self.0, %error, "cannot deactivate the volume again");
        }
    }
}

impl VolumeGuard {
    pub(super) fn open(path: &str) -> Result<Self> {
        let activation = Activation::begin(path);
        let kind = fs::metadata(path).at(path)?.file_type();
        let is_device = kind.is_block_device();
        if !is_device && !kind.is_file() {
            fail!(Invalid, "{path} is neither a file nor a block device");
        }
        // The names of devices are links. On a share, another host could plant a link to any file.
        if !path.starts_with("/dev/") && Path::new(path).is_symlink() {
            fail!(Refused, "{path} is a symbolic link, which is not followed");
        }

        // O_EXCL fails for a device that is mounted, or is part of another.
        let flags = if is_device { libc::O_EXCL } else { libc::O_NOFOLLOW };
        let file = match File::options().read(true).custom_flags(flags).open(path) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => return in_use(path),
            opened => opened.at(path)?,
        };
        // A file system without locks still has the other checks.
        fcntl(&file, FcntlArg::F_OFD_SETLK(&byte_lock(libc::F_RDLCK, NO_WRITERS_BYTE)))
            .or_log("cannot lock the source volume");

        let mut guard = Self {
            path: path.to_owned(),
            file,
            is_device,
            version: String::new(),
            _activation: activation,
        };
        guard.version = guard.read_version()?;
        Ok(guard)
    }

    /// Checks that the volume has no writer, and is as it was when it was opened.
    pub(super) fn check_untouched(&self, writers: &Writers) -> Result<()> {
        let path = &self.path;
        let mut lock = byte_lock(libc::F_WRLCK, WRITER_BYTE);
        let is_locked = fcntl(&self.file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
            && lock.l_type != libc::F_UNLCK as i16;
        if is_locked || writers.include(path, &self.file.metadata().at(path)?) {
            return in_use(path);
        }
        if self.read_version()? != self.version {
            fail!(
                Refused,
                "{path} has changed while it was copied: stop what writes to it, and import the \
                 VM again"
            );
        }
        Ok(())
    }

    /// Reads the volume, and returns how many bytes are in clusters that have more than zeros.
    pub(super) fn count_data(&self, channel: &Channel) -> Result<u64> {
        channel.report(format_args!("measuring the data on {}", self.path));
        let mut cluster = vec![0; CLUSTER_BYTES];
        let mut offset = 0;
        let mut data_bytes = 0;
        loop {
            channel.check_cancelled()?;
            let length = self.file.read_at(&mut cluster, offset).at(&self.path)?;
            if length == 0 {
                return Ok(data_bytes);
            }
            offset += length as u64;
            if !is_all_zero(&cluster[..length]) {
                data_bytes += length as u64;
            }
        }
    }

    /// Returns a text that changes with each write.
    fn read_version(&self) -> Result<String> {
        let path = &self.path;
        // Opening it again makes NFS ask the server, and finds a file that has taken its place.
        let metadata = File::open(path).and_then(|file| file.metadata()).at(path)?;
        if !self.is_device {
            return Ok(format!("{:?}", (metadata.ino(), metadata.len(), metadata.modified().ok())));
        }

        // A write counts only once it has left the page cache. A device without a cache has none.
        self.file.sync_all().or_log("cannot flush the source volume");
        let statistics =
            format!("/sys/dev/block/{}:{}/stat", major(metadata.rdev()), minor(metadata.rdev()));
        let text = fs::read_to_string(&statistics).at(&statistics)?;
        // These are the written and the discarded sectors (Linux's `block/stat.rst`).
        Ok(format!("{:?}", [6, 13].map(|field| text.split_whitespace().nth(field))))
    }
}

/// The links in /proc of all descriptors that are open for writing, each with its file's name.
pub(super) struct Writers(Vec<(PathBuf, OsString)>);

impl Writers {
    pub(super) fn scan() -> Self {
        let mut writers = Vec::new();
        let processes = entries("/proc".as_ref());
        for descriptor in processes.flat_map(|process| entries(&process.path().join("fd"))) {
            // The mode of the link is that of the descriptor.
            if descriptor.metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
                && let Ok(target) = fs::read_link(descriptor.path())
                && let Some(name) = target.file_name()
            {
                writers.push((descriptor.path(), name.to_owned()));
            }
        }
        Self(writers)
    }

    /// Follows only the links with the volume's name, since another may lead to a share that hangs.
    fn include(&self, path: &str, volume: &Metadata) -> bool {
        let real_path = fs::canonicalize(path).unwrap_or_default();
        let candidates =
            self.0.iter().filter(|(_, name)| Some(name.as_os_str()) == real_path.file_name());
        let mut files = candidates.filter_map(|(link, _)| fs::metadata(link).ok());
        files.any(|file| file.dev() == volume.dev() && file.ino() == volume.ino())
    }
}

fn byte_lock(kind: i32, byte: i64) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: byte as libc::off_t,
        l_len: 1,
        l_pid: 0,
    }
}

fn in_use<T>(path: &str) -> Result<T> {
    fail!(Refused, "{path} is in use: stop the VM, and whatever else has it open or mounted")
}

/// Lists a directory, which may have gone with its process.
fn entries(path: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(path).into_iter().flatten().flatten()
}
