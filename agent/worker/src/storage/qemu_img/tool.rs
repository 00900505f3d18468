//! The worker's real [`ImageTool`], which runs qemu-img once for each operation.
//!
//! A slice of layers is an image followed by its backing files, so its first layer is the top one.

use std::sync::Arc;
use std::time::Duration;

use peerage_guest::vm::{ByteSize, ImageFormat, VmErrorKind};
use peerage_helper::program::require_installed;
use peerage_vm::Result;
use serde_json::Value;

use super::QemuImg;
use crate::channel::Channel;
use crate::image_tool::{CacheMode, ImageEdit, ImageTool, Layer};

/// The [`ImageTool`] that runs qemu-img.
pub(crate) struct QemuImgTool {
    pub(crate) channel: Arc<Channel>,
    /// How long a copy may make no progress.
    pub(crate) stall_timeout: Duration,
}

impl QemuImgTool {
    /// Prepares a run whose errors name `subject`.
    fn prepare(&self, subject: &Layer) -> Result<QemuImg> {
        QemuImg::new(&self.channel, &subject.source.name())
    }
}

impl ImageTool for QemuImgTool {
    fn check_installed(&self) -> Result<()> {
        require_installed("qemu-img").map_err(|why| VmErrorKind::Refused.error(why))
    }

    fn create(&self, image: &Layer, backing: Option<(&str, ImageFormat)>) -> Result<()> {
        self.prepare(image)?.create(&image.file, image.size, backing)
    }

    fn copy(&self, source: &[Layer], target: &[Layer], cache: CacheMode) -> Result<()> {
        self.prepare(&target[0])?.convert(source, target, cache, self.stall_timeout)
    }

    fn grow(&self, layers: &[Layer], size: ByteSize) -> Result<()> {
        self.prepare(&layers[0])?.grow(layers, size)
    }

    fn measure(&self, layers: &[Layer]) -> Result<u64> {
        self.prepare(&layers[0])?.measure(layers)
    }

    fn check(&self, layers: &[Layer], subject: &str) -> Result<()> {
        QemuImg::new(&self.channel, subject)?.check(layers)
    }

    fn info(&self, layers: &[Layer]) -> Result<Value> {
        self.prepare(&layers[0])?.info(layers)
    }

    fn edit(&self, layers: &[Layer], edit: ImageEdit<'_>) -> Result<()> {
        self.prepare(&layers[0])?.edit(layers, edit)
    }
}
