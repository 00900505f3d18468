//! The CAs that realms trust: copies of the `trust/` documents, which only those who manage access
//! change.
//!
//! Whoever adds a CA could pose as a provider, and whoever removes one stops the sync. Editing
//! settings must allow neither.

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use serde::Deserialize as _;
use serde_json::Value;

use super::definition::digest;
use crate::record::Record;

const RECORDS: &str = "@access/realm-trust/";
const COPY: &str = "copy";

/// The PEM certificates of `trust/` documents, by their paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RealmTrust(pub BTreeMap<String, String>);

impl RealmTrust {
    /// Whether the record at `path` is an approved copy.
    pub(super) fn reads(path: &Path) -> bool {
        path.as_str().starts_with(RECORDS)
    }

    /// Reads the approved copies. A copy on which concurrent writes disagree is left out.
    pub(super) fn approved(replica: &Replica) -> Self {
        let mut copies = BTreeMap::new();
        for (_, document) in replica.documents(RECORDS) {
            if let Some(record) = Record::from_document(document)
                && let Some(copy) = record.agreed_value(COPY)
                && let Ok((path, certificates)) = <(String, String)>::deserialize(copy)
            {
                copies.insert(path, certificates);
            }
        }
        Self(copies)
    }

    /// Reads the enabled documents.
    pub fn in_settings(replica: &Replica) -> Self {
        let mut enabled = BTreeMap::new();
        for (path, document) in replica.documents("trust/") {
            let is_disabled = matches!(document.value("disable"), Some(Value::Bool(true)));
            if !is_disabled
                && let Some(Value::String(certificates)) = document.value("certificates")
            {
                enabled.insert(path.to_string(), certificates.clone());
            }
        }
        Self(enabled)
    }

    /// Returns the paths at which the two differ.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let changed = self.0.keys().filter(|path| self.0.get(*path) != other.0.get(*path));
        let added = other.0.keys().filter(|path| !self.0.contains_key(*path));
        changed.chain(added).map(String::as_str)
    }

    /// Returns the edits that turn these approved copies into `target`.
    pub fn edits_to(&self, target: &Self) -> Vec<(Path, Edit)> {
        let mut edits = Vec::new();
        for document in self.differences(target) {
            let path = system_record::path(&format!("{RECORDS}{}", digest(document)));
            let edit = match target.0.get(document) {
                Some(certificates) => system_record::set(path, COPY, &(document, certificates)),
                None => system_record::remove(path),
            };
            edits.push(edit);
        }
        edits
    }
}
