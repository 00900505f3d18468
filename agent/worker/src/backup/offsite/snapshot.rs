//! A snapshot of restic that holds a backup of a guest.

use peerage_guest::vm::{BackupName, VmId};
use serde::Deserialize;

/// The start of the tag that has the guest's name.
const NAME_TAG: &str = "name=";
/// The start of the tag that has the ID of another snapshot, which is incomplete.
pub(super) const REJECTION_TAG: &str = "rejects=";

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) id: String,
    pub(super) vm: VmId,
    /// The backups in it, the oldest first. There is at least one.
    pub(super) chain: Vec<BackupName>,
    tags: Vec<String>,
}

/// An entry of `restic snapshots --json`.
#[derive(Deserialize)]
struct Listed {
    id: String,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    paths: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    /// Parses the list, and skips the snapshots that are not of a guest, or were rejected.
    pub(super) fn parse_list(json: &[u8]) -> serde_json::Result<Vec<Self>> {
        let listed = serde_json::from_slice::<Option<Vec<Listed>>>(json)?.unwrap_or_default();
        let tags = listed.iter().flat_map(|snapshot| &snapshot.tags);
        let rejected: Vec<String> =
            tags.filter_map(|tag| Some(tag.strip_prefix(REJECTION_TAG)?.to_owned())).collect();

        let mut snapshots: Vec<Self> = listed.into_iter().filter_map(Self::from_listed).collect();
        // restic 0.14 reports only the start of a new snapshot's ID.
        snapshots.retain(|snapshot| {
            !rejected.iter().any(|id| !id.is_empty() && snapshot.id.starts_with(id))
        });
        Ok(snapshots)
    }

    fn from_listed(Listed { id, hostname, paths, tags }: Listed) -> Option<Self> {
        let names = paths.iter().map(|path| path.rsplit('/').next()?.parse().ok());
        let mut chain: Vec<BackupName> = names.collect::<Option<_>>()?;
        chain.sort();
        let is_valid = !chain.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then_some(Self { id, vm: hostname.parse().ok()?, chain, tags })
    }

    /// Returns the backup that it was made for. A base is dated before its increments.
    pub(super) fn tip(&self) -> &BackupName {
        &self.chain[self.chain.len() - 1]
    }

    pub(super) fn has_guest_name(&self, name: &str) -> bool {
        self.tags.contains(&name_tag(name))
    }
}

/// Returns the tag for a guest's name. restic splits tags at commas.
pub(super) fn name_tag(name: &str) -> String {
    format!("{NAME_TAG}{}", name.to_ascii_lowercase().replace([',', ' ', '"'], "_"))
}
