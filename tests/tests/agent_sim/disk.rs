//! A simulated disk. Synced commits survive crashes, and write failures and rollbacks can be injected.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, mem};

use peerage_crdt::{ChangeHash, Dot, StoreOp};
use peerage_store::{Damage, Disk, Failure, MemoryDisk, RecoveredState, Report, StoreError, Write};

use crate::injected_bugs::AgentSimBug;

/// With [`AgentSimBug::LosesCommits`], one in this many commits is lost.
const LOST_COMMIT_INTERVAL: u64 = 7;

/// A handle to a simulated disk. Clones share it, so that it outlives an agent's restart.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedDisk {
    /// The contents. Replaced when the host is restored from a snapshot.
    memory: Arc<Mutex<MemoryDisk>>,
    /// Whether the next commit fails.
    fail_next: Arc<AtomicBool>,
    /// The commit that is appended but not synced, which a crash loses.
    unsynced: Arc<Mutex<Vec<Write>>>,
    /// Whether the next sync fails.
    fail_next_sync: Arc<AtomicBool>,
    commits: Arc<AtomicU64>,
    /// Number of commits that only stored a second, different change under an existing dot (an
    /// equivocation). Such commits are detected with `hashes`.
    equivocation_commits: Arc<AtomicU64>,
    hashes: Arc<Mutex<BTreeMap<Dot, Vec<ChangeHash>>>>,
    /// With [`AgentSimBug::AcknowledgesBeforeCommit`], the writes that are acknowledged but not yet
    /// stored.
    unwritten: Arc<Mutex<Vec<Write>>>,
    bug: Option<AgentSimBug>,
}

impl SimulatedDisk {
    pub(crate) fn new(bug: Option<AgentSimBug>) -> Self {
        Self {
            memory: Arc::default(),
            fail_next: Arc::default(),
            unsynced: Arc::default(),
            fail_next_sync: Arc::default(),
            commits: Arc::default(),
            equivocation_commits: Arc::default(),
            hashes: Arc::default(),
            unwritten: Arc::default(),
            bug,
        }
    }

    /// Makes the next commit fail with a disk-full error.
    pub(crate) fn fail_next_commit(&self) {
        self.fail_next.store(true, Ordering::Relaxed);
    }

    /// Makes the next sync fail, which loses its commit.
    pub(crate) fn fail_next_sync(&self) {
        self.fail_next_sync.store(true, Ordering::Relaxed);
    }

    /// Returns the total number of commits, regardless of rollbacks.
    ///
    /// Commits that only resolve an equivocation (two different changes with the same ID) are not
    /// counted. They can legitimately happen in an idle cluster, because the digests do not differ
    /// if both changes are superseded.
    pub(crate) fn commit_count(&self) -> u64 {
        self.commits.load(Ordering::Relaxed) - self.equivocation_commits.load(Ordering::Relaxed)
    }

    /// Returns whether `write` stores a new change under a dot already used by a different change.
    fn resolves_equivocation(&self, write: &Write) -> bool {
        let Write::Replica(StoreOp::Put(change)) = write else { return false };
        let mut hashes = self.hashes.lock().unwrap_or_else(PoisonError::into_inner);
        let stored = hashes.entry(change.dot).or_default();
        let is_new = !stored.contains(&change.hash());
        stored.extend(is_new.then(|| change.hash()));
        is_new && stored.len() > 1
    }

    /// Returns a copy of the current contents.
    pub(crate) fn snapshot(&self) -> MemoryDisk {
        self.memory_disk().snapshot()
    }

    /// Restores a snapshot.
    pub(crate) fn roll_back(&self, to: &MemoryDisk) {
        *self.memory.lock().unwrap_or_else(PoisonError::into_inner) = to.snapshot();
    }

    /// Simulates a crash by discarding unwritten data.
    pub(crate) fn crash(&self) {
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Loads the stored state.
    pub(crate) fn stored_state(&self) -> RecoveredState {
        self.memory_disk().load().expect("memory can be read")
    }

    fn memory_disk(&self) -> MemoryDisk {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Disk for SimulatedDisk {
    fn load(&mut self) -> Result<RecoveredState, StoreError> {
        self.memory_disk().load()
    }

    fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        if self.fail_next.swap(false, Ordering::Relaxed) {
            return Err(StoreError::Failed {
                attempt: "write",
                path: "journal".into(),
                failure: Failure::Full,
                cause: "no space, in this simulation".into(),
            });
        }
        *self.unsynced.lock().unwrap_or_else(PoisonError::into_inner) = writes.to_vec();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let writes = mem::take(&mut *self.unsynced.lock().unwrap_or_else(PoisonError::into_inner));
        if self.fail_next_sync.swap(false, Ordering::Relaxed) {
            let error = io::Error::other("an I/O error, in this simulation");
            return Err(StoreError::from_io("sync", Path::new("journal"), &error));
        }
        let number = self.commits.fetch_add(1, Ordering::Relaxed);
        if writes.iter().filter(|write| self.resolves_equivocation(write)).count()
            == writes.len().max(1)
        {
            self.equivocation_commits.fetch_add(1, Ordering::Relaxed);
        }
        match self.bug {
            Some(AgentSimBug::LosesCommits)
                if number % LOST_COMMIT_INTERVAL == LOST_COMMIT_INTERVAL - 1 =>
            {
                Ok(())
            }
            Some(AgentSimBug::AcknowledgesBeforeCommit) => {
                let mut owed = self.unwritten.lock().unwrap_or_else(PoisonError::into_inner);
                let before = mem::replace(&mut *owed, writes);
                self.memory_disk().commit(&before)
            }
            _ => self.memory_disk().commit(&writes),
        }
    }

    fn check(&mut self) -> Result<Report, StoreError> {
        self.memory_disk().check()
    }

    fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
        self.memory_disk().copy_to(path)
    }

    fn tidy(&mut self) -> Result<(), StoreError> {
        self.memory_disk().tidy()
    }

    fn compact(&mut self) -> Result<(), StoreError> {
        self.memory_disk().compact()
    }

    fn size_bytes(&self) -> u64 {
        self.memory_disk().size_bytes()
    }
}
