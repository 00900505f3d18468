//! Cache files about guests in the data directory. Losing any of them does not harm a guest.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_base::atomic_file::Replacement;
use peerage_base::task::spawn_blocking;
use peerage_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tracing::warn;

/// File extension, which is the format version.
const EXTENSION: &str = "v1";

/// A directory of files that are each replaced atomically. Cheap to clone.
#[derive(Debug, Clone)]
pub struct FileCache(Arc<Mutex<PathBuf>>);

impl FileCache {
    /// Creates a cache in `folder`, which is created on the first write.
    pub(super) fn new(folder: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(folder)))
    }

    /// Reads the items in a file. Returns none if it is missing or damaged.
    pub async fn read_items<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> Vec<T> {
        let file = self.0.lock().await.join(name).with_extension(EXTENSION);
        let read = spawn_blocking(move || codec::decode(&fs::read(file).ok()?, usize::MAX).ok());
        read.await.ok().flatten().unwrap_or_default()
    }

    /// Replaces a file with these items, or removes it if there are none.
    pub async fn write_items<T: Serialize + Send + 'static>(
        &self,
        name: &'static str,
        items: Vec<T>,
    ) {
        let folder = self.0.clone().lock_owned().await;
        let writing = spawn_blocking(move || {
            let file = folder.join(name).with_extension(EXTENSION);
            if let Err(error) = write_or_remove(&folder, &file, &items) {
                warn!(
                    "after a restart the agent will know less about guests: {}: {error}",
                    file.display()
                );
            }
        });
        let _ = writing.await;
    }
}

fn write_or_remove<T: Serialize>(folder: &Path, file: &Path, items: &[T]) -> io::Result<()> {
    if items.is_empty() {
        return if file.exists() { fs::remove_file(file) } else { Ok(()) };
    }
    fs::create_dir_all(folder)?;
    Replacement::new(file).mode(0o666).write(&codec::encode(&items))
}
