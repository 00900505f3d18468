//! The files of a VM, in the file systems that the appliance finds on its disks.
//!
//! If there is one system of the Unix kind, `/` is its root, with the mounts of its fstab. The top
//! level also has a folder for each file system, such as `@sda1`, and for each drive of Windows,
//! such as `C:`. Only one of these *views* is mounted at a time, so that absolute links stay in it.

use std::collections::BTreeMap;
use std::io::Write;

use peerage_guest::vm::VmErrorKind;
use peerage_guest::vm::files::{
    FileEntry, FileKind, FileListing, FilePage, GuestPath, escape_name,
};
use peerage_vm::{Result, fail};
use rustix::fs::FileType;

use super::fstab::{MissingMounts, local_mount_points};
use super::guestfish::Guestfish;
use super::{FileTree, not_found, to_time_ms};

/// The longest name of a file, in bytes: 255 characters of NTFS, in UTF-8.
const NAME_BYTES_MAX: usize = 1020;

pub(super) struct DiskTree {
    guestfish: Guestfish,
    /// The mount points and devices of each view, by the path of its root. Parents come first.
    views: BTreeMap<GuestPath, Vec<(String, String)>>,
    /// The root of the view that is mounted.
    mounted: Option<GuestPath>,
    /// What the system's own view lacks. It is known once that view has been mounted.
    missing: MissingMounts,
}

impl DiskTree {
    pub(super) fn inspect(guestfish: Guestfish) -> Result<Self> {
        let mut tree = Self {
            guestfish,
            views: BTreeMap::new(),
            mounted: None,
            missing: MissingMounts::default(),
        };
        for (device, kind) in tree.pairs("list-filesystems", &[])? {
            if let Some(name) = device.strip_prefix("/dev/")
                && !matches!(&*kind, "swap" | "unknown")
            {
                tree.add_view(&format!("@{}", name.replace('/', "-")), device.clone());
            }
        }
        // The file systems of an unrecognized system can still be read one by one.
        unless_refused(tree.inspect_system())?;
        if tree.views.is_empty() {
            fail!(
                Refused,
                "no file system was found in this backup: restore the VM or one of its disks instead"
            );
        }
        Ok(tree)
    }

    fn inspect_system(&mut self) -> Result<()> {
        let root = self.guestfish.call("inspect-os", &[])?;
        if root.is_empty() || root.contains(&b'\n') {
            return Ok(());
        }
        if self.guestfish.call("inspect-get-type %", &[&root])? == b"windows" {
            self.add_view("C:", String::from_utf8_lossy(&root).into_owned());
            for (letter, device) in self.pairs("inspect-get-drive-mappings %", &[&root])? {
                self.add_view(&format!("{letter:.1}:"), device);
            }
            return Ok(());
        }
        let mut mounts = self.pairs("inspect-get-mountpoints %", &[&root])?;
        let root = String::from_utf8_lossy(&root).into_owned();
        // libguestfs can mix up the disks that an fstab names by their letters. A mount point must
        // rather stay empty than show another disk's files.
        if mounts.iter().any(|(point, device)| (point == "/") != (*device == root)) {
            mounts.retain(|(_, device)| !device.starts_with("/dev/sd"));
        }
        mounts.retain(|(point, _)| point != "/");
        mounts.sort_by_key(|(point, _)| point.len());
        mounts.insert(0, ("/".to_owned(), root));
        self.views.insert(GuestPath::default(), mounts);
        Ok(())
    }

    fn add_view(&mut self, name: &str, device: String) {
        self.views.insert(GuestPath::from_bytes(name.as_bytes()), vec![("/".to_owned(), device)]);
    }

    /// Runs a command that prints lines of `KEY: VALUE`.
    fn pairs(&mut self, command: &str, arguments: &[&[u8]]) -> Result<Vec<(String, String)>> {
        let output = self.guestfish.call(command, arguments)?;
        let text = String::from_utf8_lossy(&output);
        let pairs = text.lines().filter_map(|line| line.rsplit_once(": "));
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Mounts the view that has `path`. Returns its root, and the path within it.
    fn enter(&mut self, path: &GuestPath) -> Result<Option<(GuestPath, Vec<u8>)>> {
        // `/` sorts first, so it is tried last.
        for (root, mounts) in self.views.iter().rev() {
            let Some(relative) = path.relative_to(root) else { continue };
            if self.mounted.as_ref() != Some(root) {
                self.mounted = None;
                self.guestfish.call("umount-all", &[])?;
                let mut mounted_points = Vec::new();
                for (point, device) in mounts {
                    let mounted =
                        self.guestfish.call("mount-ro % %", &[device.as_bytes(), point.as_bytes()]);
                    if point == "/" {
                        mounted?;
                    } else if unless_refused(mounted)?.is_none() {
                        // An fstab can name a disk that the backup leaves out.
                        continue;
                    }
                    mounted_points.push(GuestPath::from_bytes(point.as_bytes()));
                }
                if root.names().is_empty() {
                    self.missing = find_missing_mounts(&mut self.guestfish, &mounted_points)?;
                }
                self.mounted = Some(root.clone());
            }
            // With `/./` at its start, libguestfs takes no path for one of its own devices.
            return Ok(Some((root.clone(), [b"/", &relative[..]].concat())));
        }
        Ok(None)
    }

    fn describe(&mut self, path: &[u8]) -> Result<FileEntry> {
        let mut status = BTreeMap::new();
        for (key, value) in self.pairs("lstatns %", &[path])? {
            status.insert(key, value.parse::<i64>().unwrap_or_default());
        }
        let [mode, size, modified_s] = ["st_mode", "st_size", "st_mtime_sec"]
            .map(|key| status.get(key).copied().unwrap_or_default());
        let folder = FileEntry { modified_ms: to_time_ms(modified_s), ..FileEntry::default() };
        Ok(match FileType::from_raw_mode(mode as u32) {
            FileType::Directory => folder,
            FileType::RegularFile => {
                FileEntry { kind: FileKind::File, size: Some(size as u64), ..folder }
            }
            FileType::Symlink => {
                let target = escape_name(&self.guestfish.call("readlink %", &[path])?);
                FileEntry { kind: FileKind::Link, target: Some(target), ..folder }
            }
            _ => FileEntry { kind: FileKind::Other, ..folder },
        })
    }

    fn copy(&mut self, command: &str, path: &GuestPath, output: &mut dyn Write) -> Result<()> {
        let Some((_, inner)) = self.enter(path)? else {
            fail!(Refused, "this backup has no common root: download one of the folders in /");
        };
        self.guestfish.stream(command, &[&inner], &mut |data| {
            output.write_all(data).map_err(|error| VmErrorKind::Failed.error(error))
        })
    }
}

impl FileTree for DiskTree {
    fn resolve(&mut self, path: &GuestPath) -> Result<(GuestPath, FileEntry)> {
        if path.names().is_empty() {
            return Ok((path.clone(), FileEntry::default()));
        }
        let Some((root, inner)) = self.enter(path)? else { return Err(not_found(path)) };
        self.missing.check_path(path)?;
        let real = match self.guestfish.call("realpath %", &[&inner]) {
            Err(why) if why.kind == VmErrorKind::NotFound => return Err(not_found(path)),
            real => real?,
        };
        let resolved = root.join(&[b".", &real[..]].concat());
        self.missing.check_path(&resolved)?;
        Ok((resolved, self.describe(&real)?))
    }

    fn list(&mut self, folder: &GuestPath, after: Option<String>) -> Result<FileListing> {
        // Each name has its path within the view, unless it is a view itself.
        let mut page = FilePage::new(after);
        let mut entered = self.enter(folder);
        if folder.names().is_empty() {
            // The other views must stay reachable if the system's own cannot be mounted.
            entered = unless_refused(entered).map(Option::flatten);
        }
        if let Some((_, inner)) = entered? {
            let mut name = Vec::new();
            self.guestfish.stream("ls0 % -", &[&inner], &mut |data| {
                for &byte in data {
                    if byte == 0 {
                        if !matches!(&name[..], b"." | b"..") {
                            page.add(&name, Some([&inner[..], b"/", &name[..]].concat()));
                        }
                        name.clear();
                    } else if name.len() < NAME_BYTES_MAX {
                        name.push(byte);
                    }
                }
                Ok(())
            })?;
        }
        if folder.names().is_empty() {
            for root in self.views.keys() {
                page.add(root.name(), None);
            }
        }
        page.into_listing(|path| {
            let Some(path) = path else { return Ok(FileEntry::default()) };
            let unreadable = FileEntry { kind: FileKind::Other, ..FileEntry::default() };
            Ok(unless_refused(self.describe(&path))?.unwrap_or(unreadable))
        })
    }

    fn write_file(&mut self, file: &GuestPath, output: &mut dyn Write) -> Result<()> {
        self.copy("download % -", file, output)
    }

    fn check_archive(&mut self, folder: &GuestPath) -> Result<()> {
        // The appliance passes the path through a shell, which drops line feeds.
        if folder.to_bytes().contains(&b'\n') {
            fail!(Refused, "this path cannot be read by itself: download a folder above it");
        }
        self.enter(folder)?;
        self.missing.check_archive(folder)
    }

    fn write_folder(&mut self, folder: &GuestPath, output: &mut dyn Write) -> Result<()> {
        self.copy("tar-out % - numericowner:true xattrs:true acls:true", folder, output)
    }
}

/// Compares the fstab of the mounted system with the mounts that have succeeded.
fn find_missing_mounts(guestfish: &mut Guestfish, mounted: &[GuestPath]) -> Result<MissingMounts> {
    let fstab = unless_refused(guestfish.call("download /etc/fstab -", &[]))?.unwrap_or_default();
    let mut missing = Vec::new();
    for point in local_mount_points(&String::from_utf8_lossy(&fstab)) {
        if mounted.contains(&point) {
            continue;
        }
        // A mount point can be reached through a link, such as `/home` for `/var/home`.
        let inner = [b"/.", &point.to_bytes()[..]].concat();
        let real = unless_refused(guestfish.call("realpath %", &[&inner]))?;
        missing.push(point);
        missing.extend(real.as_deref().map(GuestPath::from_bytes));
    }
    Ok(MissingMounts(missing))
}

/// Turns the error of one command, after which the appliance still works, into `None`.
fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(why) if matches!(why.kind, VmErrorKind::Refused | VmErrorKind::NotFound) => Ok(None),
        result => result.map(Some),
    }
}
