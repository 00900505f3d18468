//! The checks at each start of a VM, whether the agent, virsh or the host's boot starts it.
//!
//! libvirt holds the domain's lock meanwhile, so nothing here may call libvirt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use peerage_guest::vm::{MigrationPhase, VmErrorKind, VmId};
use peerage_vm::domain::{Domain, Port};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use crate::bridges::find_bridge;
use crate::error::AtPath as _;
use crate::libvirt::qemu_pid;
use crate::migration_journal::find_lock;
use crate::snapshots::is_rolling_back;
use crate::state::{LockMode, Record, STAGED_FIRMWARE, StateDir};
use crate::storage::{chain, files, volumes};

/// Runs the hook with its arguments: the state directory, the UUID, and libvirt's operation. The
/// domain's XML is on standard input.
///
/// # Errors
/// Why the VM must not start.
pub fn hook_main(arguments: &[String]) -> Result<()> {
    let [state, id, operation] = arguments else {
        fail!(Invalid, "only libvirt runs this command")
    };
    let id: VmId = id.parse().map_err(|why| VmErrorKind::Invalid.error(why))?;
    let state = StateDir(state.into());
    let domain = Domain::parse(&io::read_to_string(io::stdin()).at("stdin")?)?;
    let is_preparing = operation == "prepare";
    let _lock =
        is_preparing.then(|| state.lock(&id, LockMode::Exclusive, Duration::ZERO)).transpose()?;
    let Some(Record { spec, other, qemu_user, .. }) = state.read(&id)? else { return Ok(()) };
    let may_start = |phase: MigrationPhase| {
        phase.is_owner() || (phase == MigrationPhase::Receiving && domain.is_incoming)
    };
    if !find_lock(&state, &id)?.is_none_or(may_start) {
        fail!(Busy, "the VM is being migrated: see `peerage guest migration list`");
    }
    // The definition may have uncommitted disks, which a recovery would delete.
    let is_whole = |spec: &VmSpec| {
        other.iter().all(|other| {
            let mut uncommitted =
                other.disks.iter().map(|it| it.path()).filter(|it| spec.disk_at(it).is_none());
            volumes::unzeroed(spec, other).is_empty()
                && !uncommitted.any(|it| domain.sources.contains(&it))
        })
    };
    let is_mixed = is_rolling_back(&state, &id)? || state.has(&id, STAGED_FIRMWARE);
    let Some(spec) = spec.filter(|it| is_whole(it) && !is_mixed) else {
        fail!(
            Busy,
            "an operation on the VM was interrupted: the agent finishes or undoes it, see \
             `peerage doctor`"
        );
    };
    if is_preparing {
        return prepare(&spec, &domain, qemu_user);
    }
    check_open_files(&spec, &domain)?;
    domain.ports.iter().try_for_each(set_vlan)?;
    if spec.platform.loader.is_none() && domain.platform.loader.is_some() {
        // The next start tries again.
        let _ = pin_firmware(&state, &id, &domain);
    }
    Ok(())
}

/// Records the firmware for the next definition. libvirt before 9.2 chooses it only at a start.
fn pin_firmware(state: &StateDir, id: &VmId, domain: &Domain) -> Result<()> {
    let _lock = state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    let Some(mut record) = state.read(id)? else { return Ok(()) };
    record.spec.iter_mut().for_each(|spec| spec.platform.pin_firmware(&domain.platform));
    state.write(id, &record)
}

fn prepare(spec: &VmSpec, domain: &Domain, qemu_user: (u32, u32)) -> Result<()> {
    if spec.template {
        fail!(
            Refused,
            "{} is a template, which cannot start: clone it with `peerage guest clone`",
            domain.name
        );
    }
    for disk in spec.disks.iter().filter(|it| domain.sources.contains(&it.path())) {
        chain::open_verified(&disk.chain)?;
        if let Some(file) = disk.chain.volume.as_file() {
            files::check_locks(file)?;
            files::give_to_qemu(file, qemu_user, true)?;
        }
    }
    // libvirt leaves out a CD that does not exist.
    let cd = spec
        .cd
        .iter()
        .filter(|it| domain.sources.contains(&it.path()) && Path::new(&it.path()).exists());
    cd.into_iter().try_for_each(|it| files::open(it, OFlags::RDONLY).map(drop))?;
    for Port { nic, .. } in &domain.ports {
        let is_own = spec.nics.iter().any(|it| !it.is_libvirt_network && it.network == nic.network);
        if is_own && !find_bridge(&nic.network)?.is_vlan_aware && nic.tag.is_some() {
            fail!(
                Refused,
                "{} has a VLAN tag, but {} is no longer VLAN-aware",
                nic.name(),
                nic.network
            );
        }
    }
    Ok(())
}

/// Checks that QEMU has opened the files that were inspected, which another host could have
/// replaced since. A symbolic link shows as a missing file, and a data file as an additional one
/// with the direct I/O of its disk. It reads only /proc, so a file server cannot delay it.
pub(crate) fn check_open_files(spec: &VmSpec, domain: &Domain) -> Result<()> {
    let Some(open) = open_files(&domain.name) else { return Ok(()) };
    let own = spec
        .disks
        .iter()
        .filter_map(|it| it.chain.volume.as_file())
        .chain(spec.bases())
        .chain(&spec.cd);
    let own = BTreeSet::from_iter(own.filter(|it| it.dir.storage.is_some()).map(|it| it.path()));
    let missing =
        domain.sources.intersection(&own).map(PathBuf::from).find(|it| !open.contains_key(it));
    let others = domain.sources.difference(&own).filter_map(|it| fs::canonicalize(it).ok());
    let expected = BTreeSet::from_iter(others.chain(own.iter().map(PathBuf::from)));
    // Root may have added disks of a kind whose path the XML does not show.
    let is_complete = domain.disks.iter().all(|it| !it.path.is_empty());
    let additional = open
        .into_iter()
        .find(|(path, is_direct)| is_complete && *is_direct && !expected.contains(path));
    match missing.or(additional.map(|it| it.0)) {
        Some(path) => fail!(
            Refused,
            "a file of the VM was replaced while QEMU opened it ({}): check who can write to its \
             storage",
            path.display()
        ),
        None => Ok(()),
    }
}

/// Returns the files that a domain's QEMU has open, and whether each is open for direct I/O.
fn open_files(name: &str) -> Option<BTreeMap<PathBuf, bool>> {
    let process = Path::new("/proc").join(qemu_pid(name)?.as_raw_nonzero().to_string());
    let files = fs::read_dir(process.join("fd")).ok()?.filter_map(|entry| {
        let entry = entry.ok()?;
        let info = fs::read_to_string(process.join("fdinfo").join(entry.file_name())).ok()?;
        let flags =
            u32::from_str_radix(info.lines().find_map(|it| it.strip_prefix("flags:"))?.trim(), 8)
                .ok()?;
        Some((fs::read_link(entry.path()).ok()?, flags & OFlags::DIRECT.bits() != 0))
    });
    Some(BTreeMap::from_iter(files)).filter(|files| !files.is_empty())
}

/// Makes a tagged card's port an access port. libvirt has no earlier hook at which the port exists.
fn set_vlan(Port { nic, tap, .. }: &Port) -> Result<()> {
    let Some(tag) = nic.tag else { return Ok(()) };
    find_bridge(&nic.network)?.set_vlan(tap.as_deref().unwrap_or_default(), tag)
}
