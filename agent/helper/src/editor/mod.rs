//! Edits the allowlist for `peerage helper allow` and `deny`.
//!
//! This runs in the process of whoever types the command. The helper has no request for it, so
//! neither the agent nor another node can widen the allowlist.
//!
//! `allow` adds only keys that are missing. `deny` comments a table out with a marker, and a later
//! `allow` restores it, so values that root has chosen survive both.

pub(crate) mod capability;
mod toml_text;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use peerage_guest::vm::passthrough::{DeviceMapping, DeviceMappings, DeviceName};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use toml::{Table, Value};
use wildmatch::WildMatch;

use self::capability::{Capability, CapabilityStatus};
use super::allowlist::Allowlist;
use super::host_config::install_if_changed;
use crate::allowlist::former::{check_converted, current_path, read_converted};
use crate::allowlist_error::AllowlistError;
use crate::files::nofollow::resolve_configured_path;
use crate::files::write::FileDraft;

/// Whether an edit must leave a capability's table in the file.
#[derive(Clone, Copy)]
enum TablePresence {
    Present,
    Absent,
}

/// The allowlist's text as it was read, and as it is now.
#[derive(Debug, Clone)]
struct EditedFile {
    path: PathBuf,
    original: String,
    text: String,
}

impl EditedFile {
    fn read(path: PathBuf) -> Result<Self, AllowlistError> {
        let text = read_converted(&path)?;
        Ok(Self { path, original: text.clone(), text })
    }

    fn has_table(&self, capability: Capability) -> bool {
        self.text.parse().is_ok_and(|parsed| capability.table_in(&parsed).is_some())
    }

    /// Returns all but the capability's table, or `None` if the text is invalid.
    fn other_tables(&self, capability: Capability) -> Option<Table> {
        let mut parsed: Table = self.text.parse().ok()?;
        remove_table(&mut parsed, capability.table_key());
        Some(parsed)
    }

    /// Replaces the text, provided that it is valid TOML, has the capability's table if
    /// that is `expected`, and means the same in every other table.
    fn replace_text(
        &mut self,
        text: String,
        capability: Capability,
        expected: TablePresence,
    ) -> Result<(), AllowlistError> {
        let edited = Self { text, ..self.clone() };
        let changes_others = edited.other_tables(capability) != self.other_tables(capability);
        let expects_table = matches!(expected, TablePresence::Present);
        if changes_others || edited.has_table(capability) != expects_table {
            let table = capability.table_key().join(".");
            return Err(AllowlistError::Layout { file: edited.path, table });
        }
        *self = edited;
        Ok(())
    }

    /// Replaces a table, or removes it if `entries` is empty. Fails if other tables would change.
    fn set_table(&mut self, key: &[&str], entries: &[(&str, Value)]) -> Result<(), AllowlistError> {
        let mut text = toml_text::remove_table(&self.text, key);
        let mut expected: Table = self.text.parse().unwrap_or_default();
        remove_table(&mut expected, key);
        let is_removed = text.parse::<Table>().is_ok_and(|parsed| parsed == expected);
        if !entries.is_empty() {
            text = toml_text::add_entries(&text, key, entries);
        }
        if !is_removed || text.parse::<Table>().is_err() {
            return Err(AllowlistError::Layout { file: self.path.clone(), table: key.join(".") });
        }
        self.text = text;
        Ok(())
    }

    fn write_error(&self, error: io::Error) -> AllowlistError {
        AllowlistError::Write { file: self.path.clone(), error }
    }

    /// Checks that the file, and the directory in which it is replaced, are writable.
    fn check_writable(&self) -> io::Result<()> {
        let path = resolve_configured_path(&self.path)?;
        // Checks the file if it exists, and then the nearest directory that exists.
        for existing in path.ancestors().filter(|path| path.exists()) {
            accessat(CWD, existing, Access::WRITE_OK, AtFlags::EACCESS)?;
            if existing != path {
                break;
            }
        }
        Ok(())
    }

    /// Replaces the file atomically, unless someone else has changed it since it was read.
    fn install(&self) -> io::Result<()> {
        check_converted(&self.path)?;
        let path = resolve_configured_path(&self.path)?;
        let folder = path.parent().unwrap_or(&path);
        fs::create_dir_all(folder)?;
        let lock = File::open(folder)?;
        lock.lock()?;
        let draft = FileDraft::edit_existing(&path, |old| {
            if old != self.original.as_bytes() {
                let why = "the file was changed by another program: run the command again";
                return Err(io::Error::other(why));
            }
            Ok(self.text.clone().into_bytes())
        })?;
        install_if_changed(draft).map(drop)
    }
}

/// Removes a table, and the tables above it that it leaves empty.
fn remove_table(parent: &mut Table, key: &[&str]) {
    let [first, rest @ ..] = key else { return parent.clear() };
    if let Some(Value::Table(table)) = parent.get_mut(*first) {
        remove_table(table, rest);
        if table.is_empty() {
            parent.remove(*first);
        }
    }
}

/// Returns the prefix of the lines that `deny` has commented out.
fn denied_marker(capability: Capability) -> String {
    format!("# denied {capability}: ")
}

/// The allowlist, with edits that are not yet saved.
#[derive(Debug, Clone)]
pub struct AllowlistEditor {
    file: EditedFile,
    /// The root of the file system in which installed programs are detected.
    pub(super) host_root: PathBuf,
}

impl AllowlistEditor {
    /// Reads the allowlist at `path`. A missing file allows nothing.
    ///
    /// # Errors
    /// If the helper would reject it.
    pub fn open(path: &Path) -> Result<Self, AllowlistError> {
        let path = std::path::absolute(path)
            .map_err(|error| AllowlistError::Invalid(format!("{}: {error}", path.display())))?;
        let editor = Self { file: EditedFile::read(current_path(&path))?, host_root: "/".into() };
        editor.validate()?;
        Ok(editor)
    }

    /// Returns the path of the allowlist.
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Returns what is allowed of a capability, including unsaved edits.
    pub fn status(&self, capability: Capability) -> CapabilityStatus {
        capability.status_in(&self.table())
    }

    /// Returns what root must still do on this host for a capability's defaults to have an effect.
    pub fn manual_step(&self, capability: Capability) -> Option<&'static str> {
        capability.manual_step(&self.host_root)
    }

    /// Returns the files that have unsaved edits.
    pub fn changed_paths(&self) -> Vec<&Path> {
        if self.has_edits() { vec![self.path()] } else { Vec::new() }
    }

    /// Allows a capability, with the default for each key that it does not set.
    ///
    /// # Errors
    /// If its table cannot be edited.
    pub fn allow(&mut self, capability: Capability) -> Result<(), AllowlistError> {
        if capability.table_in(&self.table()).is_none() {
            self.restore(capability);
        }
        let mut entries = capability.default_entries(&self.host_root);
        if let Some(table) = capability.table_in(&self.table()) {
            // The keys of the other tables depend on each other, so no default fits beside them.
            let is_extensible = matches!(capability, Capability::Storage | Capability::Guests);
            entries.retain(|(key, _)| is_extensible && !table.contains_key(*key));
            if entries.is_empty() {
                return Ok(());
            }
        }
        let text = toml_text::add_entries(&self.file.text, capability.table_key(), &entries);
        self.file.replace_text(text, capability, TablePresence::Present)
    }

    /// Adds a bridge to `bridges` of `[vms]`, unless a pattern there matches it. Returns whether it
    /// was added.
    ///
    /// # Errors
    /// If `[vms]` is missing, or cannot be edited.
    pub fn allow_bridge(&mut self, bridge: &str) -> Result<bool, AllowlistError> {
        const KEY: &str = "bridges";
        let parsed = self.table();
        let Some(table) = Capability::Vms.table_in(&parsed) else {
            return Err(AllowlistError::Invalid(format!("{} has no [vms]", self.path().display())));
        };
        let mut bridges = table.get(KEY).and_then(Value::as_array).cloned().unwrap_or_default();
        let mut patterns = bridges.iter().filter_map(Value::as_str);
        if patterns.any(|pattern| WildMatch::new(pattern).matches(bridge)) {
            return Ok(false);
        }

        bridges.push(bridge.into());
        let bridges = Value::Array(bridges);
        let text =
            toml_text::set_entry(&self.file.text, Capability::Vms.table_key(), KEY, &bridges);
        self.file.replace_text(text, Capability::Vms, TablePresence::Present)?;
        Ok(true)
    }

    /// Returns the devices that root has named, including unsaved edits.
    ///
    /// # Errors
    /// If the edits have made the allowlist invalid.
    pub fn devices(&self) -> Result<DeviceMappings, AllowlistError> {
        Ok(self.parse()?.devices)
    }

    /// Names a device, or with `None` removes the name.
    ///
    /// # Errors
    /// If its table cannot be edited.
    pub fn set_device(
        &mut self,
        name: &DeviceName,
        mapping: Option<&DeviceMapping>,
    ) -> Result<(), AllowlistError> {
        if self.devices()?.get(name) == mapping {
            return Ok(());
        }
        let key = ["device", name.as_str()];
        let entries = mapping.map(DeviceMapping::entries).unwrap_or_default();
        let entries: Vec<_> = entries.into_iter().map(|(key, text)| (key, text.into())).collect();
        self.file.set_table(&key, &entries)
    }

    /// Denies a capability.
    ///
    /// # Errors
    /// If its table cannot be edited.
    pub fn deny(&mut self, capability: Capability) -> Result<(), AllowlistError> {
        let marker = denied_marker(capability);
        let file = &mut self.file;
        if file.has_table(capability) {
            let text = toml_text::comment_out(&file.text, capability.table_key(), &marker);
            file.replace_text(text, capability, TablePresence::Absent)?;
        }
        Ok(())
    }

    /// Checks, without writing, that [`save`](Self::save) can be expected to succeed.
    ///
    /// # Errors
    /// If the result is invalid, or this user cannot write a file that has edits.
    pub fn check_saveable(&self) -> Result<(), AllowlistError> {
        self.validate()?;
        if self.has_edits() {
            self.file.check_writable().map_err(|error| self.file.write_error(error))?;
        }
        Ok(())
    }

    /// Replaces the file atomically, if it has edits. Its owner, its mode and symlinks to it are kept.
    ///
    /// # Errors
    /// Those of [`check_saveable`](Self::check_saveable), or if a file has changed since it was read.
    pub fn save(&self) -> Result<(), AllowlistError> {
        self.check_saveable()?;
        if self.has_edits() {
            self.file.install().map_err(|error| self.file.write_error(error))?;
        }
        Ok(())
    }

    /// Restores what `deny` has commented out, unless later edits have made that invalid.
    fn restore(&mut self, capability: Capability) {
        let mut restored = self.clone();
        let text = toml_text::uncomment(&self.file.text, &denied_marker(capability));
        // This fails if there is nothing to restore.
        if restored.file.replace_text(text, capability, TablePresence::Present).is_ok()
            && restored.validate().is_ok()
        {
            *self = restored;
        }
    }

    fn has_edits(&self) -> bool {
        self.file.text != self.file.original
    }

    fn validate(&self) -> Result<(), AllowlistError> {
        self.parse().map(drop)
    }

    fn parse(&self) -> Result<Allowlist, AllowlistError> {
        Allowlist::parse(&self.file.text, &self.file.path)
    }

    fn table(&self) -> Table {
        self.file.text.parse().unwrap_or_default()
    }
}
