//! An in-memory storage backend, for unit tests and simulated agents.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use peerage_types::id::NodeId;

use super::journal::{into_recovered_state, write_journal_file};
use super::record::{self, Value};
use super::replay::JournalContents;
use super::{Damage, Disk, RecoveredState, Report, StoreError, Write};

/// An in-memory disk shared by all its clones. To simulate a crash, drop the agent's clone; an
/// agent restarted on another clone sees exactly the committed data.
#[derive(Debug, Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<MemoryDiskState>>,
}

#[derive(Debug, Default)]
struct MemoryDiskState {
    contents: JournalContents<Value>,
    commits: u64,
}

impl MemoryDisk {
    /// Returns the number of commits so far.
    pub fn commits(&self) -> u64 {
        self.lock().commits
    }

    /// Returns an independent copy of the current contents, for simulating a rollback.
    pub fn snapshot(&self) -> Self {
        let state = self.lock();
        let state = MemoryDiskState { contents: state.contents.clone(), commits: state.commits };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, MemoryDiskState> {
        self.state.lock().expect("nothing panics while it holds the lock")
    }
}

impl Disk for MemoryDisk {
    fn load(&mut self) -> Result<RecoveredState, StoreError> {
        Ok(into_recovered_state(self.lock().contents.clone()))
    }

    fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        let parts = writes.iter().map(record::subject_and_value).collect::<Result<Vec<_>, _>>()?;
        if parts.is_empty() {
            return Ok(());
        }
        let mut state = self.lock();
        for (subject, value) in parts {
            state.contents.apply_record(subject, Some((&*value).into()));
        }
        state.commits += 1;
        Ok(())
    }

    fn check(&mut self) -> Result<Report, StoreError> {
        let state = self.lock();
        let values = state.contents.changes.values().chain(state.contents.meta.values());
        let bytes = values.clone().map(|value| value.len() as u64).sum();
        Ok(Report { records: values.count() as u64, bytes, ..Report::default() })
    }

    fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
        let state = self.lock();
        // The copy gets an all-zero node id as its owner. The owner only guards against mixed-up
        // data directories, which simulated hosts do not have.
        write_journal_file(path, &NodeId([0; 32]), state.commits, &state.contents, |value| {
            Ok(value.clone())
        })?;
        Ok(state.contents.damage())
    }

    fn size_bytes(&self) -> u64 {
        let state = self.lock();
        let values = state.contents.changes.values().chain(state.contents.meta.values());
        values.map(|value| value.len() as u64).sum()
    }
}
