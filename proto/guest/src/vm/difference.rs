//! What changes for a VM when peerage takes it over.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Some settings of one device that change, and what that may cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// The device, such as `net0`, or an element of libvirt's XML.
    pub item: String,
    /// The settings that it loses, as paths in that XML, such as `driver@cache=unsafe`.
    pub removed: Vec<String>,
    /// The settings that it gains.
    pub added: Vec<String>,
    /// What that may cause.
    pub effect: String,
    /// Whether the guest can notice it, or a protection is lost.
    pub needs_consent: bool,
}

impl fmt::Display for Difference {
    /// Writes it like `disk0 (-driver@io=threads +driver@cache=none): EFFECT`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let removed = self.removed.iter().map(|setting| format!("-{setting}"));
        let added = self.added.iter().map(|setting| format!("+{setting}"));
        let settings: Vec<String> = removed.chain(added).collect();
        write!(f, "{} ({}): {}", self.item, settings.join(" "), self.effect)
    }
}
