//! Reads SELinux's mode and booleans from selinuxfs, which every user may read.

use std::fs;
use std::path::Path;

const SELINUXFS: &str = "sys/fs/selinux";

/// The boolean that lets sanlock open its leases on NFS (`sanlock.te` in Fedora's policy).
pub const SANLOCK_NFS: &str = "sanlock_use_nfs";

/// Returns whether SELinux enforces its policy on the host at `root`.
pub fn is_enforcing(root: &Path) -> bool {
    let mode = fs::read_to_string(root.join(SELINUXFS).join("enforce"));
    mode.is_ok_and(|mode| mode.trim() == "1")
}

/// Returns the boolean that is off, and so keeps QEMU from the files on a type of file system.
/// The names are those of `virt.te` in Fedora's policy.
pub fn missing_boolean(root: &Path, file_system_type: &str) -> Option<&'static str> {
    let boolean = match file_system_type {
        "nfs" | "nfs4" => "virt_use_nfs",
        "cifs" | "smb3" => "virt_use_samba",
        _ => return None,
    };
    is_enforced_off(root, boolean).then_some(boolean)
}

/// Returns whether the host at `root` enforces a policy in which a boolean is off.
pub fn is_enforced_off(root: &Path, boolean: &str) -> bool {
    // The file has the current value, and then the pending one. A policy may lack the boolean.
    let values = fs::read_to_string(root.join(SELINUXFS).join("booleans").join(boolean));
    values.is_ok_and(|values| values.starts_with('0')) && is_enforcing(root)
}
