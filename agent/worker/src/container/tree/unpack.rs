//! Unpacks an untrusted tar stream into a root file system that no container uses yet.
//!
//! It follows no link, and makes no device: an unprivileged container could open one of the host's.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use nix::unistd::{Group, User};
use peerage_guest::vm::{VmError, VmErrorKind, printable};
use peerage_vm::container::tar::{
    AccountKind, Entry, EntryKind, Extent, TarReader, components, is_kept_attribute,
};
use peerage_vm::container::{PCT_CONFIG, PCT_FIREWALL};
use peerage_vm::{Result, fail};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags, chmodat, chownat,
    fchmod, fchown, fsetxattr, futimens, linkat, mkdirat, mknodat, openat, symlinkat, unlinkat,
    utimensat,
};
use rustix::io::Errno;

use super::walk::{ATTRIBUTE_BYTES_MAX, attribute_names, check_depth, shown};
use crate::channel::Channel;
use crate::channel::frame_reader::FrameReader;
use crate::container::Root;
use crate::error::{AtPath as _, damaged};
use crate::storage::space;

/// The size and the number of the blocks between the decoder and the writer.
const BLOCK_BYTES: usize = 256 << 10;
const BLOCKS_MAX: usize = 8;

/// The free space is checked after this many bytes. An entry counts as one block of a file system.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
const ENTRY_BYTES: u64 = 4096;

const DIR_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Where the root file system is in an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// At its top.
    Plain,
    /// At its top, beside the configuration of Proxmox VE.
    Vzdump,
    /// In `rootfs`, beside the metadata of Incus, which is ignored.
    Unified,
    /// `Vzdump` or `Unified`, depending on the first entry.
    Image,
}

/// A directory that is being filled. It gets its metadata when it is left, so that its time stays
/// and its new files inherit no ACL.
struct OpenDir {
    name: Vec<u8>,
    dir: OwnedFd,
    entry: Option<Entry>,
}

/// The result of the system call that creates an entry, with the open file if that is a regular one.
type Created = rustix::io::Result<Option<File>>;

struct Unpacker<'u> {
    root: &'u Root,
    channel: &'u Channel,
    archive_name: &'u str,
    layout: Layout,
    /// The root, and the directories down to the last entry.
    stack: Vec<OpenDir>,
    buffer: Vec<u8>,
    unchecked_bytes: u64,
    written_bytes: u64,
    skipped_devices: u64,
}

impl Root {
    /// Unpacks the archive `name`. Another thread reads `input`, to its end.
    pub(crate) fn unpack(
        &self,
        channel: &Channel,
        name: &str,
        input: impl Read + Send,
        layout: Layout,
    ) -> Result<()> {
        let (sender, blocks) = sync_channel(BLOCKS_MAX);
        thread::scope(|scope| {
            let reader = scope.spawn(move || read_blocks(input, &sender));
            let unpacked = self.unpack_blocks(channel, name, FrameReader::new(blocks), layout);
            let read = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            channel.check_cancelled()?;
            read.map_err(|error| damaged(name, error))?;
            unpacked
        })
    }

    fn unpack_blocks(
        &self,
        channel: &Channel,
        archive_name: &str,
        input: impl Read,
        layout: Layout,
    ) -> Result<()> {
        let dir = self.dir.try_clone().at(shown(b""))?;
        let mut unpacker = Unpacker {
            root: self,
            channel,
            archive_name,
            layout,
            stack: vec![OpenDir { name: Vec::new(), dir, entry: None }],
            buffer: vec![0; BLOCK_BYTES],
            unchecked_bytes: 0,
            written_bytes: 0,
            skipped_devices: 0,
        };
        let mut archive = TarReader::new(input, look_up_account);
        while let Some(entry) =
            archive.next_entry().map_err(|error| damaged(archive_name, error))?
        {
            unpacker.add(&entry, &mut archive)?;
        }
        unpacker.leave_dirs(0)?;
        unpacker.report_omissions();
        if !archive.unknown_names.is_empty() {
            let names = printable(Vec::from_iter(archive.unknown_names.clone()).join(", "));
            channel.warn(format_args!(
                "the ACL entries for {names} are left out, because this host has no such accounts"
            ));
        }
        // The checksum of a compressed archive is at its end.
        io::copy(&mut archive.into_inner(), &mut io::sink()).at(archive_name).map(drop)
    }

    /// Deletes all of its files.
    pub(crate) fn clear(&self) -> Result<()> {
        let path = format!("/proc/self/fd/{}", self.dir.as_raw_fd());
        for entry in fs::read_dir(path).at(shown(b""))? {
            let entry = entry.at(shown(b""))?;
            // Neither call follows a link.
            let removed = match entry.file_type() {
                Ok(file_type) if file_type.is_dir() => fs::remove_dir_all(entry.path()),
                _ => fs::remove_file(entry.path()),
            };
            removed.at(shown(entry.file_name().as_encoded_bytes()))?;
        }
        // New files would inherit a default ACL.
        let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
        for name in attribute_names(&self.dir, &mut buffer).at(shown(b""))? {
            if is_kept_attribute(name.as_bytes()) {
                rustix::fs::fremovexattr(&self.dir, &name).at(shown(b""))?;
            }
        }
        Ok(())
    }
}

/// Sends `input` in blocks, and then an empty one. It stops early if nobody receives them.
fn read_blocks(mut input: impl Read, sender: &SyncSender<Vec<u8>>) -> io::Result<()> {
    loop {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        let length = input.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        if sender.send(block).is_err() || length == 0 {
            return Ok(());
        }
    }
}

/// tar writes an ID in an ACL as the name that it has on the host. Debian's own names have the same
/// IDs everywhere.
fn look_up_account(kind: AccountKind, name: &str) -> Option<u32> {
    match kind {
        AccountKind::User => Some(User::from_name(name).ok()??.uid.as_raw()),
        AccountKind::Group => Some(Group::from_name(name).ok()??.gid.as_raw()),
    }
}

impl Unpacker<'_> {
    fn add(&mut self, entry: &Entry, data: &mut impl Read) -> Result<()> {
        self.account_for(ENTRY_BYTES)?;
        check_depth(&entry.path)?;
        let Some(names) = self.locate(&entry.path)? else { return Ok(()) };
        if entry.kind == EntryKind::Device {
            // The engine mounts its own /dev over that of the image.
            if names.first().is_none_or(|first| *first != b"dev") {
                self.skipped_devices += 1;
            }
            return Ok(());
        }

        if entry.kind == EntryKind::Directory {
            self.enter(&names, &entry.path)?;
            // The stack starts with the root, so this is the directory that was just entered.
            self.stack[names.len()].entry = Some(entry.clone());
            return Ok(());
        }
        let Some((name, parents)) = names.split_last() else {
            return Err(self.escape_error(&entry.path));
        };
        self.enter(parents, &entry.path)?;
        let mut created = self.create(name, entry);
        if matches!(created, Ok(Err(Errno::EXIST))) {
            // As in tar, a later entry replaces an earlier one.
            unlinkat(self.current_dir(), *name, AtFlags::empty()).at(shown(&entry.path))?;
            created = self.create(name, entry);
        }

        let file = created?.at(shown(&entry.path))?;
        match (&entry.kind, file) {
            (EntryKind::File { size, extents }, Some(file)) => {
                self.fill(&file, *size, extents, data, &entry.path)?;
                set_metadata(&file, entry)
            }
            (EntryKind::HardLink(_), _) => Ok(()),
            _ => set_metadata_at(self.current_dir(), name, entry).at(shown(&entry.path)),
        }
    }

    /// Returns the names that lead to a path of the archive, unless it is outside the root.
    fn locate<'p>(&mut self, path: &'p [u8]) -> Result<Option<Vec<&'p [u8]>>> {
        let names = components(path);
        if names.iter().any(|name| *name == b"..") {
            return Err(self.escape_error(path));
        }
        if self.layout == Layout::Image
            && let Some(first) = names.first()
        {
            let is_unified = matches!(*first, b"rootfs" | b"metadata.yaml" | b"templates");
            self.layout = if is_unified { Layout::Unified } else { Layout::Vzdump };
        }
        let is_path = |other: &str| names == components(other.as_bytes());
        Ok(match (self.layout, names.split_first()) {
            (Layout::Unified, Some((first, rest))) if *first == b"rootfs" => Some(rest.to_vec()),
            (Layout::Unified, _) => None,
            (Layout::Vzdump, _) if is_path(PCT_CONFIG) || is_path(PCT_FIREWALL) => None,
            _ => Some(names),
        })
    }

    fn escape_error(&self, path: &[u8]) -> VmError {
        VmErrorKind::Invalid.error(format_args!(
            "{} has the path {:?}, which leads out of its directory or through a link: pack the root \
             file system again with tar",
            self.archive_name,
            printable(String::from_utf8_lossy(path))
        ))
    }

    fn current_dir(&self) -> BorrowedFd<'_> {
        self.stack[self.stack.len() - 1].dir.as_fd()
    }

    /// Makes `names` the open directories, and creates those that are missing. `path` is for errors.
    fn enter(&mut self, names: &[&[u8]], path: &[u8]) -> Result<()> {
        let pairs = self.stack[1..].iter().zip(names);
        let shared = pairs.take_while(|(open, name)| open.name == **name).count();
        self.leave_dirs(shared + 1)?;
        for name in &names[shared..] {
            match mkdirat(self.current_dir(), *name, 0o755.into()) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error).at(shown(path)),
            }
            let dir = self.open_dir(self.current_dir(), name, path)?;
            self.stack.push(OpenDir { name: name.to_vec(), dir, entry: None });
        }
        Ok(())
    }

    fn open_dir(&self, parent: BorrowedFd<'_>, name: &[u8], path: &[u8]) -> Result<OwnedFd> {
        match openat(parent, name, DIR_FLAGS, Mode::empty()) {
            Err(Errno::LOOP | Errno::NOTDIR) => Err(self.escape_error(path)),
            opened => opened.at(shown(path)),
        }
    }

    /// Finishes all but the first `kept` open directories.
    fn leave_dirs(&mut self, kept: usize) -> Result<()> {
        for OpenDir { dir, entry, .. } in self.stack.drain(kept..).rev() {
            if let Some(entry) = entry {
                set_metadata(&dir, &entry)?;
            }
        }
        Ok(())
    }

    /// Creates anything but a directory in the current one. The outer error refuses the archive.
    fn create(&mut self, name: &[u8], entry: &Entry) -> Result<Created> {
        if let EntryKind::HardLink(target) = &entry.kind {
            return self.link(name, target);
        }
        let dir = self.current_dir();
        let private = Mode::from(0o600);
        Ok(match &entry.kind {
            EntryKind::Symlink(target) => symlinkat(target.as_slice(), dir, name).map(|()| None),
            EntryKind::Fifo => mknodat(dir, name, FileType::Fifo, private, 0).map(|()| None),
            EntryKind::Whiteout => {
                mknodat(dir, name, FileType::CharacterDevice, private, 0).map(|()| None)
            }
            _ => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                openat(dir, name, flags, private).map(|file| Some(file.into()))
            }
        })
    }

    fn link(&mut self, name: &[u8], target: &[u8]) -> Result<Created> {
        let names = self.locate(target)?.unwrap_or_default();
        let Some((target_name, parents)) = names.split_last() else {
            return Err(self.escape_error(target));
        };
        let mut dir = self.root.dir.try_clone().at(shown(target))?;
        for parent in parents {
            dir = self.open_dir(dir.as_fd(), parent, target)?;
        }
        Ok(linkat(&dir, *target_name, self.current_dir(), name, AtFlags::empty()).map(|()| None))
    }

    fn fill(
        &mut self,
        file: &File,
        size: u64,
        extents: &[Extent],
        data: &mut impl Read,
        path: &[u8],
    ) -> Result<()> {
        let mut end = 0;
        for extent in extents {
            end = extent.offset + extent.length;
            let mut position = extent.offset;
            while position < end {
                let length = (end - position).min(BLOCK_BYTES as u64);
                self.account_for(length)?;
                let buffer = &mut self.buffer[..length as usize];
                data.read_exact(buffer).map_err(|error| damaged(self.archive_name, error))?;
                if let Err(error) = file.write_all_at(buffer, position) {
                    return Err(error).at(shown(path));
                }
                position += length;
            }
        }
        if end != size {
            file.set_len(size).at(shown(path))?;
        }
        Ok(())
    }

    /// Stops for a cancellation, or before the storage is so full that VMs on it would pause.
    fn account_for(&mut self, bytes: u64) -> Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < SPACE_CHECK_BYTES {
            return Ok(());
        }
        self.written_bytes += std::mem::take(&mut self.unchecked_bytes);
        let free_bytes = match self.root.pool_free_bytes {
            Some(before) => space::less_reserve(before).saturating_sub(self.written_bytes),
            None if self.root.shares_space => {
                space::free_bytes_around(&self.root.dir, "the storage")?
            }
            None => u64::MAX,
        };
        if free_bytes < SPACE_CHECK_BYTES {
            fail!(Failed, "{} cannot be unpacked, because the storage is full", self.archive_name);
        }
        self.channel.check_cancelled()
    }

    fn report_omissions(&self) {
        if self.skipped_devices > 0 {
            self.channel.report(format_args!(
                "device files are left out, because a container cannot have them: {}",
                self.skipped_devices
            ));
        }
    }
}

fn times_of(entry: &Entry) -> Timestamps {
    let time = Timespec { tv_sec: entry.modified_s, tv_nsec: entry.modified_ns.into() };
    Timestamps { last_access: time, last_modification: time }
}

/// A change of the owner clears the set-ID bits and the capabilities, so it comes first.
fn set_metadata(file: impl AsFd, entry: &Entry) -> Result<()> {
    match try_set_metadata(&file, entry) {
        Ok(()) => Ok(()),
        Err(Errno::NOTSUP) => fail!(
            Refused,
            "{} has an ACL or an extended attribute, which the storage's file system cannot keep: \
             choose another storage",
            shown(&entry.path)
        ),
        Err(error) => Err(error).at(shown(&entry.path)),
    }
}

/// Sets the metadata of a file that was just created, and cannot be opened.
fn set_metadata_at(dir: BorrowedFd<'_>, name: &[u8], entry: &Entry) -> rustix::io::Result<()> {
    let owner = Some(Uid::from_raw(entry.uid));
    chownat(dir, name, owner, Some(Gid::from_raw(entry.gid)), AtFlags::SYMLINK_NOFOLLOW)?;
    if !matches!(entry.kind, EntryKind::Symlink(_)) {
        chmodat(dir, name, entry.mode.into(), AtFlags::empty())?;
    }
    utimensat(dir, name, &times_of(entry), AtFlags::SYMLINK_NOFOLLOW)
}

fn try_set_metadata(file: impl AsFd, entry: &Entry) -> rustix::io::Result<()> {
    fchown(&file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
    fchmod(&file, entry.mode.into())?;
    for (name, value) in entry.attributes.iter().filter(|(name, _)| is_kept_attribute(name)) {
        fsetxattr(&file, name.as_slice(), value, XattrFlags::empty())?;
    }
    futimens(&file, &times_of(entry))
}
