//! Looks for signs that a VM still runs: QEMU's image locks, RBD's watchers, and writes to its disks.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::spec::{Disk, Volume};
use peerage_vm::{Result, fail};

use crate::error::AtPath as _;
use crate::storage::volumes;
use crate::worker::Worker;

/// How long the locks of a dead client may last. NFS 4 servers take up to 114 s with their usual
/// lease of 90 s.
const LEASE_TIMEOUT: Duration = Duration::from_secs(180);
const LOCK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the disks are watched for writes where locks prove nothing.
const WRITE_WATCH: Duration = Duration::from_secs(6);

/// Fails if a disk is in use, unless its lock may yet expire. Returns what remains unknown.
pub(super) fn check_idle(worker: &Worker, disks: &[Disk]) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for disk in disks {
        let driver = worker.driver(&disk.chain.volume);
        let storage = disk.chain.volume.storage_label();
        let recovery = driver.lock_recovery()?;
        let is_in_use = driver.is_in_use()?;
        let warning = match (recovery, is_in_use) {
            (LockRecovery::Immediate | LockRecovery::AfterLease, false) => continue,
            (LockRecovery::AfterLease, true) => format!(
                "a disk on {storage} is locked, so the recovery waits up to 3 minutes for the \
                 owner's lease to expire"
            ),
            (LockRecovery::AtRestart, false) => format!(
                "{storage} uses NFS 3, which can lose locks and does not stop late writes, so \
                 peerage cannot know that the VM no longer runs"
            ),
            (LockRecovery::Unknown, false) => format!(
                "the locks on {storage} may not reach other hosts, as on SMB, so peerage cannot \
                 know that the VM no longer runs"
            ),
            (_, true) => return refuse_locked(worker, disk),
        };
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    Ok(warnings)
}

/// Waits until the locks of a dead owner have expired. Fails if a disk is written meanwhile.
pub(super) fn wait_until_idle(worker: &Worker, disks: &[Disk]) -> Result<()> {
    let started = Instant::now();
    let mut shortest_wait = Duration::ZERO;
    let mut initial_mtimes = Vec::new();
    for disk in disks {
        let recovery = worker.driver(&disk.chain.volume).lock_recovery()?;
        if matches!(recovery, LockRecovery::AtRestart | LockRecovery::Unknown) {
            shortest_wait = WRITE_WATCH;
        }
        initial_mtimes.push(modification_time(worker, disk)?);
    }

    loop {
        match find_locked(worker, disks)? {
            None if started.elapsed() >= shortest_wait => return Ok(()),
            Some(disk) if started.elapsed() >= LEASE_TIMEOUT => return refuse_locked(worker, disk),
            _ => thread::sleep(LOCK_INTERVAL),
        }
        worker.channel.check_cancelled()?;
        for (disk, initial_mtime) in disks.iter().zip(&initial_mtimes) {
            if modification_time(worker, disk)? != *initial_mtime {
                return refuse_in_use(disk);
            }
        }
    }
}

pub(super) fn check_unlocked(worker: &Worker, disks: &[Disk]) -> Result<()> {
    match find_locked(worker, disks)? {
        Some(disk) => refuse_in_use(disk),
        None => Ok(()),
    }
}

fn find_locked<'d>(worker: &Worker, disks: &'d [Disk]) -> Result<Option<&'d Disk>> {
    for disk in disks {
        if worker.driver(&disk.chain.volume).is_in_use()? {
            return Ok(Some(disk));
        }
    }
    Ok(None)
}

/// Opens the disk again, which makes a share fetch its attributes from the server. An RBD image has no
/// such time, and its watchers are proof enough.
fn modification_time(worker: &Worker, disk: &Disk) -> Result<Option<SystemTime>> {
    if let Volume::Rbd(_) = disk.chain.volume {
        return Ok(None);
    }
    let layers = volumes::open(worker, &disk.chain)?;
    layers[0].file.metadata().at(disk.path())?.modified().at(disk.path()).map(Some)
}

fn refuse_locked<T>(worker: &Worker, disk: &Disk) -> Result<T> {
    if worker.driver(&disk.chain.volume).lock_recovery()? == LockRecovery::AtRestart {
        fail!(
            Refused,
            "{} is locked, and NFS 3 keeps the locks of a dead host, so peerage cannot know \
             whether the VM runs: if its host is off, release the locks on the NFS server: see \
             `peerage guide recovery`",
            disk.path()
        );
    }
    refuse_in_use(disk)
}

fn refuse_in_use<T>(disk: &Disk) -> Result<T> {
    fail!(Refused, "{} is in use, so the VM still runs: turn its host off first", disk.path())
}
