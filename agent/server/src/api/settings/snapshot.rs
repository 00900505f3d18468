//! Snapshots of documents that share the replica's changes instead of copying them. A response is
//! built from its snapshot only when the client reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_api::settings::{Document, FieldMeta, Fields};
use peerage_cluster::roster::Roster;
use peerage_crdt as replica;
use peerage_crdt::change::INLINE_BYTES_MAX;
use peerage_crdt::{Dot, Field, Replica, SignedChange};
use serde_json::Value;

use super::fields_to_api;
use crate::api::writes::validation;
use crate::api::{Lazy, List};

/// Estimated size of one field's metadata (author and time), in bytes.
const META_BYTES: usize = 160;

/// Takes a snapshot of the documents below `prefix`.
pub(super) fn snapshot_documents(replica: &Replica, prefix: &str) -> Vec<DocumentFragment> {
    replica.documents(prefix).flat_map(|(_, document)| snapshot_document(document)).collect()
}

/// Converts a snapshot to a lazy list of documents. `full` adds the author of each field.
pub(super) fn snapshot_to_list(
    snapshot: Vec<DocumentFragment>,
    roster: Arc<Roster>,
    full: bool,
) -> List<Document> {
    let held_bytes =
        size_of_val(&*snapshot) + snapshot.iter().map(DocumentFragment::names_bytes).sum::<usize>();
    let mut snapshot = snapshot.into_iter().peekable();
    let documents = std::iter::from_fn(move || {
        let mut document = vec![snapshot.next()?];
        while let Some(more) = snapshot.next_if(|more| more.change.path == document[0].change.path)
        {
            document.push(more);
        }
        let roster = roster.clone();
        let bytes = json_size_estimate(&document) + if full { meta_bytes(&document) } else { 0 };
        Some(Lazy::new(bytes, move || {
            let path = document[0].change.path.to_string();
            let fields = snapshot_to_fields(&document, &roster);
            let meta = full.then(|| field_metadata(&document, &roster));
            let faults = validation::violation_messages(&path, &fields);
            let lost = Vec::new();
            Document { faults, path, fields, meta, lost }
        }))
    });
    List::new(held_bytes, documents)
}

/// The fields of a document that come from one change. The change is shared, so a snapshot of many
/// documents uses little memory.
pub(in crate::api) struct DocumentFragment {
    change: SignedChange,
    /// Whether the change was a trial that expired unconfirmed. If so, the fields have the values
    /// from before the trial.
    is_expired_trial: bool,
    /// The fields that the change contributes, sorted. `None` means all fields that it sets.
    field_subset: Option<Box<[Field]>>,
}

impl DocumentFragment {
    /// Returns the document's fields that come from this change, with their values.
    fn fields(&self) -> impl Iterator<Item = (&Field, &Value)> {
        let values = match self.change.trial.as_ref().filter(|_| self.is_expired_trial) {
            Some(trial) => &trial.before,
            None => &self.change.set,
        };
        values.iter().filter(move |(field, _)| {
            self.field_subset.as_ref().is_none_or(|only| only.binary_search(field).is_ok())
        })
    }

    /// Returns the memory used by the field names, in bytes.
    fn names_bytes(&self) -> usize {
        let only = self.field_subset.as_deref().unwrap_or_default();
        only.iter().map(|field| size_of::<Field>() + field.as_str().len()).sum()
    }
}

/// Takes a snapshot of a document. Returns one fragment for each change that provides current field
/// values. In a snapshot of several documents, the fragments of each document are adjacent.
pub(in crate::api) fn snapshot_document(document: &replica::Document) -> Vec<DocumentFragment> {
    let mut by_change: BTreeMap<Dot, (SignedChange, Vec<Field>)> = BTreeMap::new();
    for (field, _, change) in document.fields() {
        let fragment = by_change.entry(change.dot).or_insert_with(|| (change.clone(), Vec::new()));
        fragment.1.push(field.clone());
    }
    let fragments = by_change.into_values().map(|(change, fields)| {
        let is_expired_trial = document.is_expired_trial(&change);
        let provides_all_fields = !is_expired_trial && fields.len() == change.set.len();
        DocumentFragment {
            field_subset: (!provides_all_fields).then(|| fields.into()),
            is_expired_trial,
            change,
        }
    });
    fragments.collect()
}

/// Estimates the JSON size of these fields, in bytes.
pub(super) fn json_size_estimate(snapshot: &[DocumentFragment]) -> usize {
    let mut bytes = 0;
    for fragment in snapshot {
        for (field, _) in fragment.fields() {
            bytes +=
                field.as_str().len() + fragment.change.omittable_bytes(field).max(INLINE_BYTES_MAX);
        }
    }
    bytes
}

/// Estimates the size of the per-field metadata, in bytes.
pub(super) fn meta_bytes(snapshot: &[DocumentFragment]) -> usize {
    snapshot.iter().map(|fragment| fragment.fields().count() * META_BYTES).sum()
}

/// Converts a document's snapshot to API fields.
pub(in crate::api) fn snapshot_to_fields(snapshot: &[DocumentFragment], roster: &Roster) -> Fields {
    snapshot
        .iter()
        .flat_map(|fragment| fields_to_api(&fragment.change.path, fragment.fields(), roster))
        .collect()
}

pub(super) fn field_metadata(
    snapshot: &[DocumentFragment],
    roster: &Roster,
) -> BTreeMap<String, FieldMeta> {
    let mut metadata = BTreeMap::new();
    for fragment in snapshot {
        let change = &fragment.change;
        for (field, _) in fragment.fields() {
            let meta = FieldMeta {
                stamp: change.stamp().to_string(),
                writer: roster.name_of(&change.dot.writer.node),
                actor: change.actor.who.clone(),
            };
            metadata.insert(field.to_string(), meta);
        }
    }
    metadata
}
