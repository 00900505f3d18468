//! The checks that this host and a storage are safe for failover.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use peerage_guest::vm::failover::{FailoverHost, WatchdogState};
use peerage_guest::vm::{StorageUse, VmErrorKind};
use peerage_helper::units::{failover, watchdog};
use peerage_helper::vms::{AllowedFailover, RECORD_EXTENSION, read_failover};
use peerage_vm::failover::sanlock::DaemonStatus;
use peerage_vm::failover::{
    LockspaceState, Protection, Timeouts, check_file_system, lease_move_error, lease_storage,
};
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::{StorageDir, VmSpec};
use peerage_vm::{Result, fail, fail_at};

use super::lockspace::{Lockspace, NAME_PREFIX, is_same_storage, storage_of};
use super::sanlock;
use crate::ownership::local::LocalOwnership;
use crate::state::StateDir;
use crate::storage::{files, locations};
use crate::system::memory::free_memory;
use crate::worker::Worker;

const REMEDY: &str = "run `peerage helper allow failover` there as root";

/// Reads the `[failover]` table, which root may have changed since this process began.
pub(crate) fn read_policy(state: &StateDir) -> Result<Option<AllowedFailover>> {
    read_failover(&state.0).map_err(|why| VmErrorKind::NotAllowed.error(why))
}

fn require_policy(state: &StateDir) -> Result<AllowedFailover> {
    match read_policy(state)? {
        Some(policy) => Ok(policy),
        None => fail!(NotAllowed, "the host does not allow failover: {REMEDY}"),
    }
}

/// Checks that this host could fence a VM now, and returns the timeouts for a new lockspace.
pub(crate) fn check_host(state: &StateDir) -> Result<Timeouts> {
    let policy = require_policy(state)?;
    let status = sanlock::status()?;
    check_watchdog_device(&status)?;
    if !status.is_root {
        fail!(Refused, "sanlock does not run as root, so it cannot open the leases: {REMEDY}");
    }
    if let Some(problem) = failover::find_problem(&state.0) {
        fail!(Refused, "{problem}: {REMEDY}");
    }

    let io = policy.io_timeout.unwrap_or(Timeouts::DEFAULT.io);
    if !Timeouts::IO_RANGE.contains(&io) {
        fail!(
            Refused,
            "io_timeout of [failover] in helper.toml must be from {} to {} seconds",
            Timeouts::IO_RANGE.start(),
            Timeouts::IO_RANGE.end()
        );
    }
    Ok(Timeouts { io, watchdog: status.watchdog_timeout })
}

fn check_watchdog(status: &DaemonStatus) -> Result<()> {
    if !status.uses_watchdog {
        fail!(Refused, "sanlock runs without a watchdog, so it cannot fence the host: {REMEDY}");
    }
    if !sanlock::is_wdmd_running() {
        fail!(Refused, "the host has no watchdog, because wdmd does not run: {REMEDY}");
    }
    Ok(())
}

/// Also checks the device. A host that fails only this takes no further VMs, but still starts its own.
fn check_watchdog_device(status: &DaemonStatus) -> Result<()> {
    check_watchdog(status)?;
    if let Err(why) = watchdog::check(Path::new("/"), status.watchdog_timeout.into()) {
        fail!(Refused, "{why}: {REMEDY}");
    }
    Ok(())
}

pub(crate) fn describe_host(state: &StateDir) -> Result<FailoverHost> {
    let watchdog = match sanlock::status() {
        Ok(status) if check_watchdog_device(&status).is_err() => WatchdogState::Missing,
        Ok(status) if has_pinned_lockspace(&status) => WatchdogState::Armed,
        Ok(_) => WatchdogState::Standby,
        Err(_) => WatchdogState::Unknown,
    };
    let mut storages = BTreeSet::new();
    for id in state.list(RECORD_EXTENSION)? {
        let spec = state.read_spec(&id).ok().flatten();
        storages.extend(spec.as_ref().and_then(storage_of).and_then(|dir| dir.storage.clone()));
    }
    Ok(FailoverHost {
        storages,
        is_allowed: read_policy(state)?.is_some(),
        watchdog,
        problem: check_host(state).err().map(|error| error.message),
        free_memory: free_memory(),
    })
}

fn has_pinned_lockspace(status: &DaemonStatus) -> bool {
    status.lockspaces.iter().any(|(name, lockspace)| {
        use LockspaceState::{Dead, Live};
        name.starts_with(NAME_PREFIX)
            && matches!(lockspace.state, Live { is_pinned: true } | Dead { is_pinned: true })
    })
}

/// Checks a storage as this host has mounted it, and returns the address of its server.
fn check_mount(dir: &StorageDir, policy: &AllowedFailover) -> Result<Option<IpAddr>> {
    let storage = dir.storage.as_deref().unwrap_or(&dir.root);
    if dir.root.contains(|c: char| c == ':' || c == '\\' || c.is_whitespace()) {
        fail!(Refused, "the path of the storage {storage} has a character that sanlock cannot use");
    }
    // This fails if nothing is mounted, with a message that says so.
    files::list(dir, "failover/hosts")?;
    let table = files::mount_table()?;
    let Some(mount) = Mount::containing(&table, &dir.root) else {
        fail!(Refused, "the file system of the storage {storage} is unknown");
    };
    check_file_system(storage, &mount, &policy.untested_file_systems)?;

    // Only an address of this host can be bound.
    let server = mount.server_address();
    if server.is_some_and(|address| UdpSocket::bind((address, 0)).is_ok()) {
        return refuse_served(storage, "this node");
    }
    Ok(server)
}

fn refuse_served<T>(storage: &str, node: &str) -> Result<T> {
    fail!(
        Refused,
        "{node} serves the storage {storage}, so its failure would stop the VMs of all nodes: \
         failover needs a server outside the cluster"
    )
}

/// Checks that this host may join a lockspace. It needs no worker.
pub(crate) fn check_may_join(state: &StateDir, lockspace: &Lockspace) -> Result<()> {
    let policy = require_policy(state)?;
    let status = sanlock::status()?;
    check_watchdog(&status)?;
    check_mount(&lockspace.dir, &policy)?;

    let storage = lockspace.storage();
    let Timeouts { io, watchdog } = lockspace.timeouts;
    if status.watchdog_timeout != watchdog {
        fail!(
            Refused,
            "the watchdog of this host fires after {} s, and the hosts on {storage} expect \
             {watchdog} s: set watchdog_fire_timeout in sanlock.conf",
            status.watchdog_timeout
        );
    }
    if let Some(own) = policy.io_timeout.filter(|own| *own != io) {
        fail!(
            Refused,
            "this host has an io_timeout of {own} s, and the hosts on {storage} use {io} s: remove \
             it from [failover] in helper.toml"
        );
    }
    Ok(())
}

/// Checks that this host can hold leases on a storage, and returns the timeouts for a new lockspace.
pub(crate) fn check_storage(worker: &Worker, dir: &StorageDir) -> Result<Timeouts> {
    let id = dir.storage.as_deref().unwrap_or_default();
    if !locations::find_any(worker, id)?.is_shared {
        fail!(
            Refused,
            "the storage {id} is not shared, so no other node could start the VM: first move its \
             disks to an NFS 4 share, with --move-disk alone, or add --max-replica-age to fail over \
             from a replica"
        );
    }
    let server = check_mount(dir, &require_policy(&worker.state)?)?;
    if let Some(node) = server.and_then(|address| worker.context.member_addresses.get(&address)) {
        return refuse_served(id, node);
    }

    let timeouts = check_host(&worker.state)?;
    if let Some(lockspace) = Lockspace::open(dir)? {
        check_may_join(&worker.state, &lockspace)?;
    }
    Ok(timeouts)
}

/// Returns the directory for the lease of a VM that fails over from a replica. An empty `id` stands for the
/// only storage that could have it.
pub(crate) fn find_lease_dir(worker: &Worker, id: &str) -> Result<StorageDir> {
    // Only such storages have supervisors.
    let mut usable = Vec::from_iter(&worker.context.storages);
    usable.retain(|storage| {
        storage.may_hold_leases() && locations::find(worker, &storage.id, StorageUse::Disks).is_ok()
    });
    if !id.is_empty() {
        locations::find(worker, id, StorageUse::Disks)?;
        usable.retain(|storage| storage.id == id);
    }
    match usable[..] {
        [storage] => locations::root_dir(worker, storage),
        [] => fail_at!(
            "lease_storage",
            Refused,
            "the lease needs a shared NFS 4 storage with the content type images, because without one no node \
             can tell a dead host from one that is cut off: add one, or recover the VM by hand with `peerage \
             guest recover`"
        ),
        _ => fail_at!(
            "lease_storage",
            Invalid,
            "several storages could have the lease: choose one with --lease-storage"
        ),
    }
}

/// Checks that this host has the storage that another host's spec names for the lease, at the same path.
pub(crate) fn check_lease_dir(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let Some(replica) = spec.replica_failover() else { return Ok(()) };
    let dir = find_lease_dir(worker, &replica.lease_storage)?;
    if !is_same_storage(&dir, lease_storage(spec)?) {
        fail!(Refused, "its storage has moved: turn its failover off, and on again");
    }
    Ok(())
}

/// Checks that a VM that fails over from a replica has no shared disk, which would have newer data.
pub(crate) fn check_replicated_disks(worker: &Worker, spec: &VmSpec) -> Result<()> {
    for disk in spec.disks.iter().filter(|_| spec.replica_failover().is_some()) {
        let storage = disk.chain.volume.storage_label();
        if locations::find_any(worker, storage).is_ok_and(|storage| storage.is_shared) {
            fail!(
                Refused,
                "{name} cannot fail over from a replica with {disk} on the shared storage {storage}: keep \
                 its disks local, or turn failover on without --max-replica-age",
                name = spec.name,
                disk = disk.name()
            );
        }
    }
    Ok(())
}

/// Checks that no other host has the lease of a VM that root wants to adopt.
pub(crate) fn check_not_leased(state: &StateDir, spec: &VmSpec) -> Result<()> {
    for disk in &spec.disks {
        if let Some(dir) = disk.chain.volume.lease_dir()
            && dir.storage.is_some()
            && let Some(lockspace) = Lockspace::open(dir)?
            && let Some(record) = lockspace.read_record(&spec.id)?
            && record.protection != Protection::Off
            && !record.names(&lockspace.find_host(state)?)
        {
            fail!(
                Refused,
                "{} has failover on {}: migrate it, or use `peerage guest recover` if that host is off",
                spec.name,
                record.owner_name()
            );
        }
    }
    Ok(())
}

/// Checks the spec that a change leads to. `stores_secrets` is the new value, if that changes too.
pub(crate) fn check_spec(
    state: &StateDir,
    old: Option<&VmSpec>,
    new: &VmSpec,
    stores_secrets: Option<bool>,
) -> Result<()> {
    if new.failover.is_none() {
        return Ok(());
    }
    let name = &new.name;
    let storage = lease_storage(new)?;
    let old_storage = old.and_then(storage_of);
    if old_storage.is_some_and(|old_storage| !is_same_storage(old_storage, storage)) {
        return Err(lease_move_error(name));
    }

    let stores_secrets = match stores_secrets {
        // A replica has the firmware state.
        _ if new.replica_failover().is_some() => true,
        Some(value) => value,
        None => LocalOwnership::read(state, &new.id)?.stores_secrets,
    };
    if !stores_secrets && (new.platform.nvram.is_some() || new.platform.tpm) {
        fail!(
            Refused,
            "{name} would fail over without its UEFI variables or its TPM's state: use \
             --store-secrets true, which keeps them on its storage"
        );
    }
    Ok(())
}
