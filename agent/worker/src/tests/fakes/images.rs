//! A fake qemu-img. Its images have a qcow2 header, which the worker checks, followed by JSON.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd as _;

use peerage_guest::vm::{ByteSize, ImageFormat};
use peerage_vm::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::machine::Machine;
use crate::error::AtPath as _;
use crate::image_tool::{CacheMode, ImageEdit, ImageTool, Layer};

/// The space for the header and the name of the backing file.
const HEADER_BYTES: usize = 256;
const BACKING_NAME_OFFSET: usize = 72;

pub(crate) const SECTOR_BYTES: usize = 512;

/// The byte that fills each sector, by the sector's offset. The others have zeros.
pub(crate) type Sectors = BTreeMap<u64, u8>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FakeImage {
    pub(crate) size: u64,
    pub(crate) backing: Option<String>,
    /// What the guest has written. Without that, the image reads as its base or as zeros.
    pub(crate) data: Option<String>,
    /// What was written over NBD.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) sectors: Sectors,
    pub(crate) snapshots: BTreeMap<String, Option<String>>,
    /// The offset from which a thick volume exposes the data of deleted volumes.
    pub(crate) unzeroed_from: Option<u64>,
}

impl FakeImage {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.get(HEADER_BYTES..)?).ok()
    }

    pub(crate) fn read(path: &str) -> Result<Self> {
        Ok(Self::parse(&fs::read(path).at(path)?).expect("the file is an image"))
    }

    /// Encodes the image with a header of version 2 (QEMU's `docs/interop/qcow2.rst`).
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..8].copy_from_slice(b"QFI\xfb\0\0\0\x02");
        bytes[24..32].copy_from_slice(&self.size.to_be_bytes());
        if let Some(name) = &self.backing {
            bytes[8..16].copy_from_slice(&(BACKING_NAME_OFFSET as u64).to_be_bytes());
            bytes[16..20].copy_from_slice(&(name.len() as u32).to_be_bytes());
            bytes[BACKING_NAME_OFFSET..][..name.len()].copy_from_slice(name.as_bytes());
        }
        serde_json::to_writer(&mut bytes, self).unwrap();
        bytes
    }

    pub(crate) fn update(path: &str, change: impl FnOnce(&mut Self)) -> Result<()> {
        let mut image = Self::read(path)?;
        change(&mut image);
        fs::write(path, image.to_bytes()).at(path)
    }
}

/// Returns what a guest reads from a chain, or `None` for zeros.
pub(crate) fn read_data(layers: &[Layer]) -> Option<String> {
    layers.iter().find_map(|layer| FakeImage::read(&open_path(layer)).unwrap().data)
}

fn open_path(layer: &Layer) -> String {
    format!("/proc/self/fd/{}", layer.file.as_raw_fd())
}

impl Machine {
    fn update_image(
        &self,
        call: &'static str,
        layers: &[Layer],
        change: impl FnOnce(&mut FakeImage),
    ) -> Result<()> {
        let top = &layers[0];
        self.call(call, &top.source.name(), || FakeImage::update(&open_path(top), change))
    }
}

impl ImageTool for Machine {
    fn check_installed(&self) -> Result<()> {
        self.call("check_installed", "", || Ok(()))
    }

    fn create(&self, layer: &Layer, backing: Option<(&str, ImageFormat)>) -> Result<()> {
        let backing = backing.map(|(name, _)| name.to_owned());
        let image = FakeImage { size: layer.size.0, backing, ..FakeImage::default() };
        let name = layer.source.name();
        self.call("create_image", &name, || fs::write(open_path(layer), image.to_bytes()).at(&name))
    }

    fn copy(&self, source: &[Layer], target: &[Layer], _: CacheMode) -> Result<()> {
        self.update_image("copy_image", target, |image| image.data = read_data(source))
    }

    fn grow(&self, layers: &[Layer], size: ByteSize) -> Result<()> {
        self.update_image("grow_image", layers, |image| image.size = size.0)
    }

    fn measure(&self, layers: &[Layer]) -> Result<u64> {
        self.call("measure_image", "", || Ok(layers[0].size.0))
    }

    fn check(&self, _: &[Layer], subject: &str) -> Result<()> {
        self.call("check_image", subject, || Ok(()))
    }

    fn info(&self, layers: &[Layer]) -> Result<Value> {
        let image = self.call("image_info", "", || FakeImage::read(&open_path(&layers[0])))?;
        let snapshots: Value = image.snapshots.keys().map(|name| json!({"name": name})).collect();
        Ok(json!({"snapshots": snapshots}))
    }

    fn edit(&self, layers: &[Layer], edit: ImageEdit<'_>) -> Result<()> {
        self.update_image("edit_image", layers, |image| match edit {
            ImageEdit::TakeSnapshot(name) => {
                image.snapshots.insert(name.to_owned(), image.data.clone());
            }
            ImageEdit::ApplySnapshot(name) => image.data = image.snapshots[name].clone(),
            ImageEdit::DeleteSnapshot(name) => {
                image.snapshots.remove(name);
            }
            ImageEdit::AddBitmap(_) | ImageEdit::RemoveBitmap(_) => {
                panic!("an image of version 2 has no bitmaps")
            }
        })
    }
}
