//! The small files that belong to a VM: its cloud-init disk (the *seed*), and its *firmware state*,
//! which is its UEFI variables (NVRAM) and its TPM's state.
//!
//! Snapshots and backups save the firmware state. A restore *stages* it: the contents wait in the
//! state directory, and replace the VM's files only once the restored disks are committed.
//!
//! A migration sends all three files. QEMU's migration stream has the firmware state as well, but
//! the target writes that only once the VM runs. A crash before that would lose it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};

use data_encoding::BASE64;
use peerage_guest::vm::VmId;
use peerage_vm::backup::{NVRAM_FILE, TPM_FILE};
use peerage_vm::domain::Domain;
use peerage_vm::format::{Stored, lowest_format_of};
use peerage_vm::image::header::check_qcow2;
use peerage_vm::spec::{Disk, FileRef, FirmwareFile, StorageDir, VmSpec};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, optional};
use crate::state::{SEED, STAGED_FIRMWARE, durable};
use crate::storage::files;
use crate::worker::Worker;

/// Maximum size of a file, in bytes. OVMF's variables have 528 KiB.
pub(crate) const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Seed,
    Nvram,
    Tpm,
}

/// The contents of the files that exist, in Base64.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateFiles(BTreeMap<Kind, String>);

impl StateFiles {
    /// Reads the UEFI variables and the TPM's state.
    pub(crate) fn read_firmware(worker: &Worker, spec: &VmSpec) -> Result<Self> {
        let mut firmware = Self::default();
        for (kind, file) in firmware_locations(worker, spec) {
            if let Some(bytes) = read_existing(&file)? {
                firmware.insert(kind, &bytes);
            }
        }
        Ok(firmware)
    }

    /// Deletes the firmware state of a stopped VM, and writes these contents in its place.
    pub(crate) fn replace_firmware(&self, worker: &Worker, spec: &VmSpec) -> Result<()> {
        let locations = firmware_locations(worker, spec);
        remove_files_and_tpm_dir(worker, spec, &locations)?;
        self.write_to(&locations, spec)
    }

    /// Writes the contents durably to the VM's files, including the seed.
    pub(crate) fn write(&self, worker: &Worker, spec: &VmSpec) -> Result<()> {
        self.write_to(&all_locations(worker, spec), spec)
    }

    /// Writes the firmware state durably, and leaves the files that these contents lack.
    pub(crate) fn write_firmware(&self, worker: &Worker, spec: &VmSpec) -> Result<()> {
        self.write_to(&firmware_locations(worker, spec), spec)
    }

    /// Checks that untrusted contents can be written for a VM.
    pub(crate) fn check_for(&self, spec: &VmSpec) -> Result<()> {
        for (kind, name) in FIRMWARE_FILES {
            if let Some(base64) = self.0.get(&kind) {
                decode_and_check(kind, base64, name, spec)?;
            }
        }
        Ok(())
    }

    fn write_to(&self, locations: &[(Kind, FileRef)], spec: &VmSpec) -> Result<()> {
        for (kind, file) in locations {
            if let Some(base64) = self.0.get(kind) {
                let bytes = decode_and_check(*kind, base64, &file.path(), spec)?;
                write_in_place(file, &bytes)?;
                sync_existing(file)?;
            } else if *kind == Kind::Tpm {
                // The TPM emulator writes this file by itself when it receives a migration, so the
                // file needs a sync even if it was not written here.
                sync_existing(file)?;
            }
        }
        Ok(())
    }

    pub(crate) fn insert(&mut self, kind: Kind, bytes: &[u8]) {
        self.0.insert(kind, BASE64.encode(bytes));
    }

    fn get(&self, kind: Kind) -> Option<Vec<u8>> {
        let base64 = self.0.get(&kind)?;
        BASE64.decode(base64.as_bytes()).ok()
    }
}

/// Decodes the contents for the file at `path`, and checks that they are safe to give to QEMU.
fn decode_and_check(kind: Kind, base64: &str, path: &str, spec: &VmSpec) -> Result<Vec<u8>> {
    let bytes = match BASE64.decode(base64.as_bytes()) {
        Ok(bytes) => bytes,
        Err(why) => fail!(Failed, "{path} cannot be used: {why}"),
    };
    if kind == Kind::Nvram {
        check_nvram(spec, &bytes)?;
    }
    Ok(bytes)
}

/// Checks the image header of UEFI variables that are in the qcow2 format.
fn check_nvram(spec: &VmSpec, bytes: &[u8]) -> Result<()> {
    let Some(FirmwareFile { path, format }) = &spec.platform.nvram else { return Ok(()) };
    if format.as_deref() == Some("qcow2")
        && let Err(why) = check_qcow2(bytes, None)
    {
        fail!(Refused, "{path} cannot be used: {why}");
    }
    Ok(())
}

// Backups and restores.

/// The names of the files in a backup.
pub(crate) const FIRMWARE_FILES: [(Kind, &str); 2] =
    [(Kind::Nvram, NVRAM_FILE), (Kind::Tpm, TPM_FILE)];

impl StateFiles {
    /// Returns the firmware files, each with its name in a backup.
    pub(crate) fn into_named(self) -> Vec<(&'static str, Vec<u8>)> {
        let mut files = Vec::new();
        for (kind, name) in FIRMWARE_FILES {
            if let Some(bytes) = self.get(kind) {
                files.push((name, bytes));
            }
        }
        files
    }

    /// Reads the firmware files by their names in a backup. `read` returns `None` for a file that
    /// the backup does not have.
    pub(crate) fn from_named(read: impl Fn(&str) -> Option<Result<Vec<u8>>>) -> Result<Self> {
        let mut files = Self::default();
        for (kind, name) in FIRMWARE_FILES {
            if let Some(bytes) = read(name) {
                files.insert(kind, &bytes?);
            }
        }
        Ok(files)
    }

    /// Prepares the contents of a backup for the restored VM, and checks them.
    pub(crate) fn fit_to(&mut self, spec: &VmSpec) -> Result<()> {
        // UEFI variables work only with the firmware build that wrote them, so they are dropped if
        // that build is unknown.
        if spec.platform.loader.is_none() {
            self.0.remove(&Kind::Nvram);
        }
        if let Some(bytes) = self.get(Kind::Nvram) {
            check_nvram(spec, &bytes)?;
        }
        Ok(())
    }

    /// Stores the files for [`apply_staged`].
    pub(crate) fn stage(self, worker: &Worker, spec: &VmSpec) -> Result<()> {
        let staged = StagedFirmware { disks: spec.disks.clone(), files: self };
        worker.state.write_json(&spec.id, STAGED_FIRMWARE, &staged)
    }
}

/// The firmware state from a backup, together with the disks that are being restored from it.
#[derive(Serialize, Deserialize)]
struct StagedFirmware {
    disks: Vec<Disk>,
    files: StateFiles,
}

impl Stored for StagedFirmware {
    fn lowest_format(&self) -> u32 {
        lowest_format_of(&self.disks)
    }
}

/// Installs the staged firmware state if the restore was committed, and discards it otherwise.
/// `spec` describes the VM as it is after the restore has succeeded or failed.
pub(crate) fn apply_staged(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let staged = worker.state.read_json(&spec.id, STAGED_FIRMWARE)?;
    let Some(StagedFirmware { disks, files }) = staged else { return Ok(()) };
    let is_restore_committed = disks == spec.disks;
    if is_restore_committed {
        files.replace_firmware(worker, spec)?;
    }
    worker.state.remove_file(&spec.id, STAGED_FIRMWARE)
}

// Migrations.

/// The contents that the source of a migration has sent so far.
#[derive(Default)]
pub(crate) struct SentFiles {
    contents: BTreeMap<Kind, Vec<u8>>,
}

impl SentFiles {
    /// Returns the files that have changed since the last call, and remembers them as sent.
    pub(crate) fn read_changes(&mut self, worker: &Worker, spec: &VmSpec) -> Result<StateFiles> {
        let mut changes = StateFiles::default();
        for (kind, file) in all_locations(worker, spec) {
            let Some(bytes) = read_existing(&file)? else { continue };
            if self.contents.get(&kind) != Some(&bytes) {
                changes.insert(kind, &bytes);
                self.contents.insert(kind, bytes);
            }
        }
        Ok(changes)
    }
}

/// Returns the path of the first of the VM's files that already exists on this host.
pub(crate) fn find_existing(worker: &Worker, spec: &VmSpec) -> Option<String> {
    let mut paths = all_locations(worker, spec).into_iter().map(|(_, file)| file.path());
    paths.find(|path| fs::symlink_metadata(path).is_ok())
}

/// Removes the VM's files. libvirt would remove them only for a domain that it has defined.
pub(crate) fn remove(worker: &Worker, spec: &VmSpec) -> Result<()> {
    remove_files_and_tpm_dir(worker, spec, &all_locations(worker, spec))
}

// The files on this host.

/// Returns the files that a VM with this spec can have. They need not exist yet.
fn all_locations(worker: &Worker, spec: &VmSpec) -> Vec<(Kind, FileRef)> {
    let id = &spec.id;
    let mut files = Vec::new();
    if spec.cloud_init.is_some() {
        let state_dir = worker.state.0.to_string_lossy();
        files.push((Kind::Seed, local_file(&state_dir, &format!("{id}.{SEED}"))));
    }
    files.extend(firmware_locations(worker, spec));
    files
}

fn firmware_locations(worker: &Worker, spec: &VmSpec) -> Vec<(Kind, FileRef)> {
    let id = &spec.id;
    let mut files = Vec::new();
    if let Some(nvram) = &spec.platform.nvram
        && let Some((dir, name)) = nvram.path.rsplit_once('/')
    {
        files.push((Kind::Nvram, local_file(dir, name)));
    }
    if spec.platform.tpm {
        let name = format!("{id}/tpm2/tpm2-00.permall");
        files.push((Kind::Tpm, local_file(worker.system.tpm_dir(), &name)));
    }
    files
}

/// Deletes the UEFI variables and the TPM's state that only `discarded` has. libvirt would keep
/// them even after the VM's removal, and use them again for a later firmware or TPM.
pub(crate) fn remove_unused_firmware(
    worker: &Worker,
    discarded: &VmSpec,
    kept: &VmSpec,
) -> Result<()> {
    let kept_files = firmware_locations(worker, kept);
    for (kind, file) in firmware_locations(worker, discarded) {
        if kept_files.iter().all(|(_, other)| other.path() != file.path()) {
            remove_unless_shared(worker, &discarded.id, kind, &file.path())?;
        }
    }
    Ok(())
}

/// Deletes a file of the VM `id`, unless another domain has it as its UEFI variables. That happens when
/// a definition is copied. The other files are named after their VM.
pub(crate) fn remove_unless_shared(
    worker: &Worker,
    id: &VmId,
    kind: Kind,
    path: &str,
) -> Result<()> {
    if kind == Kind::Nvram
        && let Some(file) = optional(fs::canonicalize(path).at(path))?
    {
        for (other, _) in worker.hypervisor.list()?.into_iter().filter(|(other, _)| other != id) {
            // The domain may have been removed since it was listed.
            let Some(state) = worker.hypervisor.state(&other)? else { continue };
            for xml in state.live_xml.iter().chain([&state.xml]) {
                if let Some(nvram) = Domain::parse(xml)?.platform.nvram
                    && fs::canonicalize(nvram.path).is_ok_and(|used| used == file)
                {
                    worker.channel.report(format_args!("{path} stays, because another VM uses it"));
                    return Ok(());
                }
            }
        }
    }
    durable::unlink(path).map(drop)
}

/// Returns a file below a directory that is not a storage.
fn local_file(root: &str, file: &str) -> FileRef {
    StorageDir { storage: None, root: root.to_owned(), mount_point: None }.file(file)
}

fn open_existing(file: &FileRef) -> Result<Option<fs::File>> {
    if !fs::exists(&file.dir.root).at(&file.dir.root)? {
        return Ok(None);
    }
    optional(files::open(file, OFlags::RDONLY))
}

/// Reads a file, if it exists. A VM that has never run has no firmware state.
fn read_existing(file: &FileRef) -> Result<Option<Vec<u8>>> {
    let Some(opened) = open_existing(file)? else { return Ok(None) };
    let mut bytes = Vec::new();
    let path = file.path();
    let length = opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).at(&path)?;
    if length as u64 > FILE_BYTES_MAX {
        fail!(Refused, "{path} is too large to be copied");
    }
    Ok(Some(bytes))
}

/// Overwrites a file instead of replacing it, because QEMU may have it open.
fn write_in_place(file: &FileRef, bytes: &[u8]) -> Result<()> {
    fs::create_dir_all(&file.dir.root).at(&file.dir.root)?;
    let mut opened = files::open(file, OFlags::WRONLY | OFlags::CREATE)?;
    opened.write_all(bytes).at(file.path())?;
    opened.set_len(bytes.len() as u64).at(file.path())
}

/// Makes a file and its directories durable, if the file exists.
fn sync_existing(file: &FileRef) -> Result<()> {
    let Some(opened) = open_existing(file)? else { return Ok(()) };
    durable::sync_file(&opened, &file.path())?;
    files::sync_parents(file)
}

fn remove_files_and_tpm_dir(
    worker: &Worker,
    spec: &VmSpec,
    locations: &[(Kind, FileRef)],
) -> Result<()> {
    for (kind, file) in locations {
        remove_unless_shared(worker, &spec.id, *kind, &file.path())?;
    }
    let tpm_dir = format!("{}/{}", worker.system.tpm_dir(), spec.id);
    optional(fs::remove_dir_all(&tpm_dir).at(&tpm_dir))?;
    Ok(())
}
