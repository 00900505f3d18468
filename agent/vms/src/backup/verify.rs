//! Reads backups again, and compares them with their manifests.

use std::io::Read as _;

use peerage_guest::vm::{BackupName, ImageFormat, VmErrorKind};
use peerage_vm::backup::{Catalog, Manifest, disk_file};
use peerage_vm::image_header::check_qcow2;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::{Advice, OFlags, fadvise};

use super::repository::{Repository, VERDICT, Verdict};
use crate::error::AtPath as _;
use crate::storage::chain::{Layer, read_header};
use crate::storage::files;
use crate::storage::qemu_img::QemuImg;
use crate::worker::now_ms;

const BUFFER_BYTES: usize = 1 << 20;

impl Repository {
    /// Verifies a backup and those that it is based on.
    pub(super) fn verify_chain(&self, catalog: &mut Catalog, name: &BackupName) -> Result<()> {
        let names = Vec::from_iter(catalog.lineage(name).cloned());
        self.verify(catalog, &names)
    }

    /// Verifies the own files of these backups. The verdicts go to the catalog and to the storage.
    pub(super) fn verify(&self, catalog: &mut Catalog, names: &[BackupName]) -> Result<()> {
        let files =
            names.iter().filter_map(|it| catalog.manifest(it)).flat_map(|it| it.files.values());
        let total = files.fold(0, |sum, it| it.bytes.saturating_add(sum));
        let mut done = 0;
        for (name, entry) in catalog.0.iter_mut().filter(|it| names.contains(it.0)) {
            let Some(manifest) = &entry.manifest else { continue };
            self.channel.report(format_args!("verifying the backup {name}"));
            let verified = self.verify_files(name, manifest, &mut |bytes| {
                done += bytes;
                self.channel.progress(done, total);
            });
            let damage = match verified {
                // Neither a cancellation nor a storage that is unavailable says anything of the files.
                Err(why) if matches!(why.kind, VmErrorKind::Cancelled | VmErrorKind::Refused) => {
                    return Err(why);
                }
                verified => verified.err().map(|it| it.message),
            };
            let verdict = Verdict { time_ms: now_ms(), damage };
            if let Err(why) = files::write_json(&self.file(name, VERDICT), &verdict) {
                self.channel.warn(why);
            }
            (entry.verified_ms, entry.damage) = (Some(verdict.time_ms), verdict.damage);
        }
        Ok(())
    }

    fn verify_files(
        &self,
        name: &BackupName,
        manifest: &Manifest,
        on_read: &mut dyn FnMut(u64),
    ) -> Result<()> {
        self.check_presence(name, manifest)?;
        for (file, expected) in &manifest.files {
            let file = self.file(name, file);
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

    /// Checks that each image names only its base, and that qemu-img accepts its tables.
    pub(super) fn check_images(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        for disk in &manifest.spec.disks {
            let own = self.layer(name, &disk_file(disk));
            let backing = manifest
                .origin
                .parent
                .as_ref()
                .map(|it| own.backing_name(&self.layer(it, &disk_file(disk))));
            let file = files::open(&own, OFlags::RDONLY)?;
            let path = own.path();
            match check_qcow2(&read_header(&file, &path)?.0, backing.as_deref()) {
                Ok(size) if size == disk.chain.size.0 => {}
                Ok(_) => fail!(Failed, "{} is damaged", path),
                Err(why) => fail!(Failed, "{path} cannot be used: {why}"),
            }
            QemuImg::new(&self.channel, &path)?.check(&[Layer {
                file,
                path,
                format: ImageFormat::Qcow2,
                size: disk.chain.size,
            }])?;
            self.note_progress()?;
        }
        Ok(())
    }

    fn checksum(&self, file: &FileRef, on_read: &mut dyn FnMut(u64)) -> Result<String> {
        let mut opened = files::open(file, OFlags::RDONLY)?;
        let path = file.path();
        // The bytes must come from the storage, and not from this host's cache.
        let _ = fadvise(&opened, 0, None, Advice::DontNeed);
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = opened.read(&mut buffer).at(&path)? {
            hasher.update(&buffer[..length]);
            on_read(length as u64);
            self.note_progress()?;
        }
        Ok(hasher.finalize().to_string())
    }
}
