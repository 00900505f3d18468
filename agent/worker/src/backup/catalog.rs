//! Reads the catalog of a repository: its committed backups, each with its manifest and any damage.
//!
//! This reads no disk's contents. `verify` does, and leaves its verdict in a file for the catalog.
//!
//! A *repository* is the directory with the backups of one VM. A backup is *committed* once it has
//! a manifest, which lists its files.

use peerage_guest::vm::BackupName;
use peerage_inventory::Kind;
use peerage_vm::backup::{BackupFile, Catalog, CatalogEntry, Manifest, SavedGuest, data_files};
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::{Result, fail};
use serde::Deserialize;

use super::repository::{CHECKSUMS, MANIFEST, Repository, VERDICT, Verdict};
use crate::error::{AtPath as _, optional};

/// What the manifests of all formats have in common.
#[derive(Deserialize)]
struct ManifestHeader {
    format: u64,
}

impl Repository {
    /// Reads the manifests, and checks that their files exist with the right lengths.
    pub(super) fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        for name in self.names()? {
            self.note_progress_and_check_cancelled()?;
            let entry = match self.read_manifest(&name) {
                // The backup is incomplete: it is being written or deleted.
                Ok(None) => continue,
                Ok(Some(manifest)) => self.catalog_entry(&name, manifest),
                Err(why) => CatalogEntry { damage: Some(why.message), ..CatalogEntry::default() },
            };
            catalog.0.insert(name, entry);
        }
        Ok(catalog)
    }

    /// Combines a backup's last verdict with a check that its files are still there.
    fn catalog_entry(&self, name: &BackupName, manifest: Manifest) -> CatalogEntry {
        let mut entry = CatalogEntry::default();
        if let Ok(bytes) = self.read(name, VERDICT)
            && let Ok(verdict) = serde_json::from_slice::<Verdict>(&bytes)
        {
            entry.verified_ms = Some(verdict.time_ms);
            // The message comes from the storage, which is not trusted, so its length is limited.
            entry.damage = verdict.damage.map(|message| format!("{:.400}", message));
        }

        if let Err(why) = self.check_presence(name, &manifest) {
            // If the last verification did not see any damage, it no longer counts.
            let is_new_damage = entry.damage.is_none();
            if is_new_damage {
                entry.verified_ms = None;
            }
            entry.damage = Some(why.message);
        }
        CatalogEntry { manifest: Some(manifest), ..entry }
    }

    /// Reads and validates a manifest. Returns `None` if the backup is not committed.
    pub(super) fn read_manifest(&self, name: &BackupName) -> Result<Option<Manifest>> {
        let Some(bytes) = optional(self.read(name, MANIFEST))? else { return Ok(None) };
        // Check the format first, so that a manifest of a newer release does not count as corrupt.
        let header = serde_json::from_slice::<ManifestHeader>(&bytes);
        let path = self.file(name, MANIFEST).path();
        if header.is_ok_and(|header| header.format > u64::from(NEWEST_FORMAT)) {
            fail!(Refused, "{path} was written by a newer version of peerage: upgrade this node");
        }

        // The manifest's checksum is on the first line.
        let checksums = self.read(name, CHECKSUMS)?;
        let is_intact = checksums.starts_with(blake3::hash(&bytes).to_hex().as_bytes());
        match serde_json::from_slice::<Manifest>(&bytes) {
            Ok(manifest) if is_intact && self.is_valid(&manifest) => Ok(Some(manifest)),
            _ => fail!(Failed, "{} is damaged", path),
        }
    }

    /// Returns whether a manifest is of this guest, lists only known files, and lists every disk.
    fn is_valid(&self, manifest: &Manifest) -> bool {
        let Manifest { guest, files, .. } = manifest;
        let saved_kind = match guest {
            SavedGuest::Vm(_) => Kind::Vm,
            SavedGuest::Container(_) => Kind::Container,
        };
        *guest.id() == self.vm
            && saved_kind == self.vm.kind()
            && files.keys().all(|file| data_files().any(|known| known == *file))
            && guest.required_files().iter().all(|file| files.contains_key(file))
    }

    /// Checks that a backup's base exists, and that its own files have the right lengths.
    pub(super) fn check_presence(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        if let Some(base) = &manifest.origin.parent
            && matches!(optional(self.open(&self.file(base, MANIFEST))), Ok(None))
        {
            fail!(Failed, "the backup is based on {link}, which is missing", link = base);
        }

        for (file_name, BackupFile { bytes, .. }) in &manifest.files {
            let file = self.file(name, file_name);
            let length = self.open(&file)?.metadata().at(file.path())?.len();
            if length != *bytes {
                fail!(
                    Failed,
                    "{} is damaged: it has {length} bytes instead of {bytes}",
                    file.path()
                );
            }
        }
        Ok(())
    }
}
