//! Reads and writes typed values in the fields of system records.

use peerage_crdt::{Document, Edit, Field, Path};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

/// Parses a path that is built from constants and IDs.
pub fn path(text: &str) -> Path {
    text.parse().expect("words and IDs are well-formed parts of a path")
}

/// Parses a constant field name.
pub fn field(name: &'static str) -> Field {
    name.parse().expect("a word is the name of a field")
}

/// Returns the value of a field, unless it is missing or has another form.
pub fn read<T: DeserializeOwned>(document: &Document, name: &str) -> Option<T> {
    T::deserialize(document.value(name)?).ok()
}

/// Returns the edit that sets one field of a record.
pub fn set(path: Path, name: &'static str, value: &impl Serialize) -> (Path, Edit) {
    (path, Edit { set: [(field(name), json!(value))].into(), ..Edit::default() })
}

/// Returns the edit that removes a record.
pub fn remove(path: Path) -> (Path, Edit) {
    (path, Edit { remove: true, ..Edit::default() })
}
