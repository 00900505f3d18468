//! Approvals: a stored secret goes only to a destination that was approved by someone who may read
//! the secret, or who supplied it.
//!
//! A check of each write cannot guarantee that. Fields merge one by one, so concurrent writes, a
//! selective revert or an expired trial can combine one user's secret with another user's server.
//! Therefore the rule is enforced where the secret is used:
//!
//! - A *binding* is the digest of a secret and the [destination fields] of its document.
//! - The reserved document `@approval/<path>` lists the approved bindings of `<path>`. Users cannot
//!   write it; [`approval_record_edits`] updates it in the same commit as the document.
//! - [`check`] fails for a document with a binding that is not listed. So a write path that
//!   forgets [`approval_record_edits`] withholds secrets and cannot leak them.
//!
//! Version 0.1 records no approvals. A document needs none while the latest change to its secrets
//! and destination fields is by such a [legacy writer](peerage_crdt::Writer::is_legacy).
//!
//! [destination fields]: peerage_settings::Section::destination_fields

mod binding;
#[cfg(test)]
mod tests;
mod timeline;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Change, Document, Edit, Field, Path, Replica};
use peerage_settings::{SECTIONS, last_valid_state};
use serde_json::Value;

pub use self::binding::Secret;
use self::binding::{Binding, GuardedDocument};
use self::timeline::Timeline;
pub use self::write::{Author, DeniedError, approval_record_edits, truncate_to_fit_commit};
use crate::record::{parse_field, set_field_edit};

/// The path prefix of approval records.
const ROOT: &str = "@approval/";

/// The approval record field that lists the approved bindings (digests of a secret and its
/// destination). After concurrent writes, the bindings in all of their values are approved.
const APPROVED: &str = "approved";

/// The approval record field in which [`Pending::approval_edit`] stores the approval time, in
/// milliseconds since the Unix epoch.
const CONFIRMED: &str = "confirmed_ms";

type Fields = BTreeMap<Field, Value>;

/// A document's secrets are withheld because their destination has not been approved. The message
/// does not name the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "its secrets are not sent until a user who can read them approves their destination: review \
     it with `peerage settings approve`"
)]
pub struct UnapprovedError;

/// A document whose secrets are withheld until a user approves their destination.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    /// The document.
    pub path: Path,
    /// The secrets whose destination is not approved.
    pub secrets: Vec<Secret>,
    /// The current values of the fields that determine where the secrets are sent.
    pub destination: BTreeMap<Field, Value>,
    /// The digests of secret and destination to store in the approval record once a user approves.
    bindings: BTreeSet<Binding>,
}

impl Pending {
    /// Returns the secrets and destination that await approval in a document, or `None` if its
    /// secrets can be used.
    pub fn of(replica: &Replica, path: &Path) -> Option<Self> {
        let guarded = GuardedDocument::load(replica, path)?;
        let fields = effective_fields(path, guarded.document?);
        let bindings = guarded.bindings(&fields);
        if bindings.is_empty() || guarded.is_last_written_by_v0_1() {
            return None;
        }
        let mut approved = approved_bindings(replica, path);
        let unapproved = bindings.iter().filter(|(binding, _)| !approved.contains(*binding));
        let secrets: Vec<Secret> = unapproved.map(|(_, secret)| secret.clone()).collect();
        if secrets.is_empty() {
            return None;
        }

        // Keep the approvals that still apply, and add the missing ones.
        let timeline = Timeline::from_document(guarded.document);
        let mut current = guarded.bindings_in_timeline(&timeline);
        current.extend(guarded.approved_prefixes(&timeline, &approved).into_keys());
        approved.retain(|binding| current.contains(binding));
        approved.extend(bindings.into_keys());

        let mut destination = fields;
        destination.retain(|field, _| guarded.is_destination(field.as_str()));
        Some(Self { path: path.clone(), secrets, destination, bindings: approved })
    }

    /// Returns all documents that await approval and whose path begins with `prefix`.
    pub fn all(replica: &Replica, prefix: &str) -> Vec<Self> {
        let paths = paths_needing_approval(replica).filter(|path| path.begins_with(prefix));
        paths.filter_map(|path| Self::of(replica, path)).collect()
    }

    /// Returns the edit that approves the destination. The caller must have checked that the user
    /// is allowed to read all [`secrets`](Self::secrets).
    pub fn approval_edit(&self, now_ms: u64) -> Option<(Path, Edit)> {
        let (path, mut edit) = set_bindings_edit(&self.path, &self.bindings)?;
        edit.set.insert(parse_field(CONFIRMED), now_ms.into());
        Some((path, edit))
    }
}

/// Checks that the current destination of a document's secrets is approved. Call this in the same
/// read of the replica that decrypts the secrets, so that the destination cannot change in between.
///
/// # Errors
/// [`UnapprovedError`] if the destination is not approved.
pub fn check(replica: &Replica, path: &Path) -> Result<(), UnapprovedError> {
    if Pending::of(replica, path).is_some() { Err(UnapprovedError) } else { Ok(()) }
}

/// Returns the entries of a template's `secrets` that also cover the documents below them: those
/// written by a user who may read all of these.
pub fn approved_secret_prefixes(replica: &Replica, template: &Path) -> Vec<String> {
    approved_prefix_bindings(replica, template).into_values().collect()
}

fn approved_prefix_bindings(replica: &Replica, path: &Path) -> BTreeMap<Binding, String> {
    let Some(guarded) = GuardedDocument::load(replica, path) else { return BTreeMap::new() };
    let fields =
        guarded.document.map(|document| effective_fields(path, document)).unwrap_or_default();
    let approved = approved_bindings(replica, path);
    let prefixes = guarded
        .prefix_bindings(&fields)
        .into_iter()
        .filter(|(binding, _)| approved.contains(binding));
    prefixes.map(|(binding, source)| (binding, source.to_owned())).collect()
}

/// Returns approval records for all approved documents, so that they stay approved when the
/// settings are copied to another replica.
/// `resealed` returns the new ciphertext of a field's current value, if the copy encrypts it again.
pub fn export_approval_records(
    replica: &Replica,
    resealed: impl Fn(&Path, &Field) -> Option<Value>,
) -> Vec<(Path, Edit)> {
    paths_needing_approval(replica)
        .filter_map(|path| export_approval_record(replica, path, &resealed))
        .collect()
}

fn export_approval_record(
    replica: &Replica,
    path: &Path,
    resealed: impl Fn(&Path, &Field) -> Option<Value>,
) -> Option<(Path, Edit)> {
    check(replica, path).ok()?;
    let guarded = GuardedDocument::load(replica, path)?;
    let document = guarded.document?;
    let mut fields = effective_fields(path, document);
    for (field, value) in &mut fields {
        // The last valid state can hold an older secret, and only that one is approved.
        if document.value(field.as_str()) == Some(value)
            && let Some(new) = resealed(path, field)
        {
            *value = new;
        }
    }
    let bindings = guarded.bindings(&fields);
    let prefixes = approved_prefix_bindings(replica, path).into_keys();
    set_bindings_edit(path, &bindings.into_keys().chain(prefixes).collect())
}

/// Returns whether a path is that of an approval record.
pub fn is_approval_record(path: &Path) -> bool {
    path.begins_with(ROOT)
}

/// If `change` is an explicit approval ([`Pending::approval_edit`]), returns the path of the approved
/// document.
pub fn approved_document_path(change: &Change) -> Option<Path> {
    let path = change.path.as_str().strip_prefix(ROOT)?;
    if !change.set.contains_key(CONFIRMED) {
        return None;
    }
    Path::setting(path).ok()
}

fn paths_needing_approval(replica: &Replica) -> impl Iterator<Item = &Path> {
    let sections = SECTIONS.iter().filter(|section| section.destination_fields().is_some());
    sections.flat_map(move |section| {
        let paths = replica.documents(section.name).map(|(path, _)| path);
        paths.filter(|path| section.id_in(path.as_str()).is_some())
    })
}

fn effective_fields(path: &Path, document: &Document) -> Fields {
    last_valid_state(path, document).unwrap_or_else(|| {
        document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
    })
}

/// Returns the path of a document's approval record. Returns `None` if that path would be too long,
/// which no settings section allows.
fn record_path(path: &Path) -> Option<Path> {
    format!("{ROOT}{path}").parse().ok()
}

fn approval_record<'r>(replica: &'r Replica, path: &Path) -> Option<&'r Document> {
    replica.document(&record_path(path)?)
}

fn approved_bindings(replica: &Replica, path: &Path) -> BTreeSet<Binding> {
    let changes =
        approval_record(replica, path).into_iter().flat_map(|record| record.siblings(APPROVED));
    changes.flat_map(|change| listed_bindings(change)).collect()
}

fn listed_bindings(change: &Change) -> impl Iterator<Item = Binding> {
    let list = change.set.get(APPROVED).and_then(Value::as_array).into_iter().flatten();
    list.filter_map(|digest| Some(Binding(digest.as_str()?.to_owned())))
}

/// Returns the edit that stores `bindings` as the approved list for `path`, or `None` if `bindings`
/// is empty.
fn set_bindings_edit(path: &Path, bindings: &BTreeSet<Binding>) -> Option<(Path, Edit)> {
    if bindings.is_empty() {
        return None;
    }
    let path = record_path(path)?;
    let list = bindings.iter().map(|binding| binding.0.as_str()).collect();
    Some((path, set_field_edit(APPROVED, list)))
}
