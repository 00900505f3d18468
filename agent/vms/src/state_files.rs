//! The small files that belong to a VM: its cloud-init disk, its UEFI variables and its TPM's state.
//!
//! QEMU's migration stream has the latter two as well, but the target writes them only once the VM
//! runs. A crash before that would lose them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};

use data_encoding::BASE64;
use peerage_vm::image_header::check_qcow2;
use peerage_vm::spec::{Disk, FileRef, FirmwareFile, StorageDir, VmSpec};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, optional};
use crate::state::{FORMAT, SEED, STAGED_FIRMWARE, StateDir};
use crate::storage::files;

/// Where libvirt keeps the state of TPMs (its `qemu_tpm.c`).
const TPM_DIR: &str = "/var/lib/libvirt/swtpm";

/// Maximum size of a file, in bytes. OVMF's variables have 528 KiB.
pub(crate) const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Seed,
    Nvram,
    Tpm,
}

/// The names of the files in a backup.
pub(crate) const FIRMWARE_FILES: [(Kind, &str); 2] =
    [(Kind::Nvram, "nvram.fd"), (Kind::Tpm, "tpm2-00.permall")];

/// The firmware state that takes effect if a transaction commits these disks.
#[derive(Serialize, Deserialize)]
struct StagedFirmware {
    format: u32,
    disks: Vec<Disk>,
    files: StateFiles,
}

/// The contents of the files that exist.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateFiles(BTreeMap<Kind, String>);

/// What the source has sent so far.
#[derive(Default)]
pub(crate) struct SentFiles(BTreeMap<Kind, Vec<u8>>);

impl SentFiles {
    /// Returns the files that have changed since the last call.
    pub(crate) fn read_changes(&mut self, state: &StateDir, spec: &VmSpec) -> Result<StateFiles> {
        let mut changes = StateFiles::default();
        for (kind, file) in locations(state, spec) {
            let Some(opened) = open_existing(&file)? else { continue };
            let mut bytes = Vec::new();
            let path = file.path();
            if opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).at(&path)? as u64
                > FILE_BYTES_MAX
            {
                fail!(Refused, "{path} is too large to be copied");
            }
            if self.0.get(&kind) != Some(&bytes) {
                changes.0.insert(kind, BASE64.encode(&bytes));
                self.0.insert(kind, bytes);
            }
        }
        Ok(changes)
    }
}

impl StateFiles {
    /// Reads the UEFI variables and the TPM's state.
    pub(crate) fn read_firmware(state: &StateDir, spec: &VmSpec) -> Result<Self> {
        SentFiles::default().read_changes(state, &without_seed(spec))
    }

    /// Makes these the only firmware state of a stopped VM.
    pub(crate) fn replace_firmware(&self, state: &StateDir, spec: &VmSpec) -> Result<()> {
        remove(state, &without_seed(spec))?;
        self.write(state, &without_seed(spec))
    }

    pub(crate) fn into_named(self) -> Vec<(&'static str, Vec<u8>)> {
        FIRMWARE_FILES
            .iter()
            .filter_map(|(kind, name)| Some((*name, self.decode(*kind)?)))
            .collect()
    }

    pub(crate) fn from_named(read: impl Fn(&str) -> Option<Result<Vec<u8>>>) -> Result<Self> {
        let files = FIRMWARE_FILES
            .iter()
            .filter_map(|(kind, name)| Some(read(name)?.map(|it| (*kind, BASE64.encode(&it)))));
        files.collect::<Result<_>>().map(Self)
    }

    /// Drops the UEFI variables unless `spec` has their firmware, and checks that they can be written.
    pub(crate) fn fit_to(&mut self, spec: &VmSpec) -> Result<()> {
        self.0.retain(|kind, _| *kind != Kind::Nvram || spec.platform.loader.is_some());
        self.decode(Kind::Nvram).map_or(Ok(()), |bytes| check_nvram(spec, &bytes))
    }

    /// Stores them for [`apply_staged`].
    pub(crate) fn stage(self, state: &StateDir, spec: &VmSpec) -> Result<()> {
        state.write_json(
            &spec.id,
            STAGED_FIRMWARE,
            &StagedFirmware { format: FORMAT, disks: spec.disks.clone(), files: self },
        )
    }

    fn decode(&self, kind: Kind) -> Option<Vec<u8>> {
        BASE64.decode(self.0.get(&kind)?.as_bytes()).ok()
    }

    /// Writes the files in place, since QEMU may have them open, and makes all of the VM's durable.
    pub(crate) fn write(&self, state: &StateDir, spec: &VmSpec) -> Result<()> {
        for (kind, file) in locations(state, spec) {
            let path = file.path();
            if let Some(text) = self.0.get(&kind) {
                let bytes = BASE64
                    .decode(text.as_bytes())
                    .or_else(|why| fail!(Failed, "{path} cannot be used: {why}"))?;
                if kind == Kind::Nvram {
                    check_nvram(spec, &bytes)?;
                }
                fs::create_dir_all(&file.dir.root).at(&file.dir.root)?;
                let mut opened = files::open(&file, OFlags::WRONLY | OFlags::CREATE)?;
                opened
                    .write_all(&bytes)
                    .and_then(|()| opened.set_len(bytes.len() as u64))
                    .at(&path)?;
            } else if kind != Kind::Tpm {
                // Only swtpm replaces its file when it loads the migration stream.
                continue;
            }
            if let Some(opened) = open_existing(&file)? {
                opened.sync_all().at(&path)?;
                files::sync_parents(&file);
                files::open_dir(&file.dir, "", false)
                    .and_then(|it| rustix::fs::fsync(it).at(&path))?;
            }
        }
        Ok(())
    }
}

/// Writes the staged firmware state if it belongs to the committed `spec`, and discards it otherwise.
pub(crate) fn apply_staged(state: &StateDir, spec: &VmSpec) -> Result<()> {
    let Some(StagedFirmware { disks, files, .. }) = state.read_json(&spec.id, STAGED_FIRMWARE)?
    else {
        return Ok(());
    };
    if disks == spec.disks {
        files.replace_firmware(state, spec)?;
    }
    state.remove_file(&spec.id, STAGED_FIRMWARE)
}

fn check_nvram(spec: &VmSpec, bytes: &[u8]) -> Result<()> {
    for FirmwareFile { path, .. } in
        spec.platform.nvram.iter().filter(|it| it.format.as_deref() == Some("qcow2"))
    {
        check_qcow2(bytes, None).or_else(|why| fail!(Refused, "{path} cannot be used: {why}"))?;
    }
    Ok(())
}

fn without_seed(spec: &VmSpec) -> VmSpec {
    VmSpec { cloud_init: None, ..spec.clone() }
}

/// Returns a file of the VM that this host already has.
pub(crate) fn find_existing(state: &StateDir, spec: &VmSpec) -> Option<String> {
    locations(state, spec)
        .into_iter()
        .map(|(_, file)| file.path())
        .find(|it| fs::symlink_metadata(it).is_ok())
}

/// Removes the files. libvirt does so only for a domain that it has defined.
pub(crate) fn remove(state: &StateDir, spec: &VmSpec) -> Result<()> {
    for (_, file) in locations(state, spec) {
        optional(fs::remove_file(file.path()).at(file.path()))?;
    }
    let tpm = format!("{TPM_DIR}/{}", spec.id);
    optional(fs::remove_dir_all(&tpm).at(&tpm)).map(drop)
}

fn open_existing(file: &FileRef) -> Result<Option<fs::File>> {
    match fs::exists(&file.dir.root).at(&file.dir.root)? {
        true => optional(files::open(file, OFlags::RDONLY)),
        false => Ok(None),
    }
}

fn locations(state: &StateDir, spec: &VmSpec) -> Vec<(Kind, FileRef)> {
    let below = |root: &str, file: &str| {
        StorageDir { storage: None, root: root.to_owned(), mount_point: None }.file(file)
    };
    let id = &spec.id;
    let platform = &spec.platform;
    let seed = spec
        .cloud_init
        .as_ref()
        .map(|_| below(&state.0.to_string_lossy(), &format!("{id}.{SEED}")));
    let nvram = platform
        .nvram
        .as_ref()
        .and_then(|it| it.path.rsplit_once('/'))
        .map(|(dir, name)| below(dir, name));
    let tpm = platform.tpm.then(|| below(TPM_DIR, &format!("{id}/tpm2/tpm2-00.permall")));
    [(Kind::Seed, seed), (Kind::Nvram, nvram), (Kind::Tpm, tpm)]
        .into_iter()
        .filter_map(|(kind, file)| Some((kind, file?)))
        .collect()
}
