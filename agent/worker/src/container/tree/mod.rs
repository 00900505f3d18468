//! Reads and writes the files of a container as the host's root.
//!
//! Whoever has made the image, and the container's own root, can put a link anywhere, also while the
//! tree is being read. So every name is opened relative to its directory without following links, or
//! is resolved by the kernel within the container's root.

mod acls;
mod extents;
mod guest_files;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;
mod walk;

pub(crate) use self::unpack::Layout;
