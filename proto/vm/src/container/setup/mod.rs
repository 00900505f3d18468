//! Writes a container's host name, login and network settings into its files, as `pct` does.
//!
//! cloud-init is not needed, and is turned off where an image has it. Unlike Proxmox VE, peerage
//! writes a file only when its setting changes, so an edit inside the container lasts. The files are
//! those of whatever programs the container has, whichever distribution it claims to be.
//!
//! `identity`, `login` and `network` each write one group of settings. `network` chooses between
//! the back ends `networkd` and `ifupdown`, which both apply a `Renumbering` to existing files.

mod identity;
mod ifupdown;
mod init;
mod interface;
mod login;
mod network;
mod networkd;
mod renumbering;
mod resolver;

use std::borrow::Cow;

pub use self::identity::Entropy;
pub(super) use self::interface::{adds_addresses, describe_addresses};
use super::spec::ContainerSpec;
use crate::{Result, fail};

/// The files of a container. Paths are absolute, and links are followed within the container.
pub trait GuestFiles {
    /// Returns whether something exists at a path.
    fn exists(&self, path: &str) -> bool;
    /// Reads a regular file, if it exists.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>>;
    /// Returns the names in a directory, which need not exist.
    fn list(&self, path: &str) -> Result<Vec<String>>;
    /// Replaces a file or a link by a file, and creates its directories. A regular file keeps its
    /// owner and mode, and anything new is root's.
    fn write(&mut self, path: &str, contents: &[u8], mode: u32) -> Result<()>;
    /// Replaces a file or a link by a symbolic link.
    fn link(&mut self, path: &str, target: &str) -> Result<()>;
    /// Removes a file or a link, if it exists.
    fn remove(&mut self, path: &str) -> Result<()>;
}

/// The mode of a new configuration file.
const PUBLIC: u32 = 0o644;

/// Sets a container up from an image. Returns warnings for the user.
///
/// # Errors
/// The image cannot boot, or a file cannot be written.
pub fn set_up_new(
    files: &mut dyn GuestFiles,
    spec: &ContainerSpec,
    entropy: &Entropy,
) -> Result<Vec<String>> {
    check_bootable(files)?;
    if files.exists("/etc/cloud") {
        files.write("/etc/cloud/cloud-init.disabled", b"", PUBLIC)?;
    }
    init::adapt(files)?;
    identity::renew(files, entropy)?;
    apply(files, None, spec)
}

/// Gives the clone of `source` its own settings and identity.
///
/// # Errors
/// A file cannot be written.
pub fn set_up_clone(
    files: &mut dyn GuestFiles,
    source: &ContainerSpec,
    spec: &ContainerSpec,
    entropy: &Entropy,
) -> Result<Vec<String>> {
    identity::renew(files, entropy)?;
    let mut warnings = apply(files, Some(source), spec)?;
    if spec.settings.replaces_login_of_source() {
        // This also replaces a password that was set inside the source.
        login::apply(files, None, &spec.settings, &mut Vec::new())?;
    }
    network::drop_other_addresses(files, spec, &mut warnings)?;
    Ok(warnings)
}

/// Gives the files of a snapshot or a backup, which has the spec `saved`, the login of `spec`.
///
/// # Errors
/// A file cannot be written.
pub fn keep_login(
    files: &mut dyn GuestFiles,
    saved: &ContainerSpec,
    spec: &ContainerSpec,
) -> Result<()> {
    // Its only warning was given when the keys were set.
    login::apply(files, Some(&saved.settings), &spec.settings, &mut Vec::new())
}

/// Prepares a container of Proxmox VE, which keeps its settings and its identity.
///
/// # Errors
/// It cannot boot, or a file cannot be written.
pub fn set_up_imported(files: &mut dyn GuestFiles) -> Result<()> {
    check_bootable(files)?;
    init::adapt(files)
}

/// Writes the settings of `spec` that differ from those of `old`, or all if that is `None`. Returns
/// warnings for the user.
///
/// # Errors
/// A file cannot be written.
pub fn apply(
    files: &mut dyn GuestFiles,
    old: Option<&ContainerSpec>,
    spec: &ContainerSpec,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if old.is_none_or(|old| spec.settings.renews_hostname(&old.settings)) {
        identity::set_hostname(files, &spec.settings.to_details().hostname)?;
    }
    login::apply(files, old.map(|old| &old.settings), &spec.settings, &mut warnings)?;
    network::apply(files, old, spec, &mut warnings)?;
    Ok(warnings)
}

/// Returns whether [`apply`] has anything to write.
pub fn changes_files(old: &ContainerSpec, spec: &ContainerSpec) -> bool {
    old.settings != spec.settings || interface::interfaces(old) != interface::interfaces(spec)
}

fn check_bootable(files: &dyn GuestFiles) -> Result<()> {
    if !files.exists("/sbin/init") {
        fail!(
            Invalid,
            "the root file system has no /sbin/init, so it cannot boot: a container needs the \
             image of a whole system, and not that of one application, as Docker uses"
        );
    }
    Ok(())
}

/// Returns the second word of a line whose first word is `keyword`.
fn word_after<'l>(keyword: &str, line: &'l str) -> Option<&'l str> {
    let mut words = line.split_whitespace();
    if words.next()? == keyword { words.next() } else { None }
}

/// The lines of a file. Those that stay keep their bytes, which need not be UTF-8.
#[derive(Default)]
struct Lines(Vec<Vec<u8>>);

impl Lines {
    /// Reads a file. One that does not exist is empty.
    fn read(files: &dyn GuestFiles, path: &str) -> Result<Self> {
        let contents = files.read(path)?.unwrap_or_default();
        let lines = contents.split_inclusive(|byte| *byte == b'\n');
        Ok(Self(lines.map(|line| line.strip_suffix(b"\n").unwrap_or(line).to_vec()).collect()))
    }

    fn any(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.texts().any(|line| matches(&line))
    }

    fn retain(&mut self, mut keeps: impl FnMut(&str) -> bool) {
        self.0.retain(|line| keeps(&String::from_utf8_lossy(line)));
    }

    /// Rewrites a file, if `edit` changes anything.
    fn edit(files: &mut dyn GuestFiles, path: &str, edit: impl FnOnce(&mut Self)) -> Result<()> {
        let mut lines = Self::read(files, path)?;
        let before = lines.0.clone();
        edit(&mut lines);
        if lines.0 == before { Ok(()) } else { lines.write(files, path, PUBLIC) }
    }

    /// Replaces each line with what `map` returns for it, and drops it for `None`.
    fn filter_map(&mut self, mut map: impl FnMut(&str) -> Option<String>) {
        self.0.retain_mut(|line| {
            let text = String::from_utf8_lossy(line);
            let Some(mapped) = map(&text) else { return false };
            if mapped != text {
                *line = mapped.into_bytes();
            }
            true
        });
    }

    /// Splits the lines before each one that `is_header` matches. The first part has no header.
    fn into_sections(self, is_header: impl Fn(&str) -> bool) -> Vec<Self> {
        let mut sections = Vec::new();
        let mut current = Self(Vec::new());
        for line in self.0 {
            if is_header(&String::from_utf8_lossy(&line)) {
                sections.push(std::mem::take(&mut current));
            }
            current.0.push(line);
        }
        sections.push(current);
        sections
    }

    fn texts(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.0.iter().map(|line| String::from_utf8_lossy(line))
    }

    fn push(&mut self, line: &str) {
        self.0.push(line.into());
    }

    fn write(&self, files: &mut dyn GuestFiles, path: &str, mode: u32) -> Result<()> {
        let mut contents = Vec::new();
        for line in &self.0 {
            contents.extend(line);
            contents.push(b'\n');
        }
        files.write(path, &contents, mode)
    }
}
