//! A host's storage: an overlay root on the shared image, and a data volume that can simulate a
//! power cut or a full disk.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use rustix::ioctl::{self, opcode};
use tempfile::TempDir;

use super::kit::system;
use crate::wait::POLL;

/// Maximum number of unmount attempts. Retries are needed because a host that has just exited keeps
/// the mount busy for a while.
const UNMOUNTS_MAX: u32 = 500;

/// A host's root file system, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    root: PathBuf,
}

impl Disk {
    /// Mounts an overlay on `image`, with its upper layer in `folder`.
    ///
    /// # Panics
    /// If the mount fails.
    pub fn mount_overlay(image: &Path, folder: &Path) -> Self {
        let [upper, work, root] = ["upper", "work", "root"].map(|name| folder.join(name));
        for made in [&upper, &work, &root] {
            fs::create_dir(made).expect("a folder of the test can be written");
        }
        let layers = format!(
            "lowerdir={},upperdir={},workdir={}",
            image.display(),
            upper.display(),
            work.display()
        );
        system("mount", &["-t", "overlay", "overlay", "-o", &layers, path_str(&root)]);
        Self { root }
    }

    /// Returns the mount point.
    pub fn root(&self) -> &Path {
        &self.root
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.root);
    }
}

/// A loop-mounted ext4 file system, unmounted on drop.
#[derive(Debug)]
pub struct Volume {
    image: PathBuf,
    mount_point: TempDir,
}

impl Volume {
    /// Creates a file system of this size in `folder` and mounts it.
    ///
    /// # Panics
    /// If that fails.
    pub fn new(folder: &Path, megabytes: u64) -> Self {
        // The agents of other tests would raise alerts about a full volume anywhere but in /run.
        let mount_point =
            TempDir::with_prefix_in("peerage-volume-", "/run").expect("root can write to /run");
        let image = folder.join("volume.ext4");
        let file = File::create(&image).expect("a folder of the test can be written");
        file.set_len(megabytes << 20).expect("a file can be as long");
        system("mkfs.ext4", &["-q", "-F", "-m", "0", path_str(&image)]);
        let volume = Self { image, mount_point };
        volume.mount();
        volume
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.mount_point.path()
    }

    /// Shuts the file system down like a power cut: unsynced data is lost. All I/O fails until
    /// [`Volume::remount_after_power_cut`].
    #[allow(unsafe_code)]
    pub fn cut_power(&self) {
        /// The `EXT4_IOC_SHUTDOWN` ioctl, and its flag for shutting down without flushing the file
        /// system's journal.
        const SHUTDOWN: ioctl::Opcode = opcode::read::<u32>(b'X', 125);
        const WITHOUT_FLUSH: u32 = 2;
        let folder = File::open(self.mount_point.path()).expect("a mounted folder opens");
        // SAFETY: the request reads one u32 and changes no memory of ours.
        let done = unsafe {
            let request = ioctl::Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSH);
            ioctl::ioctl(folder.as_fd(), request)
        };
        done.expect("a file system can be shut down");
    }

    /// Remounts the volume with the data that had reached the disk. The host must be off.
    ///
    /// # Panics
    /// If the mount fails.
    pub fn remount_after_power_cut(&mut self) {
        unmount(self.mount_point.path());
        // Mount a copy of the image file. Other test hosts might still hold the old mount, which
        // keeps the shut-down file system on the original image in use.
        let image = self.image.with_extension(format!("after-{}", super::kit::unique_name()));
        fs::copy(&self.image, &image).expect("a folder of the test can be written");
        self.image = image;
        self.mount();
    }

    fn mount(&self) {
        system("mount", &["-o", "loop", path_str(&self.image), path_str(self.mount_point.path())]);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        unmount(self.mount_point.path());
    }
}

fn unmount(path: &Path) {
    for _ in 0..UNMOUNTS_MAX {
        let done = Command::new("umount").arg(path).output();
        let busy = |stderr: &[u8]| String::from_utf8_lossy(stderr).contains("busy");
        match done {
            Ok(done) if !done.status.success() && busy(&done.stderr) => thread::sleep(POLL),
            _ => return,
        }
    }
    eprintln!("{} is still in use", path.display());
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("temporary folders have plain names")
}
