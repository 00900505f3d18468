//! A root file system as a tar stream, in the pax format of GNU tar.
//!
//! The `tar` crate parses and builds the headers. Its own reader is not used, because it splits
//! extended headers at each newline, which binary attributes contain, and knows neither the sparse
//! files nor the ACLs that vzdump writes.

mod acl;
mod reader;
mod writer;

pub use acl::AccountKind;
pub use reader::TarReader;
use serde::{Deserialize, Serialize};
pub use writer::TarWriter;

/// The extended attribute with a file's ACL.
pub const ACL_ACCESS: &[u8] = b"system.posix_acl_access";
/// The one with the ACL that a directory passes on.
pub const ACL_DEFAULT: &[u8] = b"system.posix_acl_default";
/// The one with a program's capabilities.
pub const CAPABILITY: &[u8] = b"security.capability";

const BLOCK_BYTES: usize = 512;
const ATTRIBUTE_PREFIX: &[u8] = b"SCHILY.xattr.";

/// Maximum number of the parts of a sparse file that have data.
pub const EXTENTS_MAX: usize = 1 << 18;

/// A file, without its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its path. That of an archive is not trusted.
    pub path: Vec<u8>,
    /// Its type.
    pub kind: EntryKind,
    /// Its permission bits.
    pub mode: u32,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// When it was modified, in seconds since the Unix epoch.
    pub modified_s: i64,
    /// The nanoseconds of that time.
    pub modified_ns: u32,
    /// Its extended attributes with their values, including its ACLs.
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The type of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A regular file. The data of its extents follows the entry, and the rest are holes.
    File {
        /// Its length.
        size: u64,
        /// The parts that have data, in order.
        extents: Vec<Extent>,
    },
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Symlink(Vec<u8>),
    /// Another name for the earlier entry with this path.
    HardLink(Vec<u8>),
    /// A named pipe.
    Fifo,
    /// The character device 0:0, with which OverlayFS marks a deleted file.
    Whiteout,
    /// Any other device.
    Device,
}

/// A range of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Where it starts.
    pub offset: u64,
    /// Its length.
    pub length: u64,
}

impl Entry {
    /// Returns the names in its path, without empty ones and dots.
    pub fn components(&self) -> Vec<&[u8]> {
        components(&self.path)
    }

    /// Returns whether it has this path, which has no leading slash or dot.
    pub fn has_path(&self, path: &str) -> bool {
        self.components() == components(path.as_bytes())
    }
}

/// Returns the names in a path, without empty ones and dots.
pub fn components(path: &[u8]) -> Vec<&[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(name, [] | [b'.'])).collect()
}

/// Returns whether a container can have this extended attribute. All others mean something to the
/// host, such as a label of SELinux.
pub fn is_kept_attribute(name: &[u8]) -> bool {
    name.starts_with(b"user.") || [ACL_ACCESS, ACL_DEFAULT, CAPABILITY].contains(&name)
}

fn padding(length: u64) -> u64 {
    length.wrapping_neg() % BLOCK_BYTES as u64
}
