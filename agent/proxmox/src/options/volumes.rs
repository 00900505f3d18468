//! The IDs of volumes, such as `local:iso/debian.iso` and `local:vm-100-disk-0`.

use peerage_api::guests::vms::{ByteSize, DiskDetails, ImageRef};
use peerage_guest::vm::ImageName;

use crate::error::{Error, Result};
use crate::params::parse;

/// Returns the folder, and so the kind of content, in which Proxmox VE has such a file.
pub(crate) fn image_folder(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("iso" | "img") => "iso",
        _ if name.parse::<ImageName>().is_ok_and(|name| name.is_rootfs()) => "vztmpl",
        _ => "import",
    }
}

/// Converts `STORAGE/NAME`. The path of an adopted VM's file stays as it is.
pub(crate) fn image_volume(image: &str) -> String {
    match image.split_once('/') {
        Some((storage, name)) if !storage.is_empty() => {
            format!("{storage}:{}/{name}", image_folder(name))
        }
        _ => image.to_owned(),
    }
}

pub(crate) fn parse_image(key: &str, volume: &str) -> Result<ImageRef> {
    let parts =
        volume.split_once(':').and_then(|(storage, path)| Some((storage, path.split_once('/')?)));
    match parts {
        Some((storage, ("iso" | "vztmpl" | "import", name))) => {
            parse(key, &format!("{storage}/{name}"))
        }
        _ => Err(Error::at(
            key,
            "peerage takes only an image here, such as local:iso/NAME or local:import/NAME",
        )),
    }
}

pub(crate) fn disk_volume(vmid: u32, disk: &DiskDetails) -> String {
    let index = disk.name.trim_start_matches(char::is_alphabetic).parse().unwrap_or(0);
    match &disk.storage {
        Some(storage) => format!("{storage}:vm-{vmid}-disk-{index}"),
        None => disk.path.clone(),
    }
}

/// Parses `STORAGE:GIBIBYTES`, which asks for a new volume.
pub(super) fn parse_allocation(volume: &str) -> Option<(&str, ByteSize)> {
    let (storage, size) = volume.split_once(':')?;
    Some((storage, ByteSize::parse_disk(size).ok()?))
}

/// Writes a size with the largest unit that keeps it whole.
pub(crate) fn format_size(ByteSize(bytes): ByteSize) -> String {
    let mut units = [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')].into_iter();
    match units.find(|(shift, _)| bytes.trailing_zeros() >= *shift) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}
