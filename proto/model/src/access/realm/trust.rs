//! The CAs that realms trust: copies of the `trust/` documents, which only those who manage access change.
//!
//! Whoever adds a CA could pose as a provider, and whoever removes one stops the sync. Editing
//! settings must allow neither.

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use serde::Deserialize as _;

use super::definition::digest;
use crate::access::record::Record;
use crate::system_record;

const RECORDS: &str = "@access/realm-trust/";
const COPY: &str = "copy";

/// The PEM certificates of `trust/` documents, by their paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RealmTrust(pub BTreeMap<String, String>);

impl RealmTrust {
    pub(super) fn reads(path: &Path) -> bool {
        path.as_str().starts_with(RECORDS)
    }

    /// Reads the approved copies. One on which concurrent writes disagree is left out.
    pub(super) fn approved(replica: &Replica) -> Self {
        let records =
            replica.documents(RECORDS).filter_map(|(_, document)| Record::from_document(document));
        Self(
            records
                .filter_map(|record| {
                    <(String, String)>::deserialize(record.agreed_value(COPY)?).ok()
                })
                .collect(),
        )
    }

    /// Reads the enabled documents.
    pub fn in_settings(replica: &Replica) -> Self {
        let enabled = replica
            .documents("trust/")
            .filter(|(_, document)| document.value("disable").is_none_or(|it| it != true));
        Self(
            enabled
                .filter_map(|(path, document)| {
                    Some((path.to_string(), document.value("certificates")?.as_str()?.to_owned()))
                })
                .collect(),
        )
    }

    /// Returns the paths at which the two differ.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let changed = self.0.keys().filter(|path| self.0.get(*path) != other.0.get(*path));
        changed.chain(other.0.keys().filter(|path| !self.0.contains_key(*path))).map(String::as_str)
    }

    /// Returns the edits that turn these approved copies into `target`.
    pub fn edits_to(&self, target: &Self) -> Vec<(Path, Edit)> {
        let edit = |document: &str| {
            let path = system_record::path(&format!("{RECORDS}{}", digest(document)));
            match target.0.get(document) {
                Some(certificates) => system_record::set(path, COPY, &(document, certificates)),
                None => system_record::remove(path),
            }
        };
        self.differences(target).map(edit).collect()
    }
}
