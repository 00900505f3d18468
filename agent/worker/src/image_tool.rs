//! What the worker asks of qemu-img. It is a trait so that a test can fail any call.

use std::fs::File;

use peerage_guest::vm::{ByteSize, ImageFormat};
use peerage_vm::Result;
use peerage_vm::spec::Disk;
use peerage_vm::storage::DiskSource;
use serde_json::Value;

use crate::state::durable;

/// Works on images that are already open. A chain is given as its layers, from the top down.
pub(crate) trait ImageTool: Send + Sync {
    /// Checks that the tool is installed.
    fn check_installed(&self) -> Result<()>;

    /// Formats the empty file of `image` as qcow2. `backing` has the name and format of its base.
    fn create(&self, image: &Layer, backing: Option<(&str, ImageFormat)>) -> Result<()>;

    /// Copies to a volume that reads as zeros.
    fn copy(&self, source: &[Layer], target: &[Layer], cache: CacheMode) -> Result<()>;

    /// Grows an image that is not in use.
    fn grow(&self, layers: &[Layer], size: ByteSize) -> Result<()>;

    /// Returns how many bytes a copy needs.
    fn measure(&self, layers: &[Layer]) -> Result<u64>;

    /// Checks the tables of a qcow2 image. An error calls the image `subject`.
    fn check(&self, layers: &[Layer], subject: &str) -> Result<()>;

    /// Describes the top layer, in the JSON of `qemu-img info`.
    fn info(&self, layers: &[Layer]) -> Result<Value>;

    /// Changes the snapshots or bitmaps of the top layer, durably.
    fn edit(&self, layers: &[Layer], edit: ImageEdit<'_>) -> Result<()>;
}

/// An open volume or backing file.
pub(crate) struct Layer {
    pub(crate) source: DiskSource,
    /// The file or device that was checked. The source's path may lead elsewhere by now.
    /// For an RBD image, it is the configuration with which qemu-img reaches the cluster.
    pub(crate) file: File,
    pub(crate) format: ImageFormat,
    /// The size that a guest sees.
    pub(crate) size: ByteSize,
}

impl Layer {
    /// Makes what any process has written to it durable.
    pub(crate) fn sync(&self) -> Result<()> {
        match self.source {
            DiskSource::File(_) | DiskSource::Block(_) => {
                durable::sync_file(&self.file, &self.source.name())
            }
            // A client flushes its cache when it closes the image, and the host has no other.
            DiskSource::Rbd(_) => Ok(()),
        }
    }
}

/// A change to the bitmap or the snapshot of this name in a qcow2 image.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ImageEdit<'n> {
    AddBitmap(&'n str),
    RemoveBitmap(&'n str),
    TakeSnapshot(&'n str),
    ApplySnapshot(&'n str),
    DeleteSnapshot(&'n str),
}

/// Whether I/O goes through the host's page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheMode {
    Direct,
    Writeback,
}

impl CacheMode {
    pub(crate) fn of(disk: &Disk) -> Self {
        if disk.is_direct { Self::Direct } else { Self::Writeback }
    }

    /// Returns QEMU's name for the mode.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "none",
            Self::Writeback => "writeback",
        }
    }
}
