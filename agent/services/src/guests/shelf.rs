//! The files about guests in the data folder. All of them can be lost without harm to a guest.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use peerage_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

/// What the names of the files end with: the version of their form.
const ENDING: &str = "v1";

/// A folder of files that are each replaced as a whole. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Shelf(Arc<Mutex<PathBuf>>);

impl Shelf {
    /// The folder is made with the first file.
    pub(super) fn new(folder: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(folder)))
    }

    /// The things in a file; none where it is missing or damaged.
    pub(super) async fn read<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> Vec<T> {
        let file = self.0.lock().await.join(name).with_extension(ENDING);
        let read = spawn_blocking(move || codec::decode(&fs::read(file).ok()?, usize::MAX).ok());
        read.await.ok().flatten().unwrap_or_default()
    }

    /// Replaces a file. Without things there is no file.
    pub(super) async fn write<T: Serialize + Send + 'static>(
        &self,
        name: &'static str,
        things: Vec<T>,
    ) {
        let folder = self.0.clone().lock_owned().await;
        let writing = spawn_blocking(move || {
            let (file, new) =
                (folder.join(name).with_extension(ENDING), folder.join(name).with_extension("new"));
            let written = || -> io::Result<()> {
                if things.is_empty() {
                    return if file.exists() { fs::remove_file(&file) } else { Ok(()) };
                }
                fs::create_dir_all(&*folder)?;
                let mut out = File::create(&new)?;
                out.write_all(&codec::encode(&things))?;
                out.sync_all()?;
                fs::rename(&new, &file)
            };
            if let Err(error) = written() {
                warn!(
                    "after a restart the agent will know less about guests: {}: {error}",
                    file.display()
                );
            }
        });
        let _ = writing.await;
    }
}
