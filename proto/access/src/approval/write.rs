//! Decides which approvals of secret destinations a write adds, keeps and withdraws.

use std::collections::BTreeSet;

use peerage_certs_proto::{CERTS, Slot, imported_key};
use peerage_crdt::{COMMIT_CHANGES_MAX, Edit, Field, Path, Replica};

use super::binding::{
    Binding, GuardedDocument, HTTP_PROXY, Secret, section_and_destination_fields,
};
use super::timeline::Timeline;
use super::{approval_record, approved_bindings, listed_bindings, record_path, set_bindings_edit};

/// The user who requests a write.
#[derive(Clone, Copy)]
pub struct Author<'a> {
    /// The name shown in the history.
    pub name: &'a str,
    /// Returns whether the user may read the secrets of a document.
    pub can_read_secrets: &'a dyn Fn(&str) -> bool,
    /// Returns whether the user may read the secrets of every document that is or will be below a
    /// path.
    pub can_read_secrets_below: &'a dyn Fn(&str) -> bool,
    /// The secret fields whose plaintext the user gave with this write.
    pub supplied: &'a BTreeSet<(Path, Field)>,
    /// Whether the write restores values from history, in which case the user has not chosen each
    /// value.
    pub is_revert: bool,
}

/// A write would redirect a secret that its author may not read and did not supply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this write to {path} would send {secret} to a different destination")]
pub struct DeniedError {
    /// The document that is written.
    pub path: Path,
    /// The secret.
    pub secret: Secret,
}

/// Returns the approval record edits to commit together with `edits`. All secrets in `edits` must
/// already be encrypted.
///
/// A record lists only the bindings that its document has now or after its trials expire. Moving a
/// secret away from a destination therefore also withdraws the approval for that destination.
///
/// # Errors
/// [`DeniedError`] if the write would redirect a secret that its author cannot read.
pub fn approval_record_edits(
    replica: &Replica,
    edits: &[(Path, Edit)],
    author: Author<'_>,
) -> Result<Vec<(Path, Edit)>, DeniedError> {
    let imports = edits.iter().filter_map(|(path, edit)| {
        Some((Slot::from_path(path)?, imported_key::imported_key_in_edit(edit)?))
    });
    let imports: Vec<(Slot, String)> = imports.collect();
    let records = edits.iter().map(|(path, edit)| {
        let name = path.as_str().strip_prefix(CERTS);
        let import = imports.iter().find(|(slot, _)| Some(slot.name.as_str()) == name);
        approval_record_edit(replica, path, edit, import, author)
    });
    records.filter_map(Result::transpose).collect()
}

/// Truncates `edits` so that they fit into one commit, together with their approval records, a new
/// key epoch and `other_changes` further changes.
pub fn truncate_to_fit_commit(edits: &mut Vec<(Path, Edit)>, other_changes: usize) {
    let mut changes = other_changes;
    let mut epoch = 0;
    edits.retain(|(path, _)| {
        let record = usize::from(section_and_destination_fields(path).is_some());
        epoch |= record;
        changes += 1 + record;
        changes + epoch <= COMMIT_CHANGES_MAX
    });
}

fn approval_record_edit(
    replica: &Replica,
    path: &Path,
    edit: &Edit,
    import: Option<&(Slot, String)>,
    author: Author<'_>,
) -> Result<Option<(Path, Edit)>, DeniedError> {
    let Some(mut guarded) = GuardedDocument::load(replica, path) else { return Ok(None) };
    let mut touched = edit.set.keys().chain(&edit.unset);
    if !(edit.remove
        || import.is_some()
        || touched.any(|field| guarded.affects_bindings(field.as_str())))
    {
        return Ok(None);
    }
    let mut timeline = Timeline::from_document(guarded.document);
    let before = guarded.bindings_in_timeline(&timeline);
    let recorded = approved_bindings(replica, path);
    let valid = if guarded.is_last_written_by_v0_1() { &before } else { &recorded };
    let prefixes_before = guarded.approved_prefixes(&timeline, &recorded);
    let is_pending = !before.is_subset(valid);
    // Detect a template whose secrets were removed earlier. Its file could have been changed
    // without approval since then.
    let was_detached = before.is_empty()
        && (approval_record(replica, path).is_some()
            || guarded
                .binding_changes()
                .any(|change| change.touched_fields().any(|field| field.as_str() == "secrets")));
    timeline.apply_edit(edit, author.name);
    guarded.imported_key_ids.extend(import.cloned());

    // The author approves the visible values, not those hidden by another user's trial.
    let is_hidden = timeline
        .fields_on_trial_by_others(author.name)
        .any(|field| guarded.affects_bindings(field.as_str()));
    let mut after = BTreeSet::new();
    for (nth, fields) in timeline.states().enumerate() {
        for (binding, secret) in guarded.bindings(&fields) {
            let can_read = match secret.is_subtree() {
                true => (author.can_read_secrets_below)(secret.source(path)),
                false => (author.can_read_secrets)(secret.source(path)),
            };
            let is_supplied = match &secret {
                Secret::Field(field) => {
                    author.supplied.contains(&(path.clone(), field.clone()))
                        && fields.get(field) == edit.set.get(field)
                }
                Secret::ImportedKey(slot) => import.is_some_and(|(imported, _)| imported == slot),
                // Writing the proxy confirms it, even if the value was already stored.
                Secret::Proxied(_) => {
                    can_read
                        && !author.is_revert
                        && fields.get(HTTP_PROXY) == edit.set.get(HTTP_PROXY)
                }
                Secret::Document(_) => false,
            };
            let is_new = !before.contains(&binding) && !valid.contains(&binding);
            if is_new && !is_supplied && !can_read {
                return Err(DeniedError { path: path.clone(), secret });
            }
            let restores_secret = match &secret {
                Secret::Field(field) => edit.set.get(field).is_some_and(|sealed| {
                    guarded.document.and_then(|document| document.value(field.as_str()))
                        != Some(sealed)
                }),
                Secret::Document(_) => was_detached,
                Secret::ImportedKey(_) => false,
                // A proxy that comes back may be one that version 0.1 stored.
                Secret::Proxied(_) => true,
            };
            // A revert, a write to an unapproved document, or a write that restores a secret can
            // keep destination fields that another user planted. Approve those only if the
            // destination was approved before or the author wrote it.
            let is_deliberate = || {
                was_approved(replica, path, &binding)
                    || match author.is_revert {
                        true => guarded.had_legacy_binding(&binding),
                        false => {
                            !(is_pending || restores_secret)
                                || guarded.untouched_destination_is_by(edit, author.name)
                        }
                    }
            };
            let approves = (is_supplied || is_new && is_deliberate()) && (nth == 0 || !is_hidden);
            if approves || valid.contains(&binding) {
                after.insert(binding);
            }
        }
        let is_approved = guarded.bindings(&fields).keys().all(|binding| after.contains(binding));
        for (binding, source) in guarded.prefix_bindings(&fields) {
            // An entry becomes a prefix when it is written, and stays one through other edits.
            let is_meant = match author.is_revert {
                true => was_approved(replica, path, &binding),
                false => {
                    edit.set.contains_key("secrets")
                        || prefixes_before.values().any(|previous| previous == source)
                }
            };
            let approves = is_meant
                && is_approved
                && (nth == 0 || !is_hidden)
                && (author.can_read_secrets_below)(source);
            if approves || prefixes_before.contains_key(&binding) {
                after.insert(binding);
            }
        }
    }
    if after == recorded {
        return Ok(None);
    }
    Ok(set_bindings_edit(path, &after).or_else(|| clear_record_edit(replica, path)))
}

fn was_approved(replica: &Replica, path: &Path, binding: &Binding) -> bool {
    let mut history =
        approval_record(replica, path).into_iter().flat_map(|record| record.history());
    history.any(|(change, _)| listed_bindings(change).any(|listed| listed == *binding))
}

/// Returns the edit that unsets all fields of a record, so that garbage collection can drop it.
fn clear_record_edit(replica: &Replica, path: &Path) -> Option<(Path, Edit)> {
    let record = approval_record(replica, path)?;
    let unset = [super::APPROVED, super::CONFIRMED]
        .into_iter()
        .filter(|name| record.siblings(name).any(|change| change.set.contains_key(*name)))
        .map(super::parse_field);
    Some((record_path(path)?, Edit { unset: unset.collect(), ..Edit::default() }))
}
