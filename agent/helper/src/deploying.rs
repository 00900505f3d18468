//! The files of a certificate. `FOLDER/current` leads to a whole version at every moment, also after a kill.
//!
//! A version is written in a folder that only root may enter, gets its name when it is on the disk, and is never
//! changed. One rename of the link puts it in force. The next request clears what a killed process left.

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use peerage_model::hands::{CertFiles, NewFile};
use rustix::fs::{
    AtFlags, Mode, RenameFlags, fchmod, fstat, fsync, mkdirat, readlinkat, renameat, renameat_with,
    symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use tracing::{info, warn};

use super::writing::Draft;
use super::{bundle, folders};

/// The link that programs read through.
pub(super) const CURRENT: &str = "current";

/// The link before it replaces [`CURRENT`].
const NEXT_LINK: &str = ".peerage-link";

/// The folder of a version while it is written.
const UNFINISHED: &str = ".peerage-new";

/// The mode of a version's folder. It belongs to root, so the owner of the files cannot swap them.
const FOLDER_MODE: u32 = 0o755;

/// How many adopted entries one folder keeps aside.
const ASIDE_MAX: u32 = 100;

/// Deploys a certificate in or below a listed folder. Answers with whether `current` changed.
///
/// # Errors
/// The request is unfit, something of others is in the way, or the disk fails. `current` is whole all the same.
pub(super) fn deploy(listed: &Path, cert: &CertFiles) -> io::Result<bool> {
    let files = bundle::files(cert).map_err(io::Error::other)?;
    let below = cert.folder.strip_prefix(listed).map_err(io::Error::other)?;
    let folder = folders::open(folders::descend(folders::find(listed)?, below, true)?)?;
    let versions = Versions { folder, path: &cert.folder };
    let current = versions.current()?;
    if matches!(current, Current::Foreign) && !cert.adopt {
        return Err(io::Error::other(
            "peerage did not write `current` there: choose another folder, or set adopt=true to move it aside",
        ));
    }
    versions.remove(UNFINISHED)?;
    folders::unlink(&versions.folder, NEXT_LINK)?;
    if let Current::Ours(version) = &current {
        versions.prune(version)?;
        // A version that cannot be read is replaced like one that was changed.
        if versions.holds(version, &files).unwrap_or(false) {
            return Ok(false);
        }
    }
    let number = versions.all()?.last().map_or(1, |last| last.number.saturating_add(1));
    let version = Version { number, serial: cert.serial.clone() };
    let name = version.to_string();
    versions.write(&name, &files).inspect_err(|_| drop(versions.remove(UNFINISHED)))?;
    match current {
        Current::Missing => symlinkat(&name, &versions.folder, CURRENT)?,
        Current::Ours(_) => versions.switch(&name)?,
        Current::Foreign => versions.adopt(&name)?,
    }
    versions.prune(&version)?;
    info!("deployed the certificate {} in {}", cert.serial, cert.folder.display());
    Ok(true)
}

/// What has the name [`CURRENT`].
enum Current {
    Missing,
    Ours(Version),
    Foreign,
}

/// A folder `peerage-NUMBER-SERIAL`. A later version has a higher number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    number: u64,
    serial: String,
}

impl Version {
    fn named(name: &str) -> Option<Self> {
        let (number, serial) = name.strip_prefix("peerage-")?.split_once('-')?;
        let version = Self { number: number.parse().ok()?, serial: serial.to_owned() };
        let is_hex = serial.chars().all(|c| c.is_ascii_hexdigit());
        (is_hex && version.to_string() == name).then_some(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "peerage-{}-{}", self.number, self.serial)
    }
}

/// The folder of one certificate.
struct Versions<'a> {
    folder: OwnedFd,
    /// For the log only.
    path: &'a Path,
}

impl Versions<'_> {
    fn current(&self) -> io::Result<Current> {
        match readlinkat(&self.folder, CURRENT, Vec::new()) {
            Ok(to) => {
                Ok(Version::named(&to.to_string_lossy()).map_or(Current::Foreign, Current::Ours))
            }
            Err(Errno::NOENT) => Ok(Current::Missing),
            Err(Errno::INVAL) => Ok(Current::Foreign),
            Err(error) => Err(error.into()),
        }
    }

    /// The oldest comes first.
    fn all(&self) -> io::Result<Vec<Version>> {
        let names = folders::names(&self.folder)?;
        let mut all: Vec<_> = names.iter().filter_map(|name| Version::named(name)).collect();
        all.sort();
        Ok(all)
    }

    /// Whether a version has these files, with their owners and modes.
    fn holds(&self, version: &Version, files: &[NewFile]) -> io::Result<bool> {
        let folder = self.enter(&version.to_string())?;
        for file in files {
            if Draft::within(&folder, file.clone())?.differs()? {
                return Ok(false);
            }
        }
        let about = fstat(&folder)?;
        Ok(about.st_uid == geteuid().as_raw() && about.st_mode & 0o777 == FOLDER_MODE)
    }

    fn write(&self, name: &str, files: &[NewFile]) -> io::Result<()> {
        mkdirat(&self.folder, UNFINISHED, Mode::RWXU)?;
        let new = self.enter(UNFINISHED)?;
        if fstat(&new)?.st_uid != geteuid().as_raw() {
            return Err(io::Error::other("a folder that root made there belongs to another user"));
        }
        for file in files {
            Draft::within(&new, file.clone())?.create()?;
        }
        fchmod(&new, Mode::from_raw_mode(FOLDER_MODE))?;
        fsync(&new)?;
        renameat(&self.folder, UNFINISHED, &self.folder, name)?;
        Ok(fsync(&self.folder)?)
    }

    fn switch(&self, name: &str) -> io::Result<()> {
        symlinkat(name, &self.folder, NEXT_LINK)?;
        Ok(renameat(&self.folder, NEXT_LINK, &self.folder, CURRENT)?)
    }

    /// Makes the link under a free name, and swaps it with the foreign entry.
    fn adopt(&self, name: &str) -> io::Result<()> {
        let Self { folder, path } = self;
        let taken = folders::names(folder)?;
        let mut names = (1..=ASIDE_MAX).map(|number| format!("{CURRENT}.before-peerage-{number}"));
        let aside = names.find(|aside| !taken.contains(aside)).ok_or_else(|| {
            io::Error::other(format!(
                "`current` was moved aside {ASIDE_MAX} times: stop the program that writes it"
            ))
        })?;
        symlinkat(name, folder, &aside)?;
        if renameat_with(folder, &aside, folder, CURRENT, RenameFlags::EXCHANGE).is_err() {
            // NFS cannot swap, so there `current` is missing for a moment.
            folders::unlink(folder, &aside)?;
            renameat(folder, CURRENT, folder, &aside)?;
            symlinkat(name, folder, CURRENT)?;
        }
        info!("moved {} aside to {aside}", path.join(CURRENT).display());
        Ok(())
    }

    /// Removes all versions but the current one and that of the certificate before it.
    fn prune(&self, current: &Version) -> io::Result<()> {
        // The link must be on the disk before a version goes to which it led.
        fsync(&self.folder)?;
        let all = self.all()?;
        let previous = all.iter().rfind(|old| *old < current && old.serial != current.serial);
        for old in all.iter().filter(|old| *old != current && Some(*old) != previous) {
            if let Err(error) = self.remove(&old.to_string()) {
                warn!("{old} stays in {}: {error}", self.path.display());
            }
        }
        Ok(())
    }

    /// Removes our files in a folder, and then the folder, which fails if others put files there.
    fn remove(&self, name: &str) -> io::Result<()> {
        let folder = match self.enter(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            folder => folder?,
        };
        let outcomes = bundle::NAMES.map(|file| folders::unlink(&folder, file));
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?;
        Ok(unlinkat(&self.folder, name, AtFlags::REMOVEDIR)?)
    }

    fn enter(&self, name: &str) -> io::Result<OwnedFd> {
        folders::open(folders::descend(self.folder.try_clone()?, Path::new(name), false)?)
    }
}
