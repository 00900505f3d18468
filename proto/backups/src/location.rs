//! The digest of a storage's location, of which a [pin](crate::pin) consists.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use peerage_crdt::{Document, Field};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The fields of a storage that have no influence on where a backup is written.
pub const UNPINNED_FIELDS: [&str; 13] = [
    "append-only",
    "bwlimit",
    "comment",
    "content",
    "disable",
    "keyring",
    "libvirt",
    "max-protected-backups",
    "nodes",
    "password",
    "prune-backups",
    "secret-key",
    "ssh-key",
];

/// The [`UNPINNED_FIELDS`] that version 0.4 pins.
const LEGACY_FIELDS: [&str; 2] = ["keyring", "nodes"];

/// Stored fields only: the defaults may differ between versions.
pub(crate) type StoredFields = BTreeMap<Field, Value>;

/// Which digest is saved. Both are always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinForm {
    /// The one that covers only the location.
    Current,
    /// The only one that version 0.4 accepts.
    Legacy,
}

pub(crate) fn stored_fields(document: &Document) -> StoredFields {
    document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
}

pub(crate) fn accepts(pin: &str, fields: &StoredFields) -> bool {
    let digests = [PinForm::Current, PinForm::Legacy].map(|form| digest(fields, form));
    pin.split(' ').any(|pinned| digests.iter().any(|digest| digest == pinned))
}

pub(crate) fn digest(fields: &StoredFields, form: PinForm) -> String {
    let mut hasher = Sha256::new();
    for (field, value) in fields {
        let name = field.as_str();
        let is_legacy = form == PinForm::Legacy && LEGACY_FIELDS.contains(&name);
        if is_legacy || !UNPINNED_FIELDS.contains(&name) {
            hasher.update(json!([name, value]).to_string());
        }
    }
    HEXLOWER.encode(&hasher.finalize())
}
