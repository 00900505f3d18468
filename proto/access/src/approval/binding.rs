//! The secrets of a document, and the digests that bind them to its destination fields.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use peerage_certs_proto::{CERTS, Slot, imported_key};
use peerage_crdt::{Document, Edit, Field, Path, Replica, SignedChange, TrialMode};
use peerage_settings::Section;
use peerage_types::sealing::is_sealed;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::Fields;
use super::timeline::Timeline;

const TEMPLATES: &str = "templates";
const OPTIONS: &str = "options";

/// The field of `options` that names the outbound proxy.
pub(super) const HTTP_PROXY: &str = "http_proxy";

/// The sections whose secrets are sent in HTTP requests.
const PROXIED_SECTIONS: [&str; 3] = ["acme", "metrics", "notify"];

/// Maximum number of past document states written by version 0.1 that a revert can restore without
/// a new approval. Limited because each state must be rebuilt from history.
const LEGACY_STATES_MAX: usize = 32;

/// A secret that is sent to the destination that a document's fields configure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Secret {
    /// An encrypted field of the document.
    Field(Field),
    /// The secrets of another document, which a template names.
    Document(String),
    /// The imported private key of a certificate. Generated keys need no approval, because a user
    /// who can write `certs/` can have a new key generated anyway.
    ImportedKey(Slot),
    /// The secrets of a whole section, which pass through the outbound proxy.
    Proxied(&'static str),
}

impl Secret {
    /// Returns the path of the document that stores this secret: `path` itself, or the document
    /// that a template names. Reading the secret requires `secrets.audit` on that path.
    pub fn source<'a>(&'a self, path: &'a Path) -> &'a str {
        match self {
            Self::Document(source) => source,
            Self::Proxied(section) => section,
            Self::Field(_) | Self::ImportedKey(_) => path.as_str(),
        }
    }

    /// Returns whether this includes the secrets of all documents below [`source`](Self::source).
    pub fn is_subtree(&self) -> bool {
        matches!(self, Self::Proxied(_))
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(field) => write!(f, "the secret {field}"),
            Self::Document(source) => write!(f, "the secrets of {source}"),
            Self::Proxied(section) => write!(f, "the secrets below {section}/"),
            Self::ImportedKey(_) => f.write_str("the imported private key"),
        }
    }
}

/// A digest that ties a secret to its destination: the SHA-256 of the document path, the secret and
/// the destination fields, in base64url.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Binding(pub(super) String);

/// A document that configures where secrets are sent, and whose secrets therefore need approval.
pub(super) struct GuardedDocument<'r> {
    path: &'r Path,
    section: &'static Section,
    /// The names of the destination fields.
    destination: &'static [&'static str],
    pub(super) document: Option<&'r Document>,
    /// The ids of the imported keys of a certificate.
    pub(super) imported_key_ids: BTreeMap<Slot, String>,
    /// The changes that store the certificate's imported keys.
    imports: Vec<&'r SignedChange>,
}

impl<'r> GuardedDocument<'r> {
    /// Loads the document at `path` with its imported keys. Returns `None` if its section has no
    /// destination fields.
    pub(super) fn load(replica: &'r Replica, path: &'r Path) -> Option<Self> {
        let (section, destination) = section_and_destination_fields(path)?;
        let mut imported = BTreeMap::new();
        let mut imports = Vec::new();
        if let Some(name) = path.as_str().strip_prefix(CERTS) {
            for (record, document) in replica.documents(&format!("{}{name}", Path::CERT_RECORDS)) {
                if let Some(slot) = Slot::from_path(record).filter(|slot| slot.name == name)
                    && let Some((id, change)) = imported_key::current_imported_key(document)
                {
                    imported.insert(slot, id);
                    imports.push(change);
                }
            }
        }
        let document = replica.document(path);
        Some(Self { path, section, destination, document, imported_key_ids: imported, imports })
    }

    pub(super) fn is_destination(&self, field: &str) -> bool {
        self.destination.contains(&field)
    }

    /// Returns whether this field is a secret or a destination field, so that changing it affects
    /// approvals.
    pub(super) fn affects_bindings(&self, field: &str) -> bool {
        self.is_destination(field) || self.section.rule(field).is_some_and(|rule| rule.secret)
    }

    /// Returns the changes in the history that touch a secret or a destination field, oldest first.
    /// The history always keeps the changes that determine a field's current value.
    pub(super) fn binding_changes(&self) -> impl Iterator<Item = &'r SignedChange> {
        let history = self.document.into_iter().flat_map(Document::history);
        history.map(|(change, _)| change).filter(|change| {
            change.remove
                || change.touched_fields().any(|field| self.affects_bindings(field.as_str()))
        })
    }

    /// Returns whether the latest change to the secrets or their destination was written by version
    /// 0.1, which records no approvals.
    pub(super) fn is_last_written_by_v0_1(&self) -> bool {
        // Ignore key changes by newer versions. An agent re-encrypts an imported key for new nodes,
        // and that must not make a version 0.1 document need approval.
        let imports = self.imports.iter().copied().filter(|change| change.dot.writer.is_legacy());
        let latest = self.binding_changes().chain(imports).max_by_key(|change| change.stamp());
        self.trusts_v0_1() && latest.is_some_and(|change| change.dot.writer.is_legacy())
    }

    /// Returns whether what version 0.1 wrote counts as approved. The proxy does not: it had no
    /// effect in that version, so any editor could set it.
    fn trusts_v0_1(&self) -> bool {
        self.section.name != OPTIONS
    }

    /// Returns whether one of the last [`LEGACY_STATES_MAX`] document states written by version 0.1
    /// had this combination of secret and destination.
    pub(super) fn had_legacy_binding(&self, binding: &Binding) -> bool {
        if !self.trusts_v0_1() {
            return false;
        }
        let Some(document) = self.document else { return false };
        let legacy =
            Vec::from_iter(self.binding_changes().filter(|change| change.dot.writer.is_legacy()));
        legacy.iter().rev().take(LEGACY_STATES_MAX).any(|change| {
            let stamp = change.stamp().to_string();
            let state = document.as_of(&stamp, TrialMode::Over);
            // A state counts only if the history still has all of its values.
            state.is_some_and(|fields| self.bindings(&fields).contains_key(binding))
                && document.forgotten_as_of(&stamp).is_none()
        })
    }

    /// Returns whether every destination field that `edit` does not touch was last written by
    /// `author` or by version 0.1.
    pub(super) fn untouched_destination_is_by(&self, edit: &Edit, author: &str) -> bool {
        let untouched = self
            .destination
            .iter()
            .filter(|name| !edit.set.contains_key(**name) && !edit.unset.contains(**name));
        untouched
            .flat_map(|name| self.document.into_iter().flat_map(|document| document.siblings(name)))
            .all(|change| change.actor.who == author || change.dot.writer.is_legacy())
    }

    /// Returns a digest of secret and destination for each secret that the document would have with
    /// these fields.
    pub(super) fn bindings(&self, fields: &Fields) -> BTreeMap<Binding, Secret> {
        let mut bindings = BTreeMap::new();
        for (field, sealed) in fields.iter().filter(|(_, value)| is_sealed(value)) {
            let binding =
                self.binding_digest(json!(["field", field.as_str(), sealed]), fields, None);
            bindings.insert(binding, Secret::Field(field.clone()));
        }
        for source in self.template_sources(fields) {
            let binding = self.binding_digest(json!(["document", source]), fields, None);
            bindings.insert(binding, Secret::Document(source.to_owned()));
        }
        if self.section.name == OPTIONS && fields.contains_key(HTTP_PROXY) {
            for section in PROXIED_SECTIONS {
                let binding = self.binding_digest(json!(["proxied", section]), fields, None);
                bindings.insert(binding, Secret::Proxied(section));
            }
        }
        for (slot, id) in self.imported_key_ids.iter().filter(|_| fields.contains_key("folder")) {
            // Leave the `nodes` field out of a per-node key's digest, because that key never leaves
            // its node.
            let ignored_field = slot.node.map(|_| "nodes");
            let binding = self.binding_digest(json!(["key", id]), fields, ignored_field);
            bindings.insert(binding, Secret::ImportedKey(slot.clone()));
        }
        bindings
    }

    /// Returns, for each entry of a template's `secrets`, the binding that extends it to all
    /// documents below it. Unlike other bindings these are optional: without one, the entry names
    /// one document, as in version 0.1.
    pub(super) fn prefix_bindings<'f>(&self, fields: &'f Fields) -> Vec<(Binding, &'f str)> {
        self.template_sources(fields)
            .map(|source| (self.binding_digest(json!(["prefix", source]), fields, None), source))
            .collect()
    }

    /// Returns the entries of `secrets`, if the document is a template.
    fn template_sources<'f>(&self, fields: &'f Fields) -> impl Iterator<Item = &'f str> {
        let sources = fields.get("secrets").filter(|_| self.section.name == TEMPLATES);
        sources.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
    }

    /// Returns the prefix bindings in `approved` that belong to a state of `timeline`.
    pub(super) fn approved_prefixes(
        &self,
        timeline: &Timeline,
        approved: &BTreeSet<Binding>,
    ) -> BTreeMap<Binding, String> {
        let mut prefixes = BTreeMap::new();
        for fields in timeline.states() {
            for (binding, source) in self.prefix_bindings(&fields) {
                if approved.contains(&binding) {
                    prefixes.insert(binding, source.to_owned());
                }
            }
        }
        prefixes
    }

    /// Returns the digests of secret and destination for the current state and for each state after
    /// a trial expires.
    pub(super) fn bindings_in_timeline(&self, timeline: &Timeline) -> BTreeSet<Binding> {
        timeline.states().flat_map(|fields| self.bindings(&fields).into_keys()).collect()
    }

    /// Hashes `secret` with the destination fields among `fields`, except the one named `ignored`.
    fn binding_digest(&self, secret: Value, fields: &Fields, ignored: Option<&str>) -> Binding {
        let destination = fields.iter().map(|(field, value)| (field.as_str(), value));
        let destination: BTreeMap<&str, &Value> = destination
            .filter(|(field, _)| self.is_destination(field) && Some(*field) != ignored)
            .collect();
        let input = json!(["peerage approval 1", self.path.as_str(), secret, destination]);
        Binding(BASE64URL_NOPAD.encode(&Sha256::digest(input.to_string())))
    }
}

/// Returns the section of a document and its destination fields, if it has any.
pub(super) fn section_and_destination_fields(
    path: &Path,
) -> Option<(&'static Section, &'static [&'static str])> {
    let section = Section::of(path.as_str())?;
    Some((section, section.destination_fields().filter(|fields| !fields.is_empty())?))
}
