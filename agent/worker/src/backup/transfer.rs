//! Copies a VM's disks and firmware files to a new backup, and commits or discards that backup.
//!
//! `vm` calls this on the VM's node, under the VM's lock. The *export* is QEMU's NBD view of
//! the disks at one point in time. The destination reads it.
//!
//! While the export lasts, QEMU saves the data that the guest overwrites in *scratch space*. The
//! copy gives up before that space runs out, because the VM would then be paused.

use std::collections::BTreeMap;

use peerage_guest::vm::Consistency;
use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, Manifest, disk_file};
use peerage_vm::spec::VmSpec;
use tracing::info;

use super::copy::DiskCopy;
use super::draft::Draft;
use super::steps::Step;
use crate::export::{Export, Freeze};
use crate::records::state_files::StateFiles;
use crate::vm::Vm;

/// The copy of a VM to a new backup.
pub(super) struct Transfer<'a> {
    pub(super) draft: &'a Draft<'a>,
    pub(super) vm: &'a Vm,
    /// The VM with only the disks that go into the backup.
    pub(super) spec: &'a VmSpec,
}

impl Transfer<'_> {
    /// Copies and commits the backup, or discards it if either step fails. If only the end of the
    /// export fails, the backup is still committed, and that error is returned.
    pub(super) fn copy_and_commit(&self, export: Export<'_>, manifest: Manifest) -> Result<()> {
        // The export must be ended even if the copy fails, so errors are handled only afterwards.
        let copied = self.begin_export_and_copy(&export, manifest);
        let export_ended = export.end();

        match (self.draft.commit_or_discard(copied), export_ended) {
            (Err(cause), Err(why)) => Err(why.kind.error(format_args!("{cause}; {why}"))),
            (committed, export_ended) => committed.and(export_ended),
        }
    }

    /// Returns `manifest` with its consistency and its list of files filled in.
    fn begin_export_and_copy(
        &self,
        export: &Export<'_>,
        mut manifest: Manifest,
    ) -> Result<Manifest> {
        let Draft { worker, order, destination, name, .. } = self.draft;
        // Freezing the guest's file systems makes them consistent at the start of the export.
        let freeze = if order.freezes { Freeze::IfPossible } else { Freeze::Never };
        let consistency = export.begin(manifest.bitmap.as_deref(), freeze)?;
        // A VM with a saved memory state has not flushed its caches.
        manifest.origin.consistency =
            if self.vm.is_saved { Consistency::Crash } else { consistency };
        // libvirt may restart during a long copy, so do not keep its connection open.
        worker.hypervisor.disconnect();

        info!(vm = %order.vm, backup = %name, "copying the exported disks");
        manifest.files = self.create_with_firmware(export)?;

        let disks = &self.spec.disks;
        let total_bytes: u64 = disks.iter().map(|disk| disk.chain.size.0).sum();
        let mut finished_bytes = 0;
        for disk in disks {
            worker.channel.report(format_args!("backing up {} ({})", disk.name(), disk.chain.size));
            let file = export.read_disk(disk, |stream, names| {
                let copy = DiskCopy {
                    disk: disk.clone(),
                    export: names.export,
                    bitmap: names.bitmap,
                    backup: name.clone(),
                    base: manifest.origin.parent.clone(),
                    finished_bytes,
                    total_bytes,
                };
                let step = Step::CopyDisk(copy.into());
                destination.run_while(|| export.check_scratch_space(), step, Some(stream))
            })?;
            manifest.files.insert(disk_file(disk), file);
            finished_bytes += disk.chain.size.0;
        }
        Ok(manifest)
    }

    /// Creates the backup's directory, marked as incomplete, and writes the firmware files to it.
    /// Returns their lengths and checksums, by file name.
    fn create_with_firmware(&self, export: &Export<'_>) -> Result<BTreeMap<String, BackupFile>> {
        let firmware = StateFiles::read_firmware(self.draft.worker, self.spec)?.into_named();
        let files = firmware.into_iter().map(|(name, bytes)| (name.to_owned(), bytes)).collect();
        let step = Step::Begin { name: self.draft.name.clone(), files };
        self.draft.destination.run_while(|| export.check_scratch_space(), step, None)
    }
}
