//! Lets a QEMU that SELinux confines use peerage's sockets, and warns of shares that it cannot use.
//!
//! The types are those of `virt.te` in Fedora's policy. A label that cannot be set is only logged:
//! QEMU may be unconfined, and otherwise reports the denial itself.

use std::collections::BTreeSet;
use std::os::unix::net::UnixListener;
use std::{fs, io};

use peerage_helper::vms::selinux::{is_enforcing, missing_boolean};
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::{Disk, FileRef, VmSpec};
use rustix::fs::{XattrFlags, getxattr, lsetxattr};
use tracing::warn;

use super::HostSystem;
use crate::libvirt::QEMU_RUNTIME_DIR;

const LABEL_ATTRIBUTE: &str = "security.selinux";
const LABEL_BYTES_MAX: usize = 1024;

/// QEMU may connect to a socket with this context (libvirt's `migration.rst`, "Migration using only
/// UNIX sockets").
const LISTENER_CONTEXT: &str = "system_u:system_r:svirt_socket_t:s0";

/// The context of the sockets that this thread creates (proc_pid_attr(5)).
const SOCKET_CONTEXT_FILE: &str = "/proc/thread-self/attr/sockcreate";

/// Exists only if SELinux is enabled.
const MODE_FILE: &str = "/sys/fs/selinux/enforce";

/// Gives a directory the label of QEMU's runtime directory, which new sockets in it inherit.
///
/// A directory below that one would inherit the label too, but the paths of the sockets would then
/// exceed the limit of 107 bytes.
pub(crate) fn label_socket_dir(dir: &str) {
    let mut label = [0; LABEL_BYTES_MAX];
    // Without SELinux there is no label.
    // The policy lets QEMU create and use sockets in this directory.
    let Ok(length) = getxattr(QEMU_RUNTIME_DIR, LABEL_ATTRIBUTE, &mut label) else { return };
    if let Err(error) = lsetxattr(dir, LABEL_ATTRIBUTE, &label[..length], XattrFlags::empty()) {
        warn!(dir, %error, "cannot set the SELinux label");
    }
}

/// Listens on a socket to which QEMU may connect.
pub(crate) fn listen_for_qemu(path: &str) -> io::Result<UnixListener> {
    if !fs::exists(MODE_FILE).unwrap_or(false) {
        return UnixListener::bind(path);
    }
    if let Err(error) = fs::write(SOCKET_CONTEXT_FILE, LISTENER_CONTEXT) {
        warn!(path, %error, "cannot set the SELinux context of the socket");
        return UnixListener::bind(path);
    }

    let listener = UnixListener::bind(path);
    // A line feed restores the default. An empty text would cause no write at all.
    fs::write(SOCKET_CONTEXT_FILE, "\n")?;
    listener
}

/// Returns a warning for each boolean that keeps a VM from its files. It touches no storage.
pub(crate) fn boolean_warnings(system: &dyn HostSystem, spec: &VmSpec) -> Vec<String> {
    if !is_enforcing(system.root()) {
        return Vec::new();
    }
    let mount_table = system.mount_table();
    let read_only_files = spec.bases().chain(spec.cd_images()).map(FileRef::path);
    let mut booleans = BTreeSet::new();
    for path in spec.attached_disks().map(Disk::path).chain(read_only_files) {
        let Some(mount) = Mount::containing(&mount_table, &path) else { continue };
        booleans.extend(missing_boolean(system.root(), mount.type_name));
    }

    booleans.into_iter().map(|boolean| {
        format!(
            "SELinux keeps the VM from its files on a share: as root on its node, run `setsebool \
             -P {boolean} on`"
        )
    }).collect()
}
