//! Reads the form of a certificate or a plugin.

use peerage_settings::Section;
use serde::Deserialize;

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
