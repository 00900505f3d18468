//! Reads backups again, and compares them with their manifests.
//!
//! A *manifest* lists a backup's files with their checksums. The *catalog* is the list of a VM's
//! backups in memory. An incremental backup holds only the changes since its *base*.

use std::io::Read as _;

use peerage_guest::vm::{BackupName, ImageFormat, VmErrorKind};
use peerage_vm::backup::{Catalog, Manifest, disk_file};
use peerage_vm::image::header::check_qcow2;
use peerage_vm::spec::FileRef;
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::fs::{Advice, OFlags, fadvise};
use tracing::info;

use super::repository::{Repository, VERDICT, Verdict};
use crate::error::AtPath as _;
use crate::image_tool::Layer;
use crate::storage::chain::read_header;
use crate::storage::files;
use crate::worker::{RunMode, now_ms};

const BUFFER_BYTES: usize = 1 << 20;

impl Repository {
    /// Keeps a backup and its bases from being deleted, and returns the catalog. Except in a dry
    /// run, first verifies them.
    pub(super) fn lock_and_verify(&mut self, name: &BackupName, mode: RunMode) -> Result<Catalog> {
        self.lock_for_reading();
        let mut catalog = self.catalog()?;
        if let Some(mirror) = &self.mirror {
            mirror.open_for_reading(&self.vm, name)?;
        }
        if mode == RunMode::Real {
            let lineage: Vec<BackupName> = catalog.lineage(name).cloned().collect();
            self.verify(&mut catalog, &lineage)?;
        }
        Ok(catalog)
    }

    /// Verifies the files of these backups, but not those of their bases. Damage is not an error:
    /// each verdict is recorded in `catalog`, and in a file beside the backup.
    pub(super) fn verify(&self, catalog: &mut Catalog, names: &[BackupName]) -> Result<()> {
        if let Some(mirror) = &self.mirror {
            // The newest snapshot of a chain has all of it.
            for name in catalog.0.keys().rev().filter(|name| names.contains(name)) {
                if !mirror.is_open(name) {
                    mirror.open_for_reading(&self.vm, name)?;
                }
            }
        }

        let total = total_bytes(catalog, names);
        let mut done = 0;
        for (name, entry) in &mut catalog.0 {
            if !names.contains(name) {
                continue;
            }
            // The catalog already lists a backup with an unreadable manifest as damaged.
            let Some(manifest) = &entry.manifest else { continue };
            self.channel.report(format_args!("verifying the backup {name}"));
            let verified = self.verify_files(name, manifest, &mut |bytes| {
                done += bytes;
                self.channel.progress(done, total);
            });
            let damage = to_damage(verified)?;

            if let Some(mirror) = self.mirror.as_ref().filter(|_| damage.is_some()) {
                mirror.check_reachable()?;
            }
            let verdict = self.store_verdict(name, damage);
            entry.verified_ms = Some(verdict.time_ms);
            entry.damage = verdict.damage;
        }
        Ok(())
    }

    /// Logs and stores a verdict. A failed write only warns, since the storage may be read-only.
    pub(super) fn store_verdict(&self, name: &BackupName, damage: Option<String>) -> Verdict {
        info!(vm = %self.vm, backup = %name, damage, "verification ended");
        let verdict = Verdict { time_ms: now_ms(), damage };
        if let Err(why) = files::write_json(&self.file(name, VERDICT), &verdict) {
            self.channel.warn_of_error(&self.vm, &why);
        }
        verdict
    }

    fn verify_files(
        &self,
        name: &BackupName,
        manifest: &Manifest,
        on_read: &mut dyn FnMut(u64),
    ) -> Result<()> {
        self.check_presence(name, manifest)?;
        for (file_name, expected) in &manifest.files {
            let file = self.file(name, file_name);
            if self.checksum(&file, on_read)? != expected.blake3 {
                fail!(
                    Failed,
                    "{} is damaged: its checksum differs from that in the manifest",
                    file.path()
                );
            }
        }
        self.check_images(name, manifest)
    }

    /// Checks each disk's qcow2 image. Its header must have the disk's size, and must refer to no
    /// file other than the image in the base. The image must also pass `qemu-img check`.
    pub(super) fn check_images(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        for disk in manifest.guest.disks() {
            let image = self.image_file(name, &disk_file(disk));
            let file = files::open(&image, OFlags::RDONLY)?;
            let path = image.path();
            let (header, _) = read_header(&file, &path)?;

            let parent = manifest.origin.parent.as_ref();
            let expected_backing = parent.map(|base| self.backing_name(name, base, disk));
            match check_qcow2(&header, expected_backing.as_deref()) {
                Ok(size) if size == disk.chain.size.0 => {}
                Ok(_) => fail!(Failed, "{} is damaged", path),
                Err(why) => fail!(Failed, "{path} cannot be used: {why}"),
            }

            let source = DiskSource::File(image);
            let layer = Layer { source, file, format: ImageFormat::Qcow2, size: disk.chain.size };
            self.images.check(&[layer], &path)?;
            self.note_progress_and_check_cancelled()?;
        }
        Ok(())
    }

    /// Returns the BLAKE3 checksum of a file in hex. `on_read` gets the length of each read.
    fn checksum(&self, file: &FileRef, on_read: &mut dyn FnMut(u64)) -> Result<String> {
        let mut opened = files::open(file, OFlags::RDONLY)?;
        let path = file.path();
        // The bytes must come from the storage, and not from this host's cache.
        let _ = fadvise(&opened, 0, None, Advice::DontNeed);

        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = opened.read(&mut buffer).at(&path)?;
            if length == 0 {
                break;
            }
            hasher.update(&buffer[..length]);
            on_read(length as u64);
            self.note_progress_and_check_cancelled()?;
        }
        Ok(hasher.finalize().to_string())
    }
}

/// Returns the damage that a verification has found, if any. Fails if it could not finish.
fn to_damage(verified: Result<()>) -> Result<Option<String>> {
    match verified {
        Ok(()) => Ok(None),
        // A cancellation, or an unavailable storage (`Refused`), says nothing about the files.
        Err(why) if matches!(why.kind, VmErrorKind::Cancelled | VmErrorKind::Refused) => Err(why),
        Err(why) => Ok(Some(why.message)),
    }
}

/// Returns the combined length of these backups' files.
fn total_bytes(catalog: &Catalog, names: &[BackupName]) -> u64 {
    let mut total: u64 = 0;
    for manifest in names.iter().filter_map(|name| catalog.manifest(name)) {
        for file in manifest.files.values() {
            total = total.saturating_add(file.bytes);
        }
    }
    total
}
