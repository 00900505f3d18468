//! Checks the paths in a spec that comes from another node or from a backup.

/// The directories in which distributions install OVMF.
const FIRMWARE_DIRS: [&str; 3] = ["/usr/share/OVMF/", "/usr/share/edk2/", "/usr/share/qemu/"];

/// Returns whether a relative path stays below its directory, and has no special characters.
pub(crate) fn is_plain_path(path: &str) -> bool {
    path.split('/').all(|name| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-+".contains(c))
    })
}

/// Returns whether a path is a plain path below one of the [`FIRMWARE_DIRS`].
pub(crate) fn is_firmware_path(path: &str) -> bool {
    FIRMWARE_DIRS.iter().find_map(|dir| path.strip_prefix(dir)).is_some_and(is_plain_path)
}
