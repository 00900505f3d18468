//! The decrypted secrets that an encrypted backup carries as journal metadata.
//!
//! It holds the current values rather than the cluster's keys. With a key, its holder could also
//! decrypt what the cluster stores later, even after losing the right to read it.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use peerage_access_proto::{Access, REALM_RECORDS, Subject};
use peerage_backups::schedule::SCHEDULE_PATH;
use peerage_certs_proto::{Source, StoredCertificate};
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::Sealer;
use peerage_crdt::{Edit, Field, Path, Replica};
use peerage_inventory::record_keys;
use peerage_types::hash::sha256;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::Backup;

/// The metadata name that marks a backup with secrets. The name of each secret starts with it.
const SECRETS: &str = "secrets";

/// How much of the hash a metadata name contains.
const NAME_HASH_BYTES: usize = 24;

/// The path prefix of the user records, which hold the TOTP keys.
const USERS: &str = "@access/user/";

/// A backup's secrets, encrypted for a new cluster.
#[derive(Debug, Default)]
pub(super) struct ResealedSecrets {
    /// The new value of each sealed field.
    pub(super) values: BTreeMap<Path, BTreeMap<Field, Value>>,
    /// The records of the new key epoch and of the shared certificates.
    pub(super) records: Vec<(Path, Edit)>,
}

impl ResealedSecrets {
    pub(super) fn value(&self, path: &Path, field: &Field) -> Option<&Value> {
        self.values.get(path)?.get(field)
    }
}

/// Returns the metadata with every current secret that the replica's node can decrypt.
pub(super) fn export(replica: &Replica) -> BTreeMap<String, Vec<u8>> {
    let fields = sealed_fields(replica).filter_map(|(path, field, sealed)| {
        Some((field_name(path, field, sealed), replica.open(path, field, sealed).ok()?.to_string()))
    });
    let keys = StoredCertificate::all(replica)
        .filter_map(|certificate| Some((key_name(&certificate), certificate.open_key(replica)?)));
    let entries = fields.chain(keys).chain([(SECRETS.to_owned(), String::new())]);
    entries.map(|(name, text)| (name, text.into_bytes())).collect()
}

impl Backup {
    /// Returns whether this is the content of an encrypted backup, which has decrypted secrets.
    pub fn has_secrets(&self) -> bool {
        self.file.image.meta.contains_key(SECRETS)
    }

    /// Returns the plaintext of a field's sealed value, if the backup has it.
    pub fn secret(&self, path: &Path, field: &Field, sealed: &Value) -> Option<Value> {
        serde_json::from_slice(self.file.image.meta.get(&field_name(path, field, sealed))?).ok()
    }

    fn certificate_key(&self, certificate: &StoredCertificate) -> Option<&str> {
        str::from_utf8(self.file.image.meta.get(&key_name(certificate))?).ok()
    }

    /// Describes the secrets that a new cluster does not get from this backup, and that it cannot
    /// replace by itself.
    pub fn missing_secrets(&self) -> Vec<String> {
        missing(&self.replica, &self.roster, &self.access, &self.file.image.meta)
    }

    /// Encrypts the backup's secrets for the new cluster whose replica is `new`.
    pub(super) fn reseal_secrets(&self, new: &Replica) -> ResealedSecrets {
        let roster = Roster::of(new);
        let rng = &mut rand::rng();
        let mut sealer = Sealer::new(new, &roster);
        let mut resealed = ResealedSecrets::default();
        for (path, field, sealed) in sealed_fields(&self.replica) {
            if let Some(value) = self.secret(path, field, sealed) {
                let value = sealer.seal(path, field, &value, rng);
                resealed.values.entry(path.clone()).or_default().insert(field.clone(), value);
            }
        }
        resealed.records.extend(sealer.into_new_epoch());
        for certificate in StoredCertificate::all(&self.replica) {
            if let Some(key) = self.certificate_key(&certificate) {
                resealed.records.push(certificate.restore_edit(key, new, rng));
            }
        }
        resealed
    }
}

/// Describes the secrets of `replica` that are not in the metadata `meta`.
pub(super) fn missing(
    replica: &Replica,
    roster: &Roster,
    access: &Access,
    meta: &BTreeMap<String, Vec<u8>>,
) -> Vec<String> {
    let fields = sealed_fields(replica)
        .filter(|(path, field, sealed)| !meta.contains_key(&field_name(path, field, sealed)))
        .filter_map(|(path, field, _)| match Subject::at(path) {
            Some(Subject::User(id)) => {
                let name = &access.account(&id)?.name.shown;
                Some(format!("the TOTP key of {name}; `peerage user totp {name}` sets a new one"))
            }
            // A restore lists the schedule in any case.
            _ if path.as_str() == SCHEDULE_PATH => None,
            _ if path.as_str().starts_with(record_keys::RECORDS) => Some(
                "a key to the TPM states and logins of VMs on shared storages; `peerage guest \
                 recover` names its copy on their hosts"
                    .to_owned(),
            ),
            _ => Some(match path.as_str().strip_prefix(REALM_RECORDS) {
Some(name) => format!("the secret of the realm {name}; `peerage realm set {name} --secret-stdin` sets it again"),
None => format!("{path}: the secret {field}; set it again"),
}),
        });
    let keys = StoredCertificate::all(replica)
        .filter(|certificate| {
            certificate.issued.source == Source::Imported
                && !meta.contains_key(&key_name(certificate))
        })
        .map(|StoredCertificate { slot, .. }| {
            let of = slot.node.map(|node| format!(" of {}", roster.name_of(&node)));
            let name = slot.name;
            let of = of.unwrap_or_default();
            format!("certs/{name}: the imported certificate{of}; import it again")
        });
    fields.chain(keys).collect()
}

fn sealed_fields(replica: &Replica) -> impl Iterator<Item = (&Path, &Field, &Value)> {
    // The empty prefix selects all settings, but no system records.
    let documents = ["", USERS, REALM_RECORDS, record_keys::RECORDS, SCHEDULE_PATH]
        .into_iter()
        .flat_map(|prefix| replica.documents(prefix));
    documents.flat_map(|(path, document)| {
        let sealed = document.fields().filter(|(_, value, _)| is_sealed(value));
        sealed.map(move |(field, value, _)| (path, field, value))
    })
}

/// Returns the metadata name under which a sealed field's plaintext is stored.
fn field_name(path: &Path, field: &Field, sealed: &Value) -> String {
    metadata_name(path, field.as_str(), &sealed.to_string())
}

/// Returns the metadata name under which a certificate's private key is stored.
fn key_name(certificate: &StoredCertificate) -> String {
    metadata_name(&certificate.slot.path(), "key", &certificate.issued.key.id)
}

/// Names a secret by a hash, because a metadata name is shorter than a path can be.
fn metadata_name(path: &Path, field: &str, version: &str) -> String {
    let hash =
        sha256(&[path.as_str().as_bytes(), &[0], field.as_bytes(), &[0], version.as_bytes()]);
    format!("{SECRETS}/{}", HEXLOWER.encode(&hash[..NAME_HASH_BYTES]))
}
