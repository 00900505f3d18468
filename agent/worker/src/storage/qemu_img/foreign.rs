//! Converts the disk of another hypervisor to qcow2.
//!
//! The caller has checked that its header names no other file. qemu-img is also told the format and
//! that there is no backing file, and runs under Landlock like every other call.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use peerage_guest::vm::ByteSize;
use peerage_vm::image::content::ForeignFormat;
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

use super::{
    COPY_BYTES_PER_S_MIN, FileAccess, OUTPUT_BYTES_MAX, QemuImg, SHOW_PROGRESS, TARGET_FORMAT,
};
use crate::channel::Channel;
use crate::image_tool::{CacheMode, Layer};

/// An open VMDK, VHD, VHDX or VDI file.
pub(crate) struct ForeignDisk<'a> {
    pub(crate) channel: &'a Arc<Channel>,
    /// The name for messages.
    pub(crate) subject: &'a str,
    pub(crate) file: &'a File,
    pub(crate) format: ForeignFormat,
    /// How long qemu-img may make no progress.
    pub(crate) stall_timeout: Duration,
}

impl ForeignDisk<'_> {
    /// Returns the size that a guest sees.
    pub(crate) fn virtual_size(&self) -> Result<ByteSize> {
        self.query(&["info", "--output=json"], "virtual-size").map(ByteSize)
    }

    /// Returns how many bytes the qcow2 image needs.
    pub(crate) fn measure(&self) -> Result<u64> {
        self.query(&["measure", "--output=json", TARGET_FORMAT, "qcow2"], "required")
    }

    /// Finds a truncated VMDK, whose missing data would read as zeros. QEMU notices a truncated VHD or
    /// VHDX when it opens it.
    pub(crate) fn check(&self) -> Result<()> {
        if self.format == ForeignFormat::Vmdk {
            self.inspect(&["check", "-q"])?;
        }
        Ok(())
    }

    /// Writes the disk, whose virtual size is `size`, to an empty file.
    pub(crate) fn convert(&self, target: &File, size: ByteSize) -> Result<()> {
        let (mut program, source) = self.prepare()?;
        let target = program.pass_file(target, FileAccess::ReadWrite)?;
        program.copy_bytes = NonZeroU64::new(size.0);
        let time_per_percent = Duration::from_secs(size.0 / 100 / COPY_BYTES_PER_S_MIN);
        program.stall_timeout += time_per_percent;
        program.run(&["convert", SHOW_PROGRESS, TARGET_FORMAT, "qcow2", &source, &target]).map(drop)
    }

    /// Copies the disk to a volume that reads as zeros.
    pub(crate) fn copy_to(&self, target: &[Layer], cache: CacheMode) -> Result<()> {
        let (mut program, source) = self.prepare()?;
        let target_name = program.pass_chain(target, FileAccess::ReadWrite)?;
        let ByteSize(bytes) = target[0].size;
        program.copy_bytes = NonZeroU64::new(bytes);
        let time_per_percent = Duration::from_secs(bytes / 100 / COPY_BYTES_PER_S_MIN);
        program.stall_timeout += time_per_percent;
        program.run_convert(&source, &target_name, target[0].format, cache)
    }

    /// Returns a number from the JSON that a command prints.
    fn query(&self, arguments: &[&str], key: &str) -> Result<u64> {
        let output = self.inspect(arguments)?;
        // Warnings can precede the JSON.
        let json_start = output.find("{\n").unwrap_or(0);
        let json: Value = serde_json::from_str(&output[json_start..]).unwrap_or_default();
        match json[key].as_u64() {
            Some(number) => Ok(number),
            None => fail!(Failed, "qemu-img did not report the size of {}", self.subject),
        }
    }

    /// Runs a command that only reads the disk, and returns its output.
    fn inspect(&self, arguments: &[&str]) -> Result<String> {
        let (program, source) = self.prepare()?;
        let exit = program.run_confined(&[arguments, &[source.as_str()]].concat())?;
        if exit.code != Some(0) {
            let first_line = exit.output.lines().next().unwrap_or_default();
            // Skip the quoted `json:` file name that can precede the reason.
            let reason = first_line.rsplit("}': ").next().unwrap_or_default();
            let reason = format!("{reason:.OUTPUT_BYTES_MAX$}");
            fail!(
                Invalid,
                "the disk for {} cannot be read ({reason}): download it again, or export it as one \
                 file without snapshots",
                self.subject
            );
        }
        Ok(exit.output)
    }

    /// Prepares a run of qemu-img, and returns it with the disk's `json:` file name.
    fn prepare(&self) -> Result<(QemuImg, String)> {
        let mut program = QemuImg::new(self.channel, self.subject)?;
        program.stall_timeout = self.stall_timeout;
        let filename = program.pass_file(self.file, FileAccess::ReadOnly)?;
        let file = json!({"driver": "file", "filename": filename});
        let mut disk = json!({"driver": self.format.driver(), "file": file});
        // The other drivers have no backing files.
        if self.format == ForeignFormat::Vmdk {
            disk["backing"] = Value::Null;
        }
        Ok((program, format!("json:{disk}")))
    }
}
