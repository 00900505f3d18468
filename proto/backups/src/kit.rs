//! The recovery kit: the page with which a user reaches the backups after the loss of all hosts.
//!
//! The cluster stores only digests of what the saved kit contains. They are encrypted, so that
//! nobody can guess a secret from them, and they cover plaintext, so that a new key changes none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use data_encoding::HEXLOWER;
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::Sealer;
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::{FieldProblem, TYPE, deserialize_document, effective_fields, system_record};
pub use peerage_storage::CLUSTER_SNAPSHOT_HOST;
use peerage_storage::{ResticRepository, Storage};
use peerage_types::sealing::is_sealed;
use rand::CryptoRng;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::jobs::BackupJob;
use crate::schedule::{BackupSchedule, StorageError};

const PATH: &str = "@recovery-kit";
const FIELD: &str = "saved";

/// The fields of a storage that are neither its address nor its credentials.
const USAGE_FIELDS: &str = "append-only bwlimit comment content disable libvirt \
                            max-protected-backups nodes prune-backups shared";

const INSTRUCTIONS: &str = "\
# The recovery kit of a peerage cluster
#
# Keep it outside the cluster: on paper, or in a password manager. Whoever has it
# can read the backups, and every secret of the cluster.
#
# After the loss of all hosts, install peerage on new ones, and run `peerage setup`
# on each. If the storage below is of the type dir, mount it at its path. As root:
#
#   1. On the first host:   peerage restore THIS-FILE
#   2. On each other host:  the command that `peerage invite` prints on the first
#   3. On any host:         peerage guest restore --all STORAGE --owner-is-off
#
# A host takes over the settings of the old host that had its name. To choose the
# name, add --node-name NAME in step 1, or --name NAME in step 2.
# For a trial beside the running cluster, leave out --owner-is-off.
#
# Save a new kit after a rebuild, and after you change a storage or the passphrase.

";

type Fields = BTreeMap<String, Value>;

/// The contents of a recovery kit. Its TOML is a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryKit {
    /// The cluster, and its own backups.
    pub cluster: KitCluster,
    /// The fields of each storage that has backups, with the secrets in plain text.
    pub storages: BTreeMap<String, Fields>,
}

/// What finds and opens the backups of a cluster's configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KitCluster {
    /// The cluster's name.
    pub name: String,
    /// Its ID, with whose start the files are named.
    pub id: String,
    /// The storage of the files.
    pub storage: String,
    /// The passphrase of the files.
    pub passphrase: String,
}

/// Omits the secrets.
impl fmt::Debug for RecoveryKit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKit(..)")
    }
}

/// The storage that has the backups of a cluster's configuration.
pub enum KitStorage {
    /// A directory or a share.
    Files(Storage),
    /// A repository of restic.
    Restic(ResticRepository),
}

/// Why a kit cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum KitError {
    #[error("no backups are scheduled: `peerage backup-schedule set` schedules them")]
    NoSchedule,
    #[error("this node cannot decrypt the passphrase or the storage's password")]
    KeyMissing,
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the recovery kit is not valid: {0}")]
    Invalid(String),
}

impl From<FieldProblem> for KitError {
    fn from(problem: FieldProblem) -> Self {
        Self::Invalid(problem.message)
    }
}

impl RecoveryKit {
    /// Collects the kit: the storages of the schedule and of the jobs, and all of the type restic.
    pub fn of(replica: &Replica, roster: &Roster) -> Result<Self, KitError> {
        let schedule = BackupSchedule::of(replica).ok_or(KitError::NoSchedule)?;
        schedule.pinned_storage(replica, roster)?;
        let mut used = BTreeSet::from([schedule.storage.clone()]);
        used.extend(BackupJob::all(replica).into_values().map(|job| job.storage));

        let mut storages = BTreeMap::new();
        for (path, document) in replica.documents("storage/") {
            let Some(id) = path.as_str().strip_prefix("storage/") else { continue };
            let is_restic = document.value(TYPE).is_some_and(|name| name == ResticRepository::TYPE);
            if is_restic || used.contains(id) {
                let fields = decrypt_storage(replica, roster, id).ok_or(KitError::KeyMissing)?;
                storages.insert(id.to_owned(), fields);
            }
        }

        let cluster = KitCluster {
            name: roster.datacenter_name.clone(),
            id: replica.datacenter().to_string(),
            storage: schedule.storage,
            passphrase: BackupSchedule::passphrase(replica).ok_or(KitError::KeyMissing)?,
        };
        Ok(Self { cluster, storages })
    }

    /// Returns the page that the user saves.
    pub fn to_text(&self) -> Result<String, KitError> {
        let values = toml::to_string(self).map_err(|error| KitError::Invalid(error.to_string()))?;
        Ok(format!("{INSTRUCTIONS}{values}"))
    }

    /// Parses a page. Returns `None` if the text is something else.
    pub fn parse(text: &str) -> Option<Result<Self, KitError>> {
        let lines = Vec::from_iter(text.trim_start_matches('\u{feff}').lines());
        lines.iter().find(|line| line.trim() == "[cluster]")?;
        let text = lines.join("\n");
        // The error's own text quotes the line, which can have a secret.
        Some(toml::from_str(&text).map_err(|error: toml::de::Error| {
            let start = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = start.matches('\n').count() + 1;
            KitError::Invalid(format!("line {line}: {}", error.message()))
        }))
    }

    /// Returns the storage that has the backups of the configuration.
    pub fn cluster_storage(&self) -> Result<KitStorage, KitError> {
        let id = &self.cluster.storage;
        let fields = self.storages.get(id).ok_or(StorageError::Missing { id: id.clone() })?;
        let path = format!("storage/{id}");
        Ok(if fields.get(TYPE).is_some_and(|name| name == ResticRepository::TYPE) {
            KitStorage::Restic(deserialize_document(&path, fields.clone())?)
        } else {
            KitStorage::Files(deserialize_document(&path, fields.clone())?)
        })
    }
}

/// The digests of the kit that a user has saved last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedKit {
    storages: BTreeMap<String, String>,
    passphrase: String,
}

impl SavedKit {
    /// Returns the digests of a kit.
    pub fn of(kit: &RecoveryKit) -> Self {
        let storages = kit.storages.iter().map(|(id, fields)| (id.clone(), access_digest(fields)));
        Self { storages: storages.collect(), passphrase: digest(&json!(kit.cluster.passphrase)) }
    }

    /// Returns a text that identifies the kit. Only those who may read the kit may see it.
    pub fn fingerprint(&self) -> String {
        digest(&json!(self))
    }

    /// Returns whether a user has saved a kit that opens this storage as it is now. On the storage
    /// of the schedule, that includes the files that the current passphrase encrypts.
    pub fn opens(replica: &Replica, storage: &str) -> bool {
        let Some(saved) = Self::read(replica) else { return false };
        // Only `nodes` depends on the roster, and it has no part in the digest.
        let Some(fields) = decrypt_storage(replica, &Roster::default(), storage) else {
            return false;
        };

        let has_schedule = BackupSchedule::of(replica).is_some_and(|plan| plan.storage == storage);
        if has_schedule && saved.passphrase != digest(&json!(BackupSchedule::passphrase(replica))) {
            return false;
        }
        saved.storages.get(storage) == Some(&access_digest(&fields))
    }

    /// Returns the edits that store it, encrypted.
    pub fn edits(&self, mut sealer: Sealer<'_>, rng: &mut impl CryptoRng) -> Vec<(Path, Edit)> {
        let path = system_record::path(PATH);
        let field = system_record::field(FIELD);
        let sealed = sealer.seal_with_current_key(&path, &field, &json!(self), rng);
        sealer
            .into_new_epoch()
            .into_iter()
            .chain([system_record::set(path, FIELD, &sealed)])
            .collect()
    }

    fn read(replica: &Replica) -> Option<Self> {
        let path = system_record::path(PATH);
        let sealed = replica.document(&path)?.value(FIELD)?;
        Self::deserialize(replica.open(&path, &system_record::field(FIELD), sealed).ok()?).ok()
    }
}

/// Returns the fields of a storage, unless it is missing or a secret cannot be decrypted.
fn decrypt_storage(replica: &Replica, roster: &Roster, id: &str) -> Option<Fields> {
    let path = Path::setting(&format!("storage/{id}")).ok()?;
    let mut fields = effective_fields(&path, replica.document(&path)?, roster);
    for (name, value) in fields.iter_mut().filter(|(_, value)| is_sealed(value)) {
        *value = replica.open(&path, &name.parse().ok()?, value).ok()?;
    }
    // TOML has no null.
    fields.retain(|_, value| !value.is_null());
    Some(fields)
}

/// Returns the digest of a storage's address and credentials.
fn access_digest(fields: &Fields) -> String {
    let mut fields = fields.clone();
    fields.retain(|field, _| !USAGE_FIELDS.split(' ').any(|name| name == field));
    digest(&json!(fields))
}

fn digest(value: &Value) -> String {
    HEXLOWER.encode(&Sha256::digest(value.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kit() -> RecoveryKit {
        let cluster =
            json!({"name": "實驗", "id": "1a2b", "storage": "far.1", "passphrase": "a \"b\" #'\\"});
        let storage = json!({
            "type": "restic",
            "repository": "sftp:ada@nas:/x",
            "password": "secret",
            "ssh-key": "first\nsecond\r\n[cluster]\n",
            "content": ["backup"],
            "content-dirs": {"backup": "dump"},
            "append-only": true,
        });
        serde_json::from_value(json!({"cluster": cluster, "storages": {"far.1": storage}})).unwrap()
    }

    #[test]
    fn kit_reads_as_editors_save_it() {
        let text = kit().to_text().unwrap();
        for text in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
            let parsed = RecoveryKit::parse(&text).unwrap().unwrap();
            assert_eq!(parsed, kit());
            assert!(matches!(parsed.cluster_storage(), Ok(KitStorage::Restic(_))));
        }
        assert!(RecoveryKit::parse("some notes").is_none());
    }

    #[test]
    fn error_names_the_line_without_quoting_it() {
        let error = RecoveryKit::parse("[cluster]\npassphrase = \"hunter2").unwrap().unwrap_err();
        let message = error.to_string();
        assert!(message.contains("line 2") && !message.contains("hunter2"), "{message}");
    }

    #[test]
    fn digest_covers_only_the_address_and_the_credentials() {
        for (field, matters) in [
            ("repository", true),
            ("password", true),
            ("ssh-key", true),
            ("comment", false),
            ("nodes", false),
        ] {
            let mut changed = kit();
            changed.storages.get_mut("far.1").unwrap().insert(field.to_owned(), json!("other"));
            assert_eq!(SavedKit::of(&changed) != SavedKit::of(&kit()), matters, "{field}");
        }
    }
}
