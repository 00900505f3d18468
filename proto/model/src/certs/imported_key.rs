//! Finds user-imported private keys in certificate records.

use peerage_crdt::{Document, Edit, SignedChange};
use serde::Deserialize;
use serde_json::Value;

use super::{Issued, Record, Source};

const ISSUED: &str = "issued";

/// Returns the ID of the current key and a change that stores it, if that key was imported.
pub(crate) fn stored_key(record: &Document) -> Option<(String, &SignedChange)> {
    let siblings = record.siblings(ISSUED);
    let imported = siblings.filter_map(|change| Some((id_of(change.set.get(ISSUED)?)?, change)));
    let imported: Vec<_> = imported.collect();
    if imported.is_empty() {
        return None;
    }
    let in_force = Record::read(record).issued?.key.id;
    imported.into_iter().find(|(id, _)| *id == in_force)
}

/// If `edit` writes a user-imported key to a certificate's record, returns that key's ID.
pub(crate) fn key_in_edit(edit: &Edit) -> Option<String> {
    id_of(edit.set.get(ISSUED)?)
}

fn id_of(entry: &Value) -> Option<String> {
    let issued = Issued::deserialize(&entry[0]).ok()?;
    (issued.source == Source::Imported).then_some(issued.key.id)
}
