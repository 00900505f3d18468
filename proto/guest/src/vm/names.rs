//! Names that become parts of paths, validated when they are parsed.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use peerage_inventory::{Engine, Kind, container_uuid_bits, is_container_uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::catalog::{self, CatalogEntry};

const VM_NAME_BYTES_MAX: usize = 63;
/// libvirt names files after a domain.
const DOMAIN_NAME_BYTES_MAX: usize = 200;
const IMAGE_NAME_BYTES_MAX: usize = 128;
const ARCHIVE_NAME_BYTES_MAX: usize = 200;
const SNAPSHOT_NAME_BYTES: RangeInclusive<usize> = 2..=40;
const DEVICE_NAME_BYTES_MAX: usize = 32;
const UUID_HEX_DIGITS: usize = 32;

/// The extensions of containers' images.
const ROOTFS_EXTENSIONS: [&str; 8] =
    [".tar", ".tar.gz", ".tgz", ".tar.xz", ".txz", ".tar.zst", ".tar.bz2", ".squashfs"];

/// The length of the cluster's short ID at the end of a backup's name.
const CLUSTER_ID_BYTES: usize = 8;

/// Why a text is not a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// An invalid [`VmId`].
    #[error("{0:?} is not the UUID of a VM")]
    Id(String),
    /// An invalid [`VmName`].
    #[error(
        "{0:?} is not a valid VM name: use a host name of up to 63 letters, digits, hyphens and \
         dots, which is not a number or a UUID"
    )]
    Vm(String),
    /// An invalid [`ImageName`].
    #[error(
        "{0:?} is not a valid image name: use up to 128 letters, digits and . _ - +, ending in \
         .iso, .qcow2, .raw or .img, or for a container in .tar.zst, .tar.xz, .tar.gz or .squashfs"
    )]
    Image(String),
    /// An invalid [`ImageRef`].
    #[error(
        "{0:?} does not name an image: write STORAGE/NAME, as in `peerage image list`, or a name \
         from `peerage image catalog`"
    )]
    Reference(String),
    /// An invalid [`SnapshotName`].
    #[error(
        "{0:?} is not a valid snapshot name: use 2 to 40 letters, digits, hyphens and \
         underscores, starting with a letter"
    )]
    Snapshot(String),
    /// An invalid [`BackupName`].
    #[error("{0:?} is not the name of a backup: see `peerage guest backup list`")]
    Backup(String),
    /// An invalid [`DeviceName`].
    #[error(
        "{0:?} is not the name of a device: use up to 32 lower-case letters, digits and hyphens, \
         starting with a letter; `peerage device list` shows the names"
    )]
    Device(String),
    /// An invalid [`ArchiveName`].
    #[error(
        "{0:?} is not the name of a VM's archive, which ends in .ova, .vma, .vma.zst, .vma.gz or \
         .vma.lzo, or of a container's, such as vzdump-lxc-100.tar.zst"
    )]
    Archive(String),
}

/// Declares a string newtype. Parsing or deserializing it fails with `NameError::$error` unless the
/// function `$is_valid` accepts the text.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $error:ident, $is_valid:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(try_from = "String")]
        #[schemars(inline)]
        pub struct $name(String);

        impl $name {
            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                if !$is_valid(&text) {
                    return Err(NameError::$error(format!("{text:.140}")));
                }
                Ok(Self(text))
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                text.to_owned().try_into()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name! {
    /// The UUID of a VM or a container, in lower case. It is the guest's key.
    VmId, Id, is_uuid
}
name! {
    /// The name of a new VM, which is also a host name.
    VmName, Vm, is_vm_name
}
name! {
    /// The file name of an image, ending in .iso, .qcow2, .raw or .img. That of a container's image
    /// ends in .squashfs, or in .tar with or without a compression.
    ImageName, Image, is_image_name
}
name! {
    /// An image on a storage, as STORAGE/NAME. For a new VM, it can also be the name of an image of
    /// the catalog, such as `debian-13`, with or without a storage.
    ImageRef, Reference, is_image_ref
}
name! {
    /// The name of a new snapshot.
    SnapshotName, Snapshot, is_snapshot_name
}
name! {
    /// The name of a backup, such as `2027-01-31T020000Z-1a2b3c4d`.
    BackupName, Backup, is_backup_name
}
name! {
    /// The name that root has given a PCI or USB device of a host.
    DeviceName, Device, is_device_name
}

name! {
    /// The file name of a vzdump archive or an OVA.
    ArchiveName, Archive, is_archive_name
}

impl VmId {
    /// Formats the bits of a UUID.
    pub fn from_bits(bits: u128) -> Self {
        let hex = format!("{bits:032x}");
        let groups = [&hex[0..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]];
        Self(groups.join("-"))
    }

    /// Returns a UUID of version 4 (RFC 9562).
    pub fn from_random(bits: u128) -> Self {
        const VERSION_MASK: u128 = 0xf << 76;
        const VERSION_4: u128 = 0x4 << 76;
        const VARIANT_MASK: u128 = 0x3 << 62;
        const VARIANT_RFC: u128 = 0x2 << 62;

        let random_bits = bits & !(VERSION_MASK | VARIANT_MASK);
        Self::from_bits(random_bits | VERSION_4 | VARIANT_RFC)
    }

    /// Returns the UUID of a new container.
    pub fn for_container(random: u128) -> Self {
        Self::from_bits(container_uuid_bits(random))
    }

    /// Returns the UUID of a new guest of this kind.
    pub fn for_kind(kind: Kind, random: u128) -> Self {
        match kind {
            Kind::Vm => Self::from_random(random),
            Kind::Container => Self::for_container(random),
        }
    }

    /// Returns whether it is the UUID of a container. To decide what a guest can do, use its
    /// [`capabilities`](Self::capabilities).
    pub fn is_container(&self) -> bool {
        is_container_uuid(&self.0)
    }

    /// Returns the kind of guest that has it.
    pub fn kind(&self) -> Kind {
        if self.is_container() { Kind::Container } else { Kind::Vm }
    }

    /// Returns the engine that runs the guest.
    pub fn engine(&self) -> Engine {
        Engine::of_uuid(&self.0)
    }

    /// Returns its bits.
    pub fn to_bits(&self) -> u128 {
        u128::from_str_radix(&self.0.replace('-', ""), 16).expect("it has 32 hex digits")
    }
}

impl ImageName {
    /// Returns whether it names a CD image.
    pub fn is_iso(&self) -> bool {
        self.0.to_ascii_lowercase().ends_with(".iso")
    }

    /// Returns the kind of guest that can be created from it.
    pub fn guest_kind(&self) -> Kind {
        if self.is_rootfs() { Kind::Container } else { Kind::Vm }
    }

    /// Returns whether it names the root file system of a container.
    pub fn is_rootfs(&self) -> bool {
        has_rootfs_extension(&self.0)
    }
}

impl ImageRef {
    /// Returns the ID of its storage. That is empty if it only names an image of the catalog.
    pub fn storage(&self) -> &str {
        self.split().0
    }

    /// Returns its file name.
    pub fn name(&self) -> ImageName {
        match self.catalog_entry() {
            Some(entry) => ImageName(entry.stored_name()),
            None => ImageName(self.split().1.to_owned()),
        }
    }

    /// Returns the entry of the catalog that it names instead of a file.
    pub fn catalog_entry(&self) -> Option<&'static CatalogEntry> {
        catalog::find(self.split().1)
    }

    fn split(&self) -> (&str, &str) {
        self.0.split_once('/').unwrap_or(("", &self.0))
    }
}

/// Returns whether libvirt takes a name. An adopted VM can have any such name.
pub fn is_domain_name(name: &str) -> bool {
    let has_special_character = name.contains(|c: char| c == '/' || c.is_control());
    !name.is_empty() && name.len() <= DOMAIN_NAME_BYTES_MAX && !has_special_character
}

/// Accepts only the canonical form of a UUID, which [`VmId::from_bits`] produces.
fn is_uuid(text: &str) -> bool {
    let Ok(bits) = u128::from_str_radix(&text.replace('-', ""), 16) else { return false };
    VmId::from_bits(bits).as_str() == text
}

/// Accepts a host name, unless it is a number or a UUID. virsh would take either for the ID of
/// another domain.
fn is_vm_name(text: &str) -> bool {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let digits = text.replace('-', "");
    let looks_like_uuid =
        digits.len() == UUID_HEX_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_number || looks_like_uuid {
        return false;
    }
    text.len() <= VM_NAME_BYTES_MAX && text.split('.').all(is_host_label)
}

fn is_host_label(label: &str) -> bool {
    is_word(label, "-") && !label.ends_with('-')
}

fn is_image_name(text: &str) -> bool {
    let Some((_stem, extension)) = text.rsplit_once('.') else { return false };
    let extension = extension.to_ascii_lowercase();
    let has_known_extension =
        ["iso", "qcow2", "raw", "img"].contains(&extension.as_str()) || has_rootfs_extension(text);
    text.len() <= IMAGE_NAME_BYTES_MAX && is_word(text, "._-+") && has_known_extension
}

fn has_rootfs_extension(name: &str) -> bool {
    ends_with_any(&name.to_ascii_lowercase(), &ROOTFS_EXTENSIONS)
}

fn is_archive_name(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let is_of_vm = ends_with_any(&lower, &[".ova", ".vma", ".vma.zst", ".vma.gz", ".vma.lzo"]);
    // Other tarballs in the same directories are no archives of guests.
    let is_of_container = lower.starts_with("vzdump-lxc-")
        && ends_with_any(&lower, &[".tar", ".tar.zst", ".tar.gz", ".tgz", ".tar.lzo"]);
    text.len() <= ARCHIVE_NAME_BYTES_MAX
        && !text.starts_with('.')
        && !text.contains(|c: char| c == '/' || c.is_control())
        && (is_of_vm || is_of_container)
}

fn ends_with_any(text: &str, ends: &[&str]) -> bool {
    ends.iter().any(|end| text.ends_with(end))
}

fn is_image_ref(text: &str) -> bool {
    let Some((storage, name)) = text.split_once('/') else { return catalog::find(text).is_some() };
    is_word(storage, "._-") && (is_image_name(name) || catalog::find(name).is_some())
}

fn is_device_name(text: &str) -> bool {
    text.len() <= DEVICE_NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
}

/// Applies the rule of Proxmox VE. The name must start with a letter, because QEMU would take a
/// number for the ID of another snapshot.
fn is_snapshot_name(text: &str) -> bool {
    SNAPSHOT_NAME_BYTES.contains(&text.len())
        && is_word(text, "-_")
        && text.starts_with(char::is_alphabetic)
}

/// Checks the shape of a backup's name, but not whether its date exists.
fn is_backup_name(text: &str) -> bool {
    let Some((time, cluster)) = text.split_once("Z-") else { return false };
    let time_shape = time.replace(|c: char| c.is_ascii_digit(), "0");
    time_shape == "0000-00-00T000000" && cluster.len() == CLUSTER_ID_BYTES && is_word(cluster, "")
}

/// Returns whether `text` consists of ASCII letters, digits and `punctuation`, and starts with a
/// letter or a digit.
fn is_word(text: &str, punctuation: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_be_paths_options_or_other_ids() {
        let id = VmId::from_random(u128::MAX);
        assert_eq!(id.as_str(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        for text in ["", "100", "-a", "a-", "a..b", "a b", "a/b", "a'", id.as_str()] {
            assert!(text.parse::<VmName>().is_err(), "{text}");
        }
        for text in ["a.iso", "s/../a.iso", "s/.a.iso", "/a.iso", "s/a.qcow2.xz", "s/a,b.raw"] {
            assert!(text.parse::<ImageRef>().is_err(), "{text}");
        }
        assert!("web-1.example.org".parse::<VmName>().is_ok());
        assert!("nas1/Win11_x64.ISO".parse::<ImageRef>().unwrap().name().is_iso());
    }
}
