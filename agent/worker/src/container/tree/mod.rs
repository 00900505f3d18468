//! Reads and writes the files of a container as the host's root.
//!
//! Whoever has made the image, and the container's own root, can put a link anywhere, also while the
//! tree is being read. So every name is opened relative to its directory without following links, or
//! is resolved by the kernel within the container's root.

mod acls;
pub(crate) mod changes;
mod extents;
mod guest_files;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;
mod walk;

pub(crate) use self::extents::extents_of;
pub(crate) use self::pack::ArchiveWriter;
pub(crate) use self::unpack::Layout;

/// Unpacks an image into an empty directory, as into a new container.
///
/// # Errors
/// The archive is damaged, or has an entry that is refused.
#[cfg(feature = "fuzzing")]
pub fn unpack_image(dir: &std::path::Path, archive: &[u8]) -> peerage_vm::Result<()> {
    let (socket, _) = std::os::unix::net::UnixStream::pair().expect("a socket can be made");
    let root = super::Root::at(dir, peerage_vm::container::IdMap::default());
    root.unpack(&crate::channel::Channel::new(socket), "fuzzed.tar", archive, Layout::Image)
}
