//! Recognizes and unpacks the image of a container: a tarball of its root file system, as Proxmox VE
//! and LXC have, the unified tarball of Incus, or the SquashFS of a split image.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::FileExt as _;
use std::process;
use std::time::Duration;

use landlock::{
    ABI, Access as _, AccessFs, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, path_beneath_rules,
};
use peerage_base::process::Runner;
use peerage_guest::vm::printable;
use peerage_vm::container::tar::TarReader;
use peerage_vm::image::content::{Packing, SQUASHFS_MAGIC};
use peerage_vm::{Result, fail};

use super::Root;
use super::tree::Layout;
use crate::channel::ProgressReader;
use crate::error::{AtPath as _, damaged};
use crate::storage::decoders::decompress;
use crate::storage::qemu_img::SYSTEM_PATHS;
use crate::worker::{Worker, on_own_thread};

/// How much of a file [`extension_of`] needs. A block of bzip2 has up to 900 kB.
pub(crate) const HEAD_BYTES: usize = 1 << 20;

/// How many of the first entries of a tarball are looked at, and how much of it.
const ENTRIES_MAX: usize = 64;
const SEARCHED_BYTES_MAX: u64 = 16 << 20;

/// The directories with which a root file system can start.
const TOP_DIRS: [&str; 16] = [
    "bin", "boot", "dev", "etc", "home", "lib", "lib64", "media", "mnt", "opt", "proc", "root",
    "run", "sbin", "usr", "var",
];

const UNSQUASHFS_TIMEOUT: Duration = Duration::from_secs(3600);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Returns the extension for a file that starts with `head`, if that is the image of a container.
pub(crate) fn extension_of(head: &[u8]) -> Option<&'static str> {
    if head.starts_with(SQUASHFS_MAGIC) {
        return Some("squashfs");
    }
    let extension = match Packing::of(head)? {
        Packing::Gzip => "tar.gz",
        Packing::Xz => "tar.xz",
        Packing::Zstd => "tar.zst",
        Packing::Bzip2 => "tar.bz2",
        Packing::Tar => "tar",
        Packing::Zip => return None,
    };
    let input = decompress(head).ok()?.take(SEARCHED_BYTES_MAX);
    let mut archive = TarReader::new(input, |_, _| None);
    for _ in 0..ENTRIES_MAX {
        let entry = archive.next_entry().ok()??;
        let names = entry.components();
        if names.first().is_some_and(|first| *first == b"rootfs" || is_top_dir(first)) {
            return Some(extension);
        }
    }
    None
}

/// Reads a stored tarball to its end, to notice one that is incomplete.
pub(crate) fn check(worker: &Worker, name: &str, file: File) -> Result<()> {
    if is_squashfs(&file) {
        return Ok(());
    }
    read_to_end(worker, file).map_err(|error| damaged(name, error))
}

/// Fills an empty root from an image.
pub(super) fn unpack(worker: &Worker, name: &str, file: File, root: &Root) -> Result<()> {
    if is_squashfs(&file) {
        unsquash(name, &file, root)?;
        return root.remove_host_access(&worker.channel);
    }
    let size = file.metadata().at(name)?.len();
    let input = ProgressReader::new(&worker.channel, file, Some(size));
    let input = decompress(input).map_err(|error| damaged(name, error))?;
    root.unpack(&worker.channel, name, input, Layout::Image)
}

fn is_squashfs(file: &File) -> bool {
    let mut magic = [0; SQUASHFS_MAGIC.len()];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == *SQUASHFS_MAGIC
}

/// Runs the `unsquashfs` that the engine depends on. Landlock confines it to the image and the root.
fn unsquash(name: &str, file: &File, root: &Root) -> Result<()> {
    // Unlike the originals, these descriptors are inherited.
    let image = rustix::io::dup(file).at(name)?;
    let dir = rustix::io::dup(&root.dir).at(name)?;
    let mut command = process::Command::new("unsquashfs");
    // The queues are in MiB, and take 256 each by default.
    command.args(["-force", "-quiet", "-no-progress", "-data-queue", "16", "-frag-queue", "16"]);
    command.arg("-dest").arg(format!("/proc/self/fd/{}/.", dir.as_raw_fd()));
    command.arg(format!("/proc/self/fd/{}", image.as_raw_fd()));

    // Landlock binds a thread and the processes that it starts.
    let output = on_own_thread(|| {
        if let Err(why) = confine(file, root) {
            fail!(Failed, "unsquashfs cannot unpack {name}: {why}");
        }
        match Runner::new(command.into(), UNSQUASHFS_TIMEOUT).capture_blocking(OUTPUT_BYTES_MAX) {
            Ok(output) => Ok(output),
            Err(why) => fail!(Failed, "unsquashfs cannot unpack {name}: {why}"),
        }
    })?;
    if !output.status.success() {
        let why = printable(String::from_utf8_lossy(&output.stderr).trim());
        fail!(Failed, "unsquashfs cannot unpack {name}: {why}");
    }
    Ok(())
}

fn confine(image: &File, root: &Root) -> std::result::Result<(), RulesetError> {
    let all = AccessFs::from_all(ABI::V3);
    Ruleset::default()
        .handle_access(all)?
        .create()?
        .add_rules(path_beneath_rules(SYSTEM_PATHS, AccessFs::from_read(ABI::V3)))?
        .add_rules(path_beneath_rules(["/dev/null"], AccessFs::ReadFile | AccessFs::WriteFile))?
        .add_rule(PathBeneath::new(image, AccessFs::ReadFile))?
        .add_rule(PathBeneath::new(root.dir.as_fd(), all))?
        .restrict_self()
        .map(drop)
}

fn is_top_dir(name: &[u8]) -> bool {
    TOP_DIRS.iter().any(|dir| dir.as_bytes() == name)
}

/// Reads an archive to its end, where the checksum of its compression is.
fn read_to_end(worker: &Worker, file: File) -> io::Result<()> {
    let input = decompress(ProgressReader::new(&worker.channel, file, None))?;
    let mut archive = TarReader::new(input, |_, _| None);
    while archive.next_entry()?.is_some() {}
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}
