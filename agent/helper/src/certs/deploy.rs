//! Atomic deployment of certificate files. `DIR/current` always points to a complete version, even
//! if the process is killed.
//!
//! A version is written to a directory that only root can enter, renamed once it is on disk, and
//! never modified. A single rename of the symlink activates it. The next request cleans up after a
//! killed process.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::{fmt, io};

use peerage_base::atomic_file::rename_durably_at;
use peerage_helper_proto::{CertFiles, NewFile};
use rustix::fs::{
    AtFlags, Mode, RenameFlags, fchmod, fstat, fsync, mkdirat, readlinkat, renameat, renameat_with,
    symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use tracing::{info, warn};

use super::bundle;
use crate::files::nofollow;
use crate::files::write::FileDraft;

/// The symlink through which programs read the certificate.
pub(crate) const CURRENT: &str = "current";

/// Temporary name of the symlink before it replaces [`CURRENT`].
const NEXT_LINK: &str = ".peerage-link";

/// Temporary name of a version's directory while it is written.
const UNFINISHED: &str = ".peerage-new";

/// Mode of a version's directory. It is owned by root, so the owner of the files cannot replace
/// them.
const FOLDER_MODE: u32 = 0o755;

/// Maximum number of times that a `current` entry written by another program is renamed out of the
/// way in one directory.
const ASIDE_MAX: u32 = 100;

/// Deploys a certificate in or below an allowlisted directory. Returns whether `current` changed.
///
/// # Errors
/// If the request is invalid, a foreign file is in the way, or the disk fails. `current` remains
/// complete.
pub(crate) fn deploy_certificate(allowed_dir: &Path, cert: &CertFiles) -> io::Result<bool> {
    let files = bundle::build_files(cert)?;
    let below = cert.folder.strip_prefix(allowed_dir).map_err(io::Error::other)?;
    let allowed_dir = nofollow::open_allowlisted_dir(allowed_dir)?;
    let create_missing = true;
    let folder = nofollow::open_descendant_dir(allowed_dir, below, create_missing)?;
    let versions = VersionsDir { folder: nofollow::reopen_readable(folder)?, path: &cert.folder };
    let current = versions.read_current_link()?;
    if matches!(current, CurrentLink::Foreign) && !cert.adopt {
        return Err(io::Error::other(
            "`current` in that directory was not created by peerage: choose another directory, or \
             set adopt=true to move it aside",
        ));
    }

    // Clean up after a process that was killed.
    versions.remove_version_dir(UNFINISHED)?;
    nofollow::unlink_if_exists(&versions.folder, NEXT_LINK)?;
    if let CurrentLink::Ours(version) = &current {
        versions.prune_old_versions(version)?;
        // If the deployed version cannot be read, replace it as if it had been modified.
        if versions.version_matches(version, &files).unwrap_or(false) {
            return Ok(false);
        }
    }

    let number = versions.list_versions()?.last().map_or(1, |last| last.number.saturating_add(1));
    let version = CertVersion { number, serial: cert.serial.clone() };
    let name = version.to_string();
    versions
        .write_version(&name, &files)
        .inspect_err(|_| drop(versions.remove_version_dir(UNFINISHED)))?;
    match current {
        CurrentLink::Missing => symlinkat(&name, &versions.folder, CURRENT)?,
        CurrentLink::Ours(_) => versions.switch_current_link(&name)?,
        CurrentLink::Foreign => versions.replace_foreign_current(&name)?,
    }
    versions.prune_old_versions(&version)?;
    info!("deployed the certificate {} in {}", cert.serial, cert.folder.display());
    Ok(true)
}

/// The state of the [`CURRENT`] symlink: missing, written by peerage, or written by another
/// program.
enum CurrentLink {
    Missing,
    Ours(CertVersion),
    Foreign,
}

/// A version directory, `peerage-NUMBER-SERIAL`. Later versions have higher numbers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CertVersion {
    number: u64,
    serial: String,
}

impl CertVersion {
    fn parse(name: &str) -> Option<Self> {
        let (number, serial) = name.strip_prefix("peerage-")?.split_once('-')?;
        let version = Self { number: number.parse().ok()?, serial: serial.to_owned() };
        let is_hex = serial.chars().all(|c| c.is_ascii_hexdigit());
        (is_hex && version.to_string() == name).then_some(version)
    }
}

impl fmt::Display for CertVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "peerage-{}-{}", self.number, self.serial)
    }
}

/// The directory that holds the versions of one certificate.
struct VersionsDir<'a> {
    folder: OwnedFd,
    /// The directory's path, used only in log messages.
    path: &'a Path,
}

impl VersionsDir<'_> {
    fn read_current_link(&self) -> io::Result<CurrentLink> {
        match readlinkat(&self.folder, CURRENT, Vec::new()) {
            Ok(to) => Ok(CertVersion::parse(&to.to_string_lossy())
                .map_or(CurrentLink::Foreign, CurrentLink::Ours)),
            Err(Errno::NOENT) => Ok(CurrentLink::Missing),
            // The entry is not a symlink.
            Err(Errno::INVAL) => Ok(CurrentLink::Foreign),
            Err(error) => Err(error.into()),
        }
    }

    /// Lists all versions, oldest first.
    fn list_versions(&self) -> io::Result<Vec<CertVersion>> {
        let names = nofollow::list_names(&self.folder)?;
        let mut versions: Vec<_> =
            names.iter().filter_map(|name| CertVersion::parse(name)).collect();
        versions.sort();
        Ok(versions)
    }

    /// Returns whether a version has exactly these file contents, owners and modes.
    fn version_matches(&self, version: &CertVersion, files: &[NewFile]) -> io::Result<bool> {
        let folder = self.open_subdir(&version.to_string())?;
        for file in files {
            if FileDraft::in_open_dir(&folder, file.clone())?.differs_from_existing()? {
                return Ok(false);
            }
        }
        let stat = fstat(&folder)?;
        Ok(stat.st_uid == geteuid().as_raw() && stat.st_mode & 0o777 == FOLDER_MODE)
    }

    fn write_version(&self, name: &str, files: &[NewFile]) -> io::Result<()> {
        mkdirat(&self.folder, UNFINISHED, Mode::RWXU)?;
        let new = self.open_subdir(UNFINISHED)?;
        if fstat(&new)?.st_uid != geteuid().as_raw() {
            return Err(io::Error::other(
                "a directory that the helper created there now belongs to another user",
            ));
        }
        for file in files {
            FileDraft::in_open_dir(&new, file.clone())?.write_in_place()?;
        }
        fchmod(&new, Mode::from_raw_mode(FOLDER_MODE))?;
        fsync(&new)?;
        rename_durably_at(self.folder.as_fd(), UNFINISHED.as_ref(), name.as_ref())
    }

    fn switch_current_link(&self, name: &str) -> io::Result<()> {
        symlinkat(name, &self.folder, NEXT_LINK)?;
        Ok(renameat(&self.folder, NEXT_LINK, &self.folder, CURRENT)?)
    }

    /// Replaces a `current` entry that another program wrote with a symlink to version `name`. The
    /// old entry is kept under an unused name.
    fn replace_foreign_current(&self, name: &str) -> io::Result<()> {
        let Self { folder, path } = self;
        let taken = nofollow::list_names(folder)?;
        let mut names = (1..=ASIDE_MAX).map(|number| format!("{CURRENT}.before-peerage-{number}"));
        let aside = names.find(|aside| !taken.contains(aside)).ok_or_else(|| {
            io::Error::other(format!(
                "another program has replaced `current` {ASIDE_MAX} times: stop that program"
            ))
        })?;
        symlinkat(name, folder, &aside)?;
        if renameat_with(folder, &aside, folder, CURRENT, RenameFlags::EXCHANGE).is_err() {
            // NFS does not support `RENAME_EXCHANGE`, so `current` is briefly missing there.
            nofollow::unlink_if_exists(folder, &aside)?;
            renameat(folder, CURRENT, folder, &aside)?;
            symlinkat(name, folder, CURRENT)?;
        }
        info!("moved {} aside to {aside}", path.join(CURRENT).display());
        Ok(())
    }

    /// Removes all versions except the current one and that of the previous certificate.
    fn prune_old_versions(&self, current: &CertVersion) -> io::Result<()> {
        // The new symlink must be durable before a version that it replaced is removed.
        fsync(&self.folder)?;
        let versions = self.list_versions()?;
        let previous = versions.iter().rfind(|old| *old < current && old.serial != current.serial);
        for old in versions.iter().filter(|old| *old != current && Some(*old) != previous) {
            if let Err(error) = self.remove_version_dir(&old.to_string()) {
                warn!("{old} stays in {}: {error}", self.path.display());
            }
        }
        Ok(())
    }

    /// Removes our files from a directory, then the directory. Fails if it contains other files.
    fn remove_version_dir(&self, name: &str) -> io::Result<()> {
        let folder = match self.open_subdir(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            folder => folder?,
        };
        let outcomes = bundle::NAMES.map(|file| nofollow::unlink_if_exists(&folder, file));
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?;
        Ok(unlinkat(&self.folder, name, AtFlags::REMOVEDIR)?)
    }

    fn open_subdir(&self, name: &str) -> io::Result<OwnedFd> {
        let create_missing = false;
        let subdir = nofollow::open_descendant_dir(
            self.folder.try_clone()?,
            Path::new(name),
            create_missing,
        )?;
        nofollow::reopen_readable(subdir)
    }
}
