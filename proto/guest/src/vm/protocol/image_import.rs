//! The request to add an image, and the name that a vendor's file gets on a storage.

use serde::{Deserialize, Serialize};

use crate::vm::catalog::checksum::Checksum;
use crate::vm::details::ImageFormat;
use crate::vm::names::ImageName;

/// The extensions of compressed files and archives.
const PACKED_EXTENSIONS: &[&str] = &[
    "box", "bz2", "bzip2", "gz", "gzip", "ova", "squashfs", "tar", "tbz", "tbz2", "tgz", "txz",
    "tzst", "xz", "zip", "zst", "zstd",
];

const DISK_EXTENSIONS: &[&str] = &["img", "iso", "qcow2", "raw", "vdi", "vhd", "vhdx", "vmdk"];

/// Maximum length of a derived name without its extension, in bytes.
const STEM_BYTES_MAX: usize = 119;

/// An image that a worker receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageImport {
    /// The ID of the storage.
    pub storage: String,
    /// The name of the file, or the name that the user wants. See [`FileName`].
    pub name: String,
    /// The size of the file in bytes, if that is known.
    pub size: Option<u64>,
    /// The checksum that the file must have, before it is unpacked.
    pub checksum: Option<Checksum>,
    /// Whether it replaces an image with its name, unless a VM depends on that.
    pub replaces: bool,
    /// Whether the file already is an image with this name, and must be stored byte for byte.
    pub is_verbatim: bool,
}

/// Any name of a file, without its directory and the extensions of compression and archives.
#[derive(Debug, Clone, Copy)]
pub struct FileName<'a> {
    /// The name without its directory, such as `debian.raw.xz`.
    whole: &'a str,
    /// The same without the extensions of compression and archives: `debian.raw`.
    unpacked: &'a str,
    /// The same without the extension of a disk or a CD: `debian`.
    stem: &'a str,
    extension: Option<&'static str>,
}

impl<'a> FileName<'a> {
    /// Splits a name such as `images/debian 13.raw.tar.xz`.
    pub fn new(path: &'a str) -> Self {
        let whole = path.rsplit(['/', '\\']).next().unwrap_or_default().trim();
        let mut unpacked = whole;
        while let Some((rest, _)) = split_extension(unpacked, PACKED_EXTENSIONS) {
            unpacked = rest;
        }
        match split_extension(unpacked, DISK_EXTENSIONS) {
            Some((stem, extension)) => Self { whole, unpacked, stem, extension: Some(extension) },
            None => Self { whole, unpacked, stem: unpacked, extension: None },
        }
    }

    /// Returns the extension in lower case, if it is that of a disk or a CD.
    pub fn extension(&self) -> Option<&'static str> {
        self.extension
    }

    /// Returns the name of the image if its format turns out as its extension suggests.
    pub fn likely_name(&self) -> ImageName {
        if self.extension.is_none()
            && let Ok(name) = self.whole.parse()
        {
            return name;
        }
        self.stored_name(match self.extension {
            Some("iso") => ImageFormat::Iso,
            Some("raw") => ImageFormat::Raw,
            _ => ImageFormat::Qcow2,
        })
    }

    /// Returns the name of a container's image that is stored as it is. `extension` is that of its
    /// content, such as `tar.zst`. A valid name is kept.
    pub fn rootfs_name(&self, extension: &str) -> ImageName {
        match self.whole.parse::<ImageName>() {
            Ok(name) if name.is_rootfs() => name,
            _ => self.derived_name(extension),
        }
    }

    /// Returns the name of an image of this format. A name that is valid for it is kept.
    pub fn stored_name(&self, format: ImageFormat) -> ImageName {
        if format == ImageFormat::Rootfs {
            return self.rootfs_name("tar");
        }
        let extension = match self.extension {
            Some("img") if format != ImageFormat::Iso => "img",
            _ => format.as_str(),
        };
        if self.extension == Some(extension)
            && let Ok(name) = self.unpacked.parse()
        {
            return name;
        }
        self.derived_name(extension)
    }

    fn derived_name(&self, extension: &str) -> ImageName {
        let words = self.stem.split(|c: char| !c.is_ascii_alphanumeric() && !"._+".contains(c));
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let joined = words.join("-");
        let stem = match joined.trim_matches(|c: char| !c.is_ascii_alphanumeric()) {
            "" => "image",
            stem => stem,
        };
        let name = format!("{stem:.STEM_BYTES_MAX$}.{extension}");
        name.parse().expect("it has only valid characters")
    }
}

fn split_extension<'a>(name: &'a str, known: &[&'static str]) -> Option<(&'a str, &'static str)> {
    let (stem, extension) = name.rsplit_once('.')?;
    let extension = known.iter().find(|known| known.eq_ignore_ascii_case(extension))?;
    Some((stem, extension))
}

#[cfg(test)]
mod tests {
    use ImageFormat::{Iso, Qcow2, Raw};

    use super::*;

    #[test]
    fn any_file_name_gives_a_valid_name_for_its_format() {
        for (file, format, expected) in [
            ("Win11_x64.ISO", Iso, "Win11_x64.ISO"),
            ("noble--1.img", Qcow2, "noble--1.img"),
            ("haos_ova-16.qcow2.xz", Qcow2, "haos_ova-16.qcow2"),
            ("OPNsense-25.7-nano.img.bz2", Raw, "OPNsense-25.7-nano.img"),
            ("debian-13.tar.xz", Raw, "debian-13.raw"),
            ("My Disk (1).VMDK.zip", Qcow2, "My-Disk-1.qcow2"),
            ("download", Iso, "download.iso"),
            ("../../.hidden.raw", Qcow2, "hidden.qcow2"),
            ("--help", Raw, "help.raw"),
            ("磁碟.vdi", Qcow2, "image.qcow2"),
            ("", Raw, "image.raw"),
        ] {
            assert_eq!(FileName::new(file).stored_name(format).as_str(), expected);
        }
        assert!(FileName::new(&"a".repeat(500)).likely_name().as_str().ends_with("a.qcow2"));
    }
}
