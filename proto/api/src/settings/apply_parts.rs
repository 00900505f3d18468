//! Splits documents that are too large for one [`ApplyDocuments`](super::apply::ApplyDocuments)
//! into parts that can be written one after the other.

use std::collections::BTreeMap;

use peerage_crdt::COMMIT_CHANGES_MAX;
use peerage_settings::Section;
use peerage_types::codec::json_bytes;

use super::Document;
use super::apply::APPLY_BYTES_MAX;

/// Maximum number of documents in a part. Each can add an approval record to the commit, and the
/// commit can add a key epoch.
const PART_DOCUMENTS_MAX: usize = COMMIT_CHANGES_MAX / 2 - 1;

/// Maximum estimated size of a part, in bytes. It leaves room for the rest of the request.
const PART_BYTES_MAX: usize = APPLY_BYTES_MAX - 64 * 1024;

/// Allowance for what a change adds to each field, such as its causal context, in bytes.
const FIELD_OVERHEAD_BYTES: usize = 128;

/// Splits documents into parts that each fit into one request and one commit.
///
/// A document never precedes one that it refers to. The documents of the built-in sections are
/// validated against each other, so they come last, and share a part if they fit into one.
pub fn split(documents: &[Document]) -> Vec<Vec<&Document>> {
    let (built_in, free_form): (Vec<_>, Vec<_>) =
        documents.iter().partition(|document| Section::of(&document.path).is_some());
    let mut parts: Vec<Vec<&Document>> = Vec::new();
    for group in [free_form, sort_by_references(&built_in)] {
        // With no room left, each group begins a new part.
        let mut bytes_left = 0;
        for document in group {
            let bytes = estimated_bytes(document);
            match parts.last_mut() {
                Some(part) if bytes <= bytes_left && part.len() < PART_DOCUMENTS_MAX => {
                    part.push(document);
                    bytes_left -= bytes;
                }
                _ => {
                    parts.push(vec![document]);
                    bytes_left = PART_BYTES_MAX.saturating_sub(bytes);
                }
            }
        }
    }
    parts
}

fn estimated_bytes(document: &Document) -> usize {
    let fields = document.fields.iter().map(|(name, value)| name.len() + json_bytes(value));
    document.path.len() + fields.sum::<usize>() + (document.fields.len() + 1) * FIELD_OVERHEAD_BYTES
}

/// Sorts documents topologically, by a depth-first search along their references.
fn sort_by_references<'d>(documents: &[&'d Document]) -> Vec<&'d Document> {
    let mut unvisited =
        BTreeMap::from_iter(documents.iter().map(|document| (document.path.as_str(), *document)));
    // A document is pushed a second time, as expanded, below the documents that it refers to.
    let mut stack = Vec::from_iter(documents.iter().rev().map(|document| (*document, false)));
    let mut sorted = Vec::new();
    while let Some((document, is_expanded)) = stack.pop() {
        if is_expanded {
            sorted.push(document);
        } else if unvisited.remove(document.path.as_str()).is_some() {
            stack.push((document, true));
            let fields = document.fields.iter().map(|(name, value)| (name.as_str(), value));
            let references = peerage_settings::references(&document.path, &fields.collect());
            let targets =
                references.iter().filter_map(|reference| unvisited.get(reference.path.as_str()));
            stack.extend(targets.map(|target| (*target, false)));
        }
    }
    sorted
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn document(path: &str, fields: Value) -> Document {
        serde_json::from_value(json!({"path": path, "fields": fields})).unwrap()
    }

    #[test]
    fn parts_are_bounded_by_count_and_by_size() {
        let lengths = |count, text: &str| {
            let documents = (0..count).map(|n| document(&format!("a/{n}"), json!({"t": text})));
            Vec::from_iter(split(&Vec::from_iter(documents)).iter().map(Vec::len))
        };
        assert_eq!(lengths(20_000, ""), [8191, 8191, 3618]);
        assert_eq!(lengths(20, &"x".repeat(900_000)), [18, 2]);
    }

    #[test]
    fn referenced_documents_come_first() {
        let documents = [
            document("network/lan", json!({"type": "vnet", "zone": "main"})),
            document("z", json!({"a": 1})),
            document("network/main", json!({"type": "simple"})),
        ];
        let parts = split(&documents).into_iter();
        let parts = Vec::from_iter(
            parts.map(|part| Vec::from_iter(part.into_iter().map(|document| &document.path))),
        );
        assert_eq!(parts, [vec!["z"], vec!["network/main", "network/lan"]]);
    }
}
