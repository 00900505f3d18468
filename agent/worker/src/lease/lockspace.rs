//! The directory `failover` of a storage. Its files are a stored format:
//!
//! | file | contents |
//! | --- | --- |
//! | `settings.json` | The lockspace's name and timeouts. |
//! | `NAME.lockspace` | sanlock's host leases. |
//! | `hosts/N` | The identity of the host with the number N. |
//! | `UUID.lease` | sanlock's lease of a VM. |
//! | `UUID.SEQUENCE.json` | A version of that VM's lease record. |
//!
//! Each is completed under a temporary name, and then linked to a name that is free. Formatting a
//! lease in place would give it to a second host.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::{VmError, VmErrorKind, VmId};
use peerage_vm::failover::{
    HostId, LEASE_FORMAT, LeaseOwner, LeaseRecord, REPLICA_LEASE_FORMAT, Timeouts,
};
use peerage_vm::ownership::HostIdentity;
use peerage_vm::spec::{FileRef, StorageDir, VmSpec};
use peerage_vm::{Result, fail};
use rustix::fs::{OFlags, fcntl_setfl};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::marks::Marks;
use super::sanlock::{self, AREA_BYTES, HOSTS_MAX, SECTOR_BYTES, TIMESTAMP_BYTES};
use crate::error::{AtPath as _, OrLog as _, optional};
use crate::ownership::local::LocalIdentity;
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};
use crate::storage::files::{self, IfMissing};

const DIR: &str = "failover";
const SETTINGS: &str = "settings.json";

/// How the names of peerage's lockspaces begin. The guard leaves all others alone.
pub(crate) const NAME_PREFIX: &str = "peerage-";

/// How often a record is looked for while other hosts replace it.
const READ_ATTEMPTS: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Settings {
    format: u32,
    name: String,
    timeouts: Timeouts,
}

/// The join that this process has begun.
#[derive(Default)]
enum JoinState {
    #[default]
    Idle,
    Running,
    Failed(VmError),
}

#[derive(Clone)]
pub(crate) struct Lockspace {
    pub(crate) dir: StorageDir,
    pub(crate) name: String,
    pub(crate) timeouts: Timeouts,
    join: Arc<Mutex<JoinState>>,
}

/// The files of one VM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VmFiles {
    pub(crate) has_lease: bool,
    /// The sequence numbers of its records, in ascending order.
    pub(crate) sequences: Vec<u64>,
}

/// Returns the storage that has the lease of a protected VM.
pub(crate) fn storage_of(spec: &VmSpec) -> Option<&StorageDir> {
    spec.failover.as_ref()?;
    spec.replica_lease_dir().or_else(|| spec.disks.first()?.chain.volume.lease_dir())
}

/// Returns whether two directories are one storage, which may have had another `is_mountpoint`.
pub(crate) fn is_same_storage(first: &StorageDir, second: &StorageDir) -> bool {
    first.storage == second.storage && first.root == second.root
}

fn file_in(dir: &StorageDir, name: &str) -> FileRef {
    dir.file(format!("{DIR}/{name}"))
}

/// Creates a file that `fill` writes, unless it exists. Returns whether it was created.
fn create_new(file: &FileRef, fill: impl FnOnce(&mut File) -> Result<()>) -> Result<bool> {
    let (subdir, name) = file.split();
    let path = file.path();
    let dir = files::open_dir(&file.dir, subdir, IfMissing::Create)?;
    let temporary = format!("new-{:016x}", rand::random::<u64>());
    let replacement = Replacement::in_dir(dir.as_fd(), name).temp_path(temporary).overwrite(false);

    let mut opened = replacement.create_temp_file().at(&path)?;
    let filled = fill(&mut opened).and_then(|()| opened.sync_all().at(&path));
    drop(opened);
    if let Err(error) = filled {
        // A leftover is harmless.
        replacement.discard().or_log("cannot remove a temporary file");
        return Err(error);
    }
    match replacement.commit().at(&path) {
        Err(error) if error.kind == VmErrorKind::Exists => Ok(false),
        result => result.map(|()| true),
    }
}

/// Like [`create_new`], for JSON. A file with the same contents counts as created, because NFS
/// reports that the name exists if it has repeated the request (link(2)).
fn create_json(file: &FileRef, value: &impl Serialize) -> Result<bool> {
    let bytes = format!("{:#}\n", serde_json::json!(value)).into_bytes();
    let is_created = create_new(file, |opened| opened.write_all(&bytes).at(file.path()))?;
    Ok(is_created || optional(files::read_record(file))? == Some(bytes))
}

/// Has sanlock format an open file. Its path on the storage could be replaced by a symbolic link.
/// `kind` is `-s` for a lockspace, whose `prefix` is `NAME:HOST_ID`, or `-r` for a lease, whose
/// `prefix` is `NAME:VM_ID`.
fn format_area(opened: &File, kind: &str, prefix: &str, timeouts: Timeouts) -> Result<()> {
    let path = format!("/proc/{}/fd/{}", std::process::id(), opened.as_raw_fd());
    opened.set_len(AREA_BYTES).at(&path)?;
    sanlock::format(kind, &format!("{prefix}:{path}:0"), timeouts)
}

impl Lockspace {
    /// Reads the settings of a storage's lockspace, if it has one.
    pub(crate) fn open(dir: &StorageDir) -> Result<Option<Self>> {
        let file = file_in(dir, SETTINGS);
        let Some(settings) = optional(files::read_json::<Settings>(&file))? else {
            return Ok(None);
        };
        let Settings { format, name, timeouts } = settings;
        let path = file.path();
        if format != LEASE_FORMAT {
            fail!(Refused, "{path} was written by a newer version of peerage: upgrade this node");
        }
        let suffix = name.strip_prefix(NAME_PREFIX).unwrap_or_default();
        let is_valid_name = suffix.len() == 16 && suffix.bytes().all(|c| c.is_ascii_hexdigit());
        if !is_valid_name || !Timeouts::IO_RANGE.contains(&timeouts.io) {
            fail!(Failed, "{path} is damaged");
        }
        Ok(Some(Self { dir: dir.clone(), name, timeouts, join: Arc::default() }))
    }

    /// Like [`open`](Self::open), for the storage of a VM that may be protected.
    pub(crate) fn of_vm(spec: &VmSpec) -> Result<Option<Self>> {
        match storage_of(spec) {
            Some(dir) => Self::open(dir),
            None => Ok(None),
        }
    }

    /// Opens a storage's lockspace, or creates one with these timeouts.
    pub(crate) fn open_or_create(dir: &StorageDir, timeouts: Timeouts) -> Result<Self> {
        if let Some(lockspace) = Self::open(dir)? {
            return Ok(lockspace);
        }
        let name = format!("{NAME_PREFIX}{:016x}", rand::random::<u64>());
        let area = file_in(dir, &format!("{name}.lockspace"));
        create_new(&area, |opened| format_area(opened, "-s", &format!("{name}:0"), timeouts))?;
        let settings = Settings { format: LEASE_FORMAT, name, timeouts };
        if create_json(&file_in(dir, SETTINGS), &settings)? {
            files::sync_parents(&area)?;
            info!(lockspace = settings.name, "lockspace created");
        } else {
            // Another process has created the lockspace first.
            files::unlink(&area)?;
        }
        match Self::open(dir)? {
            Some(lockspace) => Ok(lockspace),
            None => fail!(Failed, "{} has disappeared", file_in(dir, SETTINGS).path()),
        }
    }

    /// Returns the ID of its storage.
    pub(crate) fn storage(&self) -> &str {
        self.dir.storage.as_deref().unwrap_or(&self.dir.root)
    }

    fn area(&self) -> FileRef {
        file_in(&self.dir, &format!("{}.lockspace", self.name))
    }

    fn lease_file(&self, id: &VmId) -> FileRef {
        file_in(&self.dir, &format!("{id}.lease"))
    }

    fn record_file(&self, id: &VmId, sequence: u64) -> FileRef {
        file_in(&self.dir, &format!("{id}.{sequence}.json"))
    }

    /// Returns the argument for sanlock's `-s`.
    pub(crate) fn argument(&self, host_id: HostId) -> String {
        format!("{}:{host_id}:{}:0", self.name, self.area().path())
    }

    /// Returns the argument for sanlock's `-r`.
    pub(crate) fn resource(&self, id: &VmId) -> String {
        format!("{}:{id}:{}:0", self.name, self.lease_file(id).path())
    }

    /// Takes the lock that keeps this host in the lockspace while it is shared.
    pub(crate) fn lock(&self, mode: LockMode, wait: Duration) -> Result<File> {
        Marks::create()?.0.lock(&self.name, mode, wait)
    }

    /// Begins to join in the background, unless this process is doing that. Returns the error of
    /// its last attempt, once.
    pub(crate) fn begin_join(&self, host_id: HostId) -> Result<()> {
        let mut state = self.join.lock().unwrap_or_else(PoisonError::into_inner);
        match std::mem::take(&mut *state) {
            JoinState::Failed(error) => return Err(error),
            JoinState::Running => {}
            JoinState::Idle => {
                // sanlock would follow a symbolic link.
                files::open(&self.area(), OFlags::RDONLY)?;
                info!(lockspace = self.name, host_id, "joining the lockspace");
                let lockspace = self.clone();
                thread::spawn(move || {
                    let result = sanlock::join(&lockspace.argument(host_id), lockspace.timeouts);
                    let mut state = lockspace.join.lock().unwrap_or_else(PoisonError::into_inner);
                    *state = result.map_or_else(JoinState::Failed, |()| JoinState::Idle);
                });
            }
        }
        *state = JoinState::Running;
        Ok(())
    }

    /// Returns a digest of a host's lease, which changes at each of its renewals. It needs no join.
    pub(crate) fn read_host_lease(&self, host_id: HostId) -> Result<blake3::Hash> {
        Ok(blake3::hash(&self.read_sector(host_id)?))
    }

    /// Returns whether a host has never joined, or has left cleanly.
    pub(crate) fn is_host_lease_free(&self, host_id: HostId) -> Result<bool> {
        Ok(self.read_sector(host_id)?[TIMESTAMP_BYTES] == [0; 8])
    }

    fn read_sector(&self, host_id: HostId) -> Result<[u8; SECTOR_BYTES]> {
        // Direct I/O needs an aligned buffer.
        #[repr(align(4096))]
        struct Sector([u8; SECTOR_BYTES]);

        let file = self.area();
        let opened = files::open(&file, OFlags::RDONLY)?;
        fcntl_setfl(&opened, OFlags::DIRECT).at(file.path())?;
        let mut sector = Sector([0; SECTOR_BYTES]);
        let offset = u64::from(host_id.clamp(1, HOSTS_MAX) - 1) * SECTOR_BYTES as u64;
        opened.read_exact_at(&mut sector.0, offset).at(file.path())?;
        Ok(sector.0)
    }
}

// The hosts.

impl Lockspace {
    /// Returns this host with the number that it has used in this boot, or else with 0.
    pub(crate) fn known_host(&self, state: &StateDir) -> Result<LeaseOwner> {
        let text = fs::read_to_string(self.host_cache()).unwrap_or_default();
        Ok(lease_owner(&LocalIdentity::read(state)?.current, text.parse().unwrap_or(0)))
    }

    /// Returns this host with its number, or with 0 if it has never claimed one.
    pub(crate) fn find_host(&self, state: &StateDir) -> Result<LeaseOwner> {
        let known = self.known_host(state)?;
        if known.host_id != 0 {
            return Ok(known);
        }
        let identity = LocalIdentity::read(state)?.current;
        for name in files::list(&self.dir, &format!("{DIR}/hosts"))? {
            let Ok(host_id @ 1..=HOSTS_MAX) = name.parse::<HostId>() else { continue };
            let claim = files::read_record(&self.claim_file(host_id))?;
            let other = serde_json::from_slice::<HostIdentity>(&claim).unwrap_or_default();
            if other.is_same_host(&identity) {
                return self.remember_host(&identity, host_id);
            }
        }
        Ok(known)
    }

    /// Returns this host with its number, which it claims first if necessary.
    pub(crate) fn claim_host(&self, state: &StateDir) -> Result<LeaseOwner> {
        let _lock = Marks::create()?.0.lock("hosts", LockMode::Exclusive, LOCK_TIMEOUT)?;
        let found = self.find_host(state)?;
        if found.host_id != 0 {
            return Ok(found);
        }

        let identity = LocalIdentity::read(state)?.current;
        let hosts_dir = format!("{DIR}/hosts");
        let taken = files::list(&self.dir, &hosts_dir)?;
        for host_id in (1..=HOSTS_MAX).filter(|host_id| !taken.contains(&host_id.to_string())) {
            if create_json(&self.claim_file(host_id), &identity)? {
                return self.remember_host(&identity, host_id);
            }
        }
        fail!(
            Refused,
            "{HOSTS_MAX} hosts have held leases on {}, which is the limit: delete the files of \
             hosts that no longer exist in {}",
            self.storage(),
            self.dir.file(hosts_dir).path()
        )
    }

    fn remember_host(&self, identity: &HostIdentity, host_id: HostId) -> Result<LeaseOwner> {
        Marks::create()?;
        let path = self.host_cache();
        let temporary = format!("{path}.{}", std::process::id());
        let replacement = Replacement::new(&path).temp_path(temporary);
        replacement.write(host_id.to_string().as_bytes()).at(&path)?;
        Ok(lease_owner(identity, host_id))
    }

    fn claim_file(&self, host_id: HostId) -> FileRef {
        file_in(&self.dir, &format!("hosts/{host_id}"))
    }

    fn host_cache(&self) -> String {
        Marks::existing().0.path(&self.name, "host")
    }
}

fn lease_owner(identity: &HostIdentity, host_id: HostId) -> LeaseOwner {
    LeaseOwner {
        host_id,
        node: identity.node.clone(),
        node_id: identity.node_id.clone().unwrap_or_default(),
        cluster: identity.cluster.clone().unwrap_or_default(),
    }
}

// The VMs.

impl Lockspace {
    pub(crate) fn list_vms(&self) -> Result<BTreeMap<VmId, VmFiles>> {
        let mut vms = BTreeMap::<VmId, VmFiles>::new();
        for name in files::list(&self.dir, DIR)? {
            let Some((stem, extension)) = name.split_once('.') else { continue };
            let Ok(id) = stem.parse() else { continue };
            let files = vms.entry(id).or_default();
            // The smaller type keeps a forged number from overflowing.
            match extension.strip_suffix(".json").map(str::parse::<u32>) {
                Some(Ok(sequence)) => files.sequences.push(sequence.into()),
                _ => files.has_lease |= extension == "lease",
            }
        }
        for files in vms.values_mut() {
            files.sequences.sort_unstable();
        }
        Ok(vms)
    }

    /// Returns the files of a VM. A listing can miss a file that is replaced meanwhile, so it counts
    /// only if the next one agrees.
    fn files_of(&self, id: &VmId) -> Result<VmFiles> {
        let mut last = None;
        for _ in 0..READ_ATTEMPTS {
            let files = self.list_vms()?.remove(id).unwrap_or_default();
            if last.as_ref() == Some(&files) {
                return Ok(files);
            }
            last = Some(files);
        }
        fail!(Busy, "the VM's lease record keeps changing")
    }

    /// Reads one version of a record. Returns `None` if a later one has replaced it.
    pub(crate) fn read_version(&self, id: &VmId, sequence: u64) -> Result<Option<LeaseRecord>> {
        let file = self.record_file(id, sequence);
        let Some(bytes) = optional(files::read_record(&file))? else { return Ok(None) };
        match serde_json::from_slice::<LeaseRecord>(&bytes) {
            Ok(record) if matches!(record.format, LEASE_FORMAT | REPLICA_LEASE_FORMAT) => {
                Ok(Some(LeaseRecord { sequence, ..record }))
            }
            _ => fail!(
                Refused,
                "{} is damaged, or from a newer version of peerage: see `peerage guide failover`",
                file.path()
            ),
        }
    }

    /// Returns a VM's current record, if it has one.
    pub(crate) fn read_record(&self, id: &VmId) -> Result<Option<LeaseRecord>> {
        for _ in 0..READ_ATTEMPTS {
            let Some(&sequence) = self.files_of(id)?.sequences.last() else { return Ok(None) };
            if let Some(record) = self.read_version(id, sequence)? {
                return Ok(Some(record));
            }
        }
        fail!(Busy, "the VM's lease record keeps changing")
    }

    /// Writes a record, and returns whether it is the current one. After an error, it may still
    /// appear at any time until another record has taken its number.
    pub(crate) fn write_record(&self, id: &VmId, record: &LeaseRecord) -> Result<bool> {
        if !create_json(&self.record_file(id, record.sequence), record)? {
            return Ok(false);
        }
        // The number is also free once a later writer has deleted its file.
        let sequences = self.files_of(id)?.sequences;
        if sequences.last() != Some(&record.sequence) {
            return Ok(false);
        }
        // Delete all versions but this one and its predecessor.
        for sequence in sequences.into_iter().filter(|sequence| sequence + 1 < record.sequence) {
            if let Err(error) = files::unlink(&self.record_file(id, sequence)) {
                warn!(vm = %id, %error, "cannot remove an old lease record");
            }
        }
        Ok(true)
    }

    /// Creates a VM's lease file, unless it exists.
    pub(crate) fn create_lease(&self, id: &VmId) -> Result<()> {
        let file = self.lease_file(id);
        if !files::exists(&file)? {
            let prefix = format!("{}:{id}", self.name);
            create_new(&file, |opened| format_area(opened, "-r", &prefix, self.timeouts))?;
        }
        Ok(())
    }

    /// Checks that a VM's lease is a regular file, before sanlock opens it by its path.
    pub(crate) fn check_lease(&self, id: &VmId) -> Result<()> {
        files::open(&self.lease_file(id), OFlags::RDONLY).map(drop)
    }

    /// Deletes the lease of a VM that no longer exists, and its records up to `last`.
    pub(crate) fn forget(&self, id: &VmId, last: u64) -> Result<()> {
        files::unlink(&self.lease_file(id))?;
        for sequence in self.files_of(id)?.sequences.into_iter().filter(|other| *other <= last) {
            files::unlink(&self.record_file(id, sequence))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
