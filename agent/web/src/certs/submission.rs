//! Reads the form of a certificate or a plugin.

use peerage_model::settings::{Section, TYPE};
use serde::Deserialize;

use crate::document::parse_rows;
use crate::form::{Button, Changes, Draft};
use crate::section::parse_form_value;

/// The query of a form: the name of what it edits, or the type of what it adds.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CertEditQuery {
    pub(super) name: Option<String>,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
}

/// Returns the schema of the documents below `root`.
pub(super) fn section_of(root: &str) -> &'static Section {
    Section::of(root).expect("certificates and plugins have sections")
}

/// Reads a submitted form. Version 0.1 sent rows of `field`, `was` and `value`, and its form is still
/// accepted: `unnamed_button` is what it means without a `button`.
pub(super) fn read_form(
    root: &str,
    pairs: Vec<(String, String)>,
    unnamed_button: Button,
) -> (Draft, Button) {
    let section = section_of(root);
    if pairs.iter().any(|pair| pair.0 == "_type") {
        return Draft::submitted(section, &pairs);
    }
    let (rows, others) = parse_rows(pairs);
    let text = |name: &str| others.get(name).map_or("", |text| text.trim());
    let value = |field: &str, text: &str| {
        parse_form_value(&format!("{root}draft"), field, text).unwrap_or(text.into())
    };
    let stored = rows.iter().filter(|row| !row.original_value().is_empty());
    let stored = stored.map(|row| (row.field.clone(), value(&row.field, row.original_value())));
    let mut draft = Draft::editing(
        section,
        text("name"),
        &stored.chain([(TYPE.to_owned(), text(TYPE).into())]).collect(),
    );
    draft.is_new = others.contains_key("new");
    for row in rows.iter().filter(|row| row.value != row.original_value()) {
        draft.set_value(&row.field, value(&row.field, &row.value));
    }
    let changed = rows.iter().filter(|row| row.value != row.original_value());
    let (unset, set): (Vec<_>, Vec<_>) = changed.partition(|row| row.value.is_empty());
    draft.given_changes = Some(Changes {
        set: set.iter().map(|row| (row.field.clone(), value(&row.field, &row.value))).collect(),
        unset: unset.iter().map(|row| row.field.clone()).collect(),
    });
    let button = match text("button") {
        "seen" => Button::Save,
        "back" => Button::Edit,
        _ => unnamed_button,
    };
    (draft, button)
}
