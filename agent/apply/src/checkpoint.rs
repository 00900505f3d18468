//! Consumer checkpoints: what each consumer last applied. They persist across agent restarts, so
//! that a consumer with nothing new is not run again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use data_encoding::HEXLOWER;
use peerage_base::atomic_file::Replacement;
use peerage_base::task::spawn_blocking;
use peerage_crdt::Path;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::lock;

/// Returns the hex SHA-256 of these length-prefixed strings.
pub(super) fn hash_strings<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let mut hash = Sha256::new();
    for text in texts {
        hash.update((text.len() as u64).to_le_bytes());
        hash.update(text);
    }
    HEXLOWER.encode(&hash.finalize())
}

/// A directory with one checkpoint file per consumer. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct CheckpointStore {
    folder: Arc<PathBuf>,
    /// Checkpoints that could not be written to disk, by file. They are kept in memory so that a
    /// full disk does not cause commands to be repeated.
    unsaved: Arc<Mutex<BTreeMap<PathBuf, Arc<[u8]>>>>,
    /// A lock for each file that is being changed. The write of an aborted consumer can still be
    /// syncing when its successor changes the same file.
    file_locks: Arc<Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>>>,
}

impl CheckpointStore {
    /// Creates a store in `folder`, which is created on the first write.
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder: Arc::new(folder), unsaved: Arc::default(), file_locks: Arc::default() }
    }

    /// Loads a consumer's checkpoint. Returns `None` if there is none; the consumer then applies
    /// everything.
    pub(super) async fn load<T: DeserializeOwned + Send + 'static>(
        &self,
        consumer: &Path,
    ) -> Option<T> {
        let file = self.checkpoint_path(consumer);
        if let Some(text) = lock(&self.unsaved).get(&file) {
            return serde_json::from_slice(text).ok();
        }
        spawn_blocking(move || serde_json::from_slice(&fs::read(file).ok()?).ok()).await.ok()?
    }

    pub(super) async fn save(&self, consumer: &Path, checkpoint: &impl Serialize) {
        let file = self.checkpoint_path(consumer);
        let store = self.clone();
        let text = Arc::<[u8]>::from(serde_json::to_vec(checkpoint).unwrap_or_default());
        lock(&self.unsaved).insert(file.clone(), text.clone());
        self.run_blocking(move || {
            fs::create_dir_all(file.parent().unwrap_or(&file))?;
            store.with_file_lock(&file, || store.write_if_latest(&file, &text))
        })
        .await;
    }

    /// Writes a checkpoint, unless it has been superseded or removed. The caller holds the file's lock.
    fn write_if_latest(&self, file: &std::path::Path, text: &Arc<[u8]>) -> io::Result<()> {
        if !lock(&self.unsaved).get(file).is_some_and(|latest| Arc::ptr_eq(latest, text)) {
            return Ok(());
        }
        Replacement::new(file).mode(0o666).write(text)?;
        let mut unsaved = lock(&self.unsaved);
        match unsaved.get(file) {
            Some(latest) if Arc::ptr_eq(latest, text) => drop(unsaved.remove(file)),
            // The successor's write is waiting for the lock.
            Some(_) => {}
            // The consumer was deleted during the write, when `retain` could not see the file yet.
            None => {
                drop(unsaved);
                remove_if_exists(file)?;
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&self, consumer: &Path) {
        let file = self.checkpoint_path(consumer);
        let store = self.clone();
        lock(&self.unsaved).remove(&file);
        self.run_blocking(move || store.with_file_lock(&file, || remove_if_exists(&file))).await;
    }

    /// Returns whether the latest checkpoint of a consumer, if there is one, has reached its file.
    pub(super) fn is_saved(&self, consumer: &Path) -> bool {
        !lock(&self.unsaved).contains_key(&self.checkpoint_path(consumer))
    }

    /// Removes the checkpoints of all consumers except these.
    pub(super) async fn retain(&self, consumers: impl IntoIterator<Item = &Path>) {
        let retained: BTreeSet<_> =
            consumers.into_iter().map(|consumer| self.checkpoint_path(consumer)).collect();
        lock(&self.unsaved).retain(|file, _| retained.contains(file));
        let store = self.clone();
        self.run_blocking(move || {
            let entries = match fs::read_dir(&*store.folder) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                entries => entries?,
            };
            for entry in entries {
                let file = entry?.path();
                // Only remove `.json` files. A file with another extension is still being written.
                if file.extension().is_some_and(|extension| extension == "json")
                    && !retained.contains(&file)
                {
                    store.with_file_lock(&file, || remove_if_exists(&file))?;
                }
            }
            Ok(())
        })
        .await;
    }

    async fn run_blocking(&self, change: impl FnOnce() -> io::Result<()> + Send + 'static) {
        if let Ok(Err(error)) = spawn_blocking(change).await {
            warn!(
                "after a restart the agent will not know all that it has done: {}: {error}",
                self.folder.display()
            );
        }
    }

    /// Runs `change` once no other thread changes this file. It blocks.
    fn with_file_lock<T>(&self, file: &std::path::Path, change: impl FnOnce() -> T) -> T {
        let mut locks = lock(&self.file_locks);
        // Drop the locks that no thread holds or waits for.
        locks.retain(|_, file_lock| Arc::strong_count(file_lock) > 1);
        let file_lock = locks.entry(file.to_owned()).or_default().clone();
        drop(locks);
        let _guard = lock(&file_lock);
        change()
    }

    /// Returns a consumer's checkpoint path. `=` can replace `/` because hook and template ids
    /// never contain it.
    fn checkpoint_path(&self, consumer: &Path) -> PathBuf {
        self.folder.join(consumer.as_str().replace('/', "=") + ".json")
    }
}

pub(super) fn remove_if_exists(file: &std::path::Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unwritable_checkpoint_is_kept_in_memory_until_removed() {
        let store = CheckpointStore::new("/dev/null/none".into());
        let hook = "hooks/a".parse().unwrap();
        store.save(&hook, &7).await;
        assert_eq!(store.load(&hook).await, Some(7));
        store.remove(&hook).await;
        assert_eq!(store.load::<u8>(&hook).await, None);
    }

    #[tokio::test]
    async fn late_write_of_an_aborted_consumer_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let store = CheckpointStore::new(folder.path().to_owned());
        let consumer: Path = "hooks/a".parse().unwrap();
        let file = store.checkpoint_path(&consumer);
        let aborted = Arc::<[u8]>::from(&b"1"[..]);

        lock(&store.unsaved).insert(file.clone(), Arc::from(&b"2"[..]));
        store.write_if_latest(&file, &aborted).unwrap();
        assert!(!store.is_saved(&consumer), "the successor has not written yet");

        store.retain([]).await;
        store.write_if_latest(&file, &aborted).unwrap();
        assert_eq!(store.load::<u8>(&consumer).await, None);
    }
}
