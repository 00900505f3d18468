//! Builds the edits of the fields in the records of the roster.

use peerage_crdt::{Edit, Field};
use serde_json::Value;

pub(super) fn edit_setting_fields<const N: usize>(fields: [(&'static str, Value); N]) -> Edit {
    let set = fields.into_iter().map(|(name, value)| (parse_field(name), value)).collect();
    Edit { set, ..Edit::default() }
}

pub(super) fn parse_field(name: &'static str) -> Field {
    name.parse().expect("the roster's own field names are well-formed")
}
