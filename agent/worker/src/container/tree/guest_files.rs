//! Reads and replaces single files of a container, which may be running.
//!
//! `openat2` resolves each path as if the container's root were the host's.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};

use peerage_base::atomic_file::rename_durably_at;
use peerage_guest::vm::architecture::Architecture;
use peerage_helper::files::nofollow::{list_names, unlink_if_exists};
use peerage_vm::container::setup::GuestFiles;
use peerage_vm::{Result, fail};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chownat, fchmod, fchown, mkdirat,
    openat, openat2, statat, symlinkat,
};
use rustix::io::Errno;

use super::walk::shown;
use crate::container::Root;
use crate::error::AtPath as _;

/// Maximum size of a file that is read.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The kernel asks for another attempt if any directory of the host is renamed meanwhile.
const ATTEMPTS_MAX: usize = 100;

/// The name of a file until it is complete.
const TEMPORARY: &str = ".peerage-new";

impl Root {
    /// Opens a path, unless it does not exist.
    fn open(&self, path: &str, flags: OFlags) -> Result<Option<OwnedFd>> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        for _ in 0..ATTEMPTS_MAX {
            match openat2(&self.dir, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
                Err(Errno::AGAIN) => {}
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                opened => return opened.map(Some).at(shown(path.as_bytes())),
            }
        }
        Err(Errno::AGAIN).at(shown(path.as_bytes()))
    }

    /// Refuses files whose init is for the other architecture, as from another node of a mixed cluster.
    pub(crate) fn check_architecture(&self) -> Result<()> {
        // An init that cannot be read says nothing about the architecture.
        let init = self.read("/sbin/init").ok().flatten().unwrap_or_default();
        match Architecture::of_program(&init) {
            Some(found) if found != Architecture::HOST => fail!(
                Refused,
                "the container's programs are for {found}, and this node is {host}: choose another \
                 node or another image",
                found = found.debian_name(),
                host = Architecture::HOST.debian_name()
            ),
            _ => Ok(()),
        }
    }

    /// Returns the host's IDs for the container's root.
    fn root_ids(&self) -> (Option<Uid>, Option<Gid>) {
        let user = Uid::from_raw(self.id_map.root_user());
        let group = Gid::from_raw(self.id_map.root_group());
        (Some(user), Some(group))
    }

    /// Opens a directory, and creates it and its parents if they are missing.
    fn provide_dir(&self, path: &str) -> Result<OwnedFd> {
        if let Some(dir) = self.open(path, OFlags::DIRECTORY)? {
            return Ok(dir);
        }
        let (parent, name) = split(path);
        let parent = self.provide_dir(parent)?;
        let shown_path = shown(path.as_bytes());
        let mode = if name == ".ssh" { 0o700 } else { 0o755 };
        mkdirat(&parent, name, mode.into()).at(&shown_path)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = openat(&parent, name, flags, Mode::empty()).at(&shown_path)?;
        let (user, group) = self.root_ids();
        fchown(&dir, user, group).at(&shown_path)?;
        Ok(dir)
    }

    /// Has `create` make the temporary file in the directory of `path`, and renames that.
    fn replace(
        &self,
        path: &str,
        create: impl FnOnce(&OwnedFd, &str) -> std::io::Result<()>,
    ) -> Result<()> {
        let (parent, name) = split(path);
        let dir = self.provide_dir(parent)?;
        let shown_path = shown(path.as_bytes());
        unlink_if_exists(&dir, TEMPORARY).at(&shown_path)?;
        create(&dir, name).at(&shown_path)?;
        rename_durably_at(dir.as_fd(), TEMPORARY.as_ref(), name.as_ref()).at(&shown_path)
    }
}

/// Returns the directory and the name of an absolute path.
fn split(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        parts => parts.unwrap_or(("/", path)),
    }
}

impl GuestFiles for Root {
    fn exists(&self, path: &str) -> bool {
        matches!(self.open(path, OFlags::PATH), Ok(Some(_)))
    }

    fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let shown_path = shown(path.as_bytes());
        // Opening a FIFO would block.
        let Some(file) = self.open(path, OFlags::NONBLOCK | OFlags::NOCTTY)? else {
            return Ok(None);
        };
        let file = File::from(file);
        let metadata = file.metadata().at(&shown_path)?;
        if !metadata.is_file() {
            return Ok(None);
        }
        if metadata.len() > FILE_BYTES_MAX {
            fail!(Refused, "{shown_path} is too large for a configuration file");
        }
        let mut contents = Vec::new();
        file.take(FILE_BYTES_MAX).read_to_end(&mut contents).at(&shown_path)?;
        Ok(Some(contents))
    }

    fn list(&self, path: &str) -> Result<Vec<String>> {
        let Some(dir) = self.open(path, OFlags::DIRECTORY)? else { return Ok(Vec::new()) };
        list_names(&dir).at(shown(path.as_bytes()))
    }

    fn write(&mut self, path: &str, contents: &[u8], mode: u32) -> Result<()> {
        self.replace(path, |dir, name| {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(openat(dir, TEMPORARY, flags, 0o600.into())?);
            file.write_all(contents)?;
            // A file that is replaced keeps its owner and its mode.
            match statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(old) if FileType::from_raw_mode(old.st_mode) == FileType::RegularFile => {
                    let user = Uid::from_raw(old.st_uid);
                    fchown(&file, Some(user), Some(Gid::from_raw(old.st_gid)))?;
                    fchmod(&file, (old.st_mode & 0o777).into())?;
                }
                _ => {
                    let (user, group) = self.root_ids();
                    fchown(&file, user, group)?;
                    fchmod(&file, mode.into())?;
                }
            }
            file.sync_all()
        })
    }

    fn link(&mut self, path: &str, target: &str) -> Result<()> {
        self.replace(path, |dir, _name| {
            symlinkat(target, dir, TEMPORARY)?;
            let (user, group) = self.root_ids();
            Ok(chownat(dir, TEMPORARY, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
        })
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        let (parent, name) = split(path);
        let Some(dir) = self.open(parent, OFlags::DIRECTORY)? else { return Ok(()) };
        unlink_if_exists(&dir, name).map(drop).at(shown(path.as_bytes()))
    }
}
