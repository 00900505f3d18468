//! What a [`Repository`] does only because of off-site backups: it uploads, or is the source of a copy.

use peerage_guest::vm::{BackupName, VmErrorKind};
use peerage_vm::{Result, fail};

use super::offsite::{Chain, Mirror};
use super::repository::Repository;

impl Repository {
    /// Returns a backup with its bases, to upload them from this repository.
    pub(super) fn open_chain(&self, name: &BackupName) -> Result<Chain> {
        let mut catalog = self.catalog()?;
        if let Some(manifest) = self.read_manifest(name)? {
            // The catalog of a mirror lacks a staged backup.
            catalog.0.entry(name.clone()).or_default().manifest = Some(manifest);
        }
        let guest_name = catalog.check(name)?.guest.name().to_owned();
        let names = catalog.lineage(name).cloned().collect();
        Ok(Chain { dir: self.open_dir()?, guest_name, names })
    }

    /// Uploads the staged backup, if this is a mirror and has one. It stays staged only if the upload
    /// can be repeated.
    pub(super) fn upload_staged(&mut self) -> Result<()> {
        let Some(mirror) = &self.mirror else { return Ok(()) };
        for name in mirror.staged(&self.vm) {
            let uploaded = match self.read_manifest(&name) {
                Ok(Some(_)) => self.upload_from_mirror(mirror, &name),
                // A crash has left it incomplete.
                Ok(None) | Err(_) => Ok(()),
            };
            if let Err(why) = &uploaded
                && matches!(why.kind, VmErrorKind::Refused | VmErrorKind::Busy)
            {
                return uploaded;
            }
            // From here on, the backup counts only if it can be read back from the repository.
            mirror.evict(&self.vm, &name)?;
            uploaded?;
        }
        Ok(())
    }

    fn upload_from_mirror(&self, mirror: &Mirror, name: &BackupName) -> Result<()> {
        self.names()?;
        // The server has answered, so an error now means that the chain is broken.
        let chain = self.open_chain(name).map_err(|why| VmErrorKind::Failed.error(why))?;
        let has_placeholders = true;
        let on_progress = &|| self.note_progress_and_check_cancelled();
        mirror.upload(&self.vm, &chain, has_placeholders, &self.channel, on_progress)
    }

    /// Uploads a chain from another repository.
    pub(super) fn upload_copy(&self, chain: &Chain) -> Result<()> {
        let Some(mirror) = &self.mirror else {
            fail!(Refused, "copies go only to a storage of the type restic");
        };
        let has_placeholders = false;
        let on_progress = &|| self.note_progress_and_check_cancelled();
        mirror.upload(&self.vm, chain, has_placeholders, &self.channel, on_progress)
    }
}
