//! Finds user-imported private keys in certificate records.

use peerage_crdt::{Document, Edit, SignedChange};
use serde::Deserialize;
use serde_json::Value;

use super::{Issued, Record, Source};

const ISSUED: &str = "issued";

/// Returns the ID of the current key and a change that stores it, if that key was imported.
pub fn current_imported_key(record: &Document) -> Option<(String, &SignedChange)> {
    let siblings = record.siblings(ISSUED);
    let imported =
        siblings.filter_map(|change| Some((imported_key_id(change.set.get(ISSUED)?)?, change)));
    let imported: Vec<_> = imported.collect();
    if imported.is_empty() {
        return None;
    }
    let current_id = Record::from_document(record).issued?.key.id;
    imported.into_iter().find(|(id, _)| *id == current_id)
}

/// If `edit` writes a user-imported key to a certificate's record, returns that key's ID.
pub fn imported_key_in_edit(edit: &Edit) -> Option<String> {
    imported_key_id(edit.set.get(ISSUED)?)
}

fn imported_key_id(entry: &Value) -> Option<String> {
    let issued = Issued::deserialize(&entry[0]).ok()?;
    (issued.source == Source::Imported).then_some(issued.key.id)
}
