//! What the helper shares with its workers for VMs, whose code is in the crate `peerage-worker`.

pub mod host_support;
pub mod selinux;

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use peerage_guest::GuestError;
use peerage_guest::vm::import::LocalVm;
use peerage_guest::vm::passthrough::DeviceMappings;
use peerage_guest::vm::{MigrationState, VmContext, VmId, VmRequest};
use peerage_inventory::{Source, is_container_uuid};
use serde::{Deserialize, Serialize};

use super::allowlist::Allowlist;
use crate::FILE;
pub use crate::allowlist::vm_policy::{
    AllowedBackups, AllowedContainers, AllowedFailover, AllowedVms, VmPolicy,
};
use crate::allowlist_error::AllowlistError;

/// The first argument that selects a worker.
pub const WORKER: &str = "@vm-worker";

/// The first argument that selects the address observer.
pub const OBSERVER: &str = "@vm-addresses";

/// The extension of a VM's record in the state directory.
pub const RECORD_EXTENSION: &str = "json";

/// The extension of a container's record.
pub const CONTAINER_EXTENSION: &str = "container";

/// The extension of the file that a worker locks while it works on a guest.
pub const LOCK_EXTENSION: &str = "lock";

/// The extension of the file with which root permits an adoption.
pub const PERMIT_EXTENSION: &str = "adopt";

/// The extension of the file with which root permits the import of a [`LocalVm`].
pub const IMPORT_PERMIT_EXTENSION: &str = "import";
/// The extension of a migration's record.
pub const MIGRATION_EXTENSION: &str = "migration";

/// The extension of the mark of a VM whose QEMU is frozen, because another host has taken it over.
pub const FROZEN_EXTENSION: &str = "owner.frozen";

/// The file in the state directory that exists once the host has allowed failover, or has had a VM
/// with it. Without it, neither the agent nor libvirt's hook does any work for failover.
pub const FAILOVER_MARKER: &str = "failover.used";

const STATE_DIR: &str = "/var/lib/peerage-vms";

/// Other users can reach a file in the state directory, but cannot list the directory.
const STATE_DIR_MODE: u32 = 0o711;

/// The input of a worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct WorkerInput {
    /// The path of the allowlist.
    pub allowlist_path: PathBuf,
    /// The agent's request.
    pub request: VmRequest,
    /// The agent's view of the settings.
    pub context: VmContext,
}

/// Reads what the allowlist permits of VMs.
///
/// # Errors
/// The allowlist does not permit the request, or cannot be read.
pub fn read_policy(allowlist_path: &Path, request: &VmRequest) -> Result<VmPolicy, GuestError> {
    Allowlist::read(allowlist_path)?.into_vm_policy(request)
}

/// Reads the devices that root has named, for a process that knows only its state directory.
///
/// # Errors
/// The allowlist cannot be read.
pub fn read_devices(state_dir: &Path) -> Result<DeviceMappings, GuestError> {
    Ok(read_allowlist_of(state_dir)?.devices)
}

/// Like [`read_devices`], for the `[failover]` table.
///
/// # Errors
/// The allowlist cannot be read.
pub fn read_failover(state_dir: &Path) -> Result<Option<AllowedFailover>, GuestError> {
    Ok(read_allowlist_of(state_dir)?.failover)
}

fn read_allowlist_of(state_dir: &Path) -> Result<Allowlist, AllowlistError> {
    Allowlist::read(&allowlist_path_of(state_dir))
}

/// Returns the allowlist that has this [state directory](state_dir).
pub fn allowlist_path_of(state_dir: &Path) -> PathBuf {
    if state_dir == Path::new(STATE_DIR) {
        FILE.into()
    } else {
        state_dir.with_file_name("helper.toml")
    }
}

/// Returns the directory with the specs of this host's VMs.
pub fn state_dir(allowlist_path: &Path) -> PathBuf {
    if allowlist_path == Path::new(FILE) {
        STATE_DIR.into()
    } else {
        // An allowlist at another path has its state directory beside it.
        std::path::absolute(allowlist_path).unwrap_or_default().with_file_name("vms")
    }
}

/// Creates the state directory. QEMU must be able to reach the cloud-init disks in it.
///
/// # Errors
/// The caller is not root.
pub fn create_state_dir(allowlist_path: &Path) -> io::Result<PathBuf> {
    let directory = state_dir(allowlist_path);
    DirBuilder::new().recursive(true).mode(STATE_DIR_MODE).create(&directory)?;
    // The umask may have removed bits.
    rustix::fs::chmod(&directory, STATE_DIR_MODE.into())?;
    Ok(directory)
}

/// Root's permission to adopt or import one VM. It ends when it is dropped, or after a few minutes.
#[derive(Debug)]
pub struct AdoptionPermit(PathBuf);

impl AdoptionPermit {
    /// Permits the agent to adopt the domain with this UUID.
    ///
    /// # Errors
    /// The caller is not root.
    pub fn create(allowlist_path: &Path, id: &VmId) -> io::Result<Self> {
        let path = create_state_dir(allowlist_path)?.join(format!("{id}.{PERMIT_EXTENSION}"));
        fs::write(&path, "\n")?;
        Ok(Self(path))
    }

    /// Permits the agent to import a VM, which it names by the random `id`.
    ///
    /// # Errors
    /// The caller is not root.
    pub fn for_import(allowlist_path: &Path, id: &VmId, vm: &LocalVm) -> io::Result<Self> {
        let path =
            create_state_dir(allowlist_path)?.join(format!("{id}.{IMPORT_PERMIT_EXTENSION}"));
        // The configuration can have the hash of a password.
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let permit = Self(path);
        file.write_all(&serde_json::to_vec(vm)?)?;
        Ok(permit)
    }
}

impl Drop for AdoptionPermit {
    fn drop(&mut self) {
        // A permit that cannot be deleted still expires.
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns whether peerage has created or adopted this guest.
pub(crate) fn is_managed(allowlist_path: &Path, source: Source, id: &str) -> bool {
    let Ok(id) = id.parse::<VmId>() else { return false };
    let extension = if id.is_container() { CONTAINER_EXTENSION } else { RECORD_EXTENSION };
    source.engine == id.engine()
        && state_dir(allowlist_path).join(format!("{id}.{extension}")).exists()
}

/// Returns whether a worker has locked the container with this UUID. libvirt's hook asks that for
/// a VM.
pub(crate) fn is_busy_container(allowlist_path: &Path, id: &str) -> bool {
    is_container_uuid(id)
        && fs::File::open(state_dir(allowlist_path).join(format!("{id}.{LOCK_EXTENSION}")))
            .is_ok_and(|lock| lock.try_lock().is_err())
}

/// Returns whether the VM with this UUID is frozen, because another host has taken it over.
pub(crate) fn is_frozen(allowlist_path: &Path, id: &str) -> bool {
    id.parse::<VmId>().is_ok()
        && state_dir(allowlist_path).join(format!("{id}.{FROZEN_EXTENSION}")).exists()
}

/// Returns whether any VM of this host is frozen.
pub(crate) fn has_frozen_vm(allowlist_path: &Path) -> bool {
    // A host that has never had a VM lacks the directory.
    let Ok(entries) = fs::read_dir(state_dir(allowlist_path)) else { return false };
    entries.flatten().any(|entry| entry.file_name().to_string_lossy().ends_with(FROZEN_EXTENSION))
}

/// Returns whether a migration locks the VM with this UUID.
///
/// A record that cannot be read locks no VM here, but it keeps the hook from starting any VM.
pub(crate) fn is_migrating(allowlist_path: &Path, id: &str) -> bool {
    let Ok(entries) = fs::read_dir(state_dir(allowlist_path)) else { return false };
    entries
        .flatten()
        .filter_map(|entry| read_migration(&entry.path()))
        .any(|migration| migration.vm.as_str() == id && migration.phase.locks_vm())
}

/// Reads a migration's record. Returns `None` for another kind of file, or an unreadable record.
fn read_migration(path: &Path) -> Option<MigrationState> {
    if path.extension()? != MIGRATION_EXTENSION {
        return None;
    }
    let bytes = fs::read(path).ok()?;
    serde_json::from_slice(&bytes).ok()
}
