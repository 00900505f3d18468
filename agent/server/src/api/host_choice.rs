//! What `peerage setup` has chosen to register for this host. It is a file in the data directory, so
//! it outlasts a restart and a change of cluster.

use std::io;
use std::path::Path;

use peerage_api::ApiError;
use peerage_base::atomic_file::Replacement;
use peerage_base::task::spawn_blocking;
use peerage_datacenter::host_setup::Part;
use serde::{Deserialize, Serialize};

use crate::api::failure::failed_error;

const FILE: &str = "setup.json";

/// The parts that this host registers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Choice {
    pub(super) storage: bool,
    pub(super) nat: bool,
}

impl Choice {
    pub(super) fn parts(self) -> Vec<Part> {
        let parts = [(Part::Storage, self.storage), (Part::Nat, self.nat)];
        parts.into_iter().filter(|(_, is_chosen)| *is_chosen).map(|(part, _)| part).collect()
    }

    /// Reads the choice. Without a file, nothing is chosen.
    pub(super) async fn read(data_dir: &Path) -> Result<Self, ApiError> {
        let file = data_dir.join(FILE);
        let choice = match tokio::fs::read(&file).await {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        };
        choice.map_err(|error| {
            let message = format!("cannot read {}: {error}", file.display());
            failed_error(message).hint("delete the file, and run `peerage setup` again")
        })
    }

    pub(super) async fn save(self, data_dir: &Path) -> Result<(), ApiError> {
        let file = data_dir.join(FILE);
        let name = file.display().to_string();
        let written =
            spawn_blocking(move || Replacement::new(&file).write(&serde_json::to_vec(&self)?))
                .await
                .unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| failed_error(format!("cannot write {name}: {error}")))
    }
}
