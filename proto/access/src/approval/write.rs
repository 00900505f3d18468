//! Decides which approvals of secret destinations a write adds, keeps and withdraws.

use std::collections::{BTreeMap, BTreeSet};

use peerage_certs_proto::{CERTS, Slot, imported_key};
use peerage_crdt::{COMMIT_CHANGES_MAX, Edit, Field, Path, Replica};

use super::binding::{
    Binding, GuardedDocument, HTTP_PROXY, Secret, section_and_destination_fields,
};
use super::timeline::Timeline;
use super::{
    Fields, approval_record, approved_bindings, listed_bindings, record_path, set_bindings_edit,
};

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
    // The epoch is one change for the whole commit, counted once any edit has an approval record.
    let mut epoch_count = 0;
    edits.retain(|(path, _)| {
        let record_count = usize::from(section_and_destination_fields(path).is_some());
        epoch_count = record_count.max(epoch_count);
        changes += 1 + record_count;
        changes + epoch_count <= COMMIT_CHANGES_MAX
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
    let affects_bindings = edit.remove
        || import.is_some()
        || touched.any(|field| guarded.affects_bindings(field.as_str()));
    if !affects_bindings {
        return Ok(None);
    }

    let mut timeline = Timeline::from_document(guarded.document);
    let recorded = approved_bindings(replica, path);
    let before = PriorState::new(replica, path, &guarded, &timeline, &recorded);
    timeline.apply_edit(edit, author.name);
    guarded.imported_key_ids.extend(import.cloned());

    let write = GuardedWrite { replica, path, edit, import, author, guarded, before };
    let approved = write.approved_after(&timeline)?;
    if approved == recorded {
        return Ok(None);
    }
    Ok(set_bindings_edit(path, &approved).or_else(|| clear_record_edit(replica, path)))
}

/// The bindings of a document before a write.
struct PriorState {
    bindings: BTreeSet<Binding>,
    /// The recorded approvals, or all `bindings` if version 0.1 wrote them.
    approved: BTreeSet<Binding>,
    approved_prefixes: BTreeMap<Binding, String>,
    /// Whether it is a template whose secrets were removed earlier. Its file could have been changed
    /// without approval since then.
    was_detached: bool,
}

impl PriorState {
    fn new(
        replica: &Replica,
        path: &Path,
        guarded: &GuardedDocument,
        timeline: &Timeline,
        recorded: &BTreeSet<Binding>,
    ) -> Self {
        let bindings = guarded.bindings_in_timeline(timeline);
        let approved = if guarded.is_last_written_by_v0_1() { &bindings } else { recorded }.clone();
        let approved_prefixes = guarded.approved_prefixes(timeline, recorded);
        let mut touched = guarded.binding_changes().flat_map(|change| change.touched_fields());
        // An approval record, or a past change of `secrets`, shows that it once had secrets.
        let was_detached = bindings.is_empty()
            && (approval_record(replica, path).is_some()
                || touched.any(|field| field.as_str() == "secrets"));
        Self { bindings, approved, approved_prefixes, was_detached }
    }
}

/// A write to a document whose secrets need approval.
struct GuardedWrite<'a> {
    replica: &'a Replica,
    path: &'a Path,
    edit: &'a Edit,
    /// The private key that the same commit imports, with its ID.
    import: Option<&'a (Slot, String)>,
    author: Author<'a>,
    guarded: GuardedDocument<'a>,
    before: PriorState,
}

impl GuardedWrite<'_> {
    /// Returns the approved bindings of all states in `timeline`, which includes the write.
    fn approved_after(&self, timeline: &Timeline) -> Result<BTreeSet<Binding>, DeniedError> {
        let Self { guarded, author, before, .. } = self;
        let mut on_trial = timeline.fields_on_trial_by_others(author.name);
        let has_foreign_trial = on_trial.any(|field| guarded.affects_bindings(field.as_str()));

        let mut approved = BTreeSet::new();
        for (nth, fields) in timeline.states().enumerate() {
            // The author approves the visible values, not those hidden by another user's trial.
            let is_present_state = nth == 0;
            let is_visible = is_present_state || !has_foreign_trial;
            let mut are_all_approved = true;
            for (binding, secret) in guarded.bindings(&fields) {
                let approves = self.approves(&binding, secret, &fields)? && is_visible;
                if approves || before.approved.contains(&binding) {
                    approved.insert(binding);
                } else {
                    // An earlier state may have approved the same binding.
                    are_all_approved &= approved.contains(&binding);
                }
            }
            for (binding, source) in guarded.prefix_bindings(&fields) {
                let approves =
                    are_all_approved && is_visible && self.approves_prefix(&binding, source);
                if approves || before.approved_prefixes.contains_key(&binding) {
                    approved.insert(binding);
                }
            }
        }
        Ok(approved)
    }

    /// Whether the write approves sending `secret` to the destination in `fields`. Fails if that is
    /// a new destination for a secret that the author neither supplied nor may read.
    fn approves(
        &self,
        binding: &Binding,
        secret: Secret,
        fields: &Fields,
    ) -> Result<bool, DeniedError> {
        let Self { path, edit, author, before, .. } = self;
        let can_read = if secret.is_subtree() {
            (author.can_read_secrets_below)(secret.source(path))
        } else {
            (author.can_read_secrets)(secret.source(path))
        };
        let is_supplied = match &secret {
            Secret::Field(field) => {
                author.supplied.contains(&(Path::clone(path), field.clone()))
                    && fields.get(field) == edit.set.get(field)
            }
            Secret::ImportedKey(slot) => self.import.is_some_and(|(imported, _)| imported == slot),
            // Writing the proxy confirms it, even if the value was already stored.
            Secret::Proxied(_) => {
                can_read && !author.is_revert && fields.get(HTTP_PROXY) == edit.set.get(HTTP_PROXY)
            }
            Secret::Document(_) => false,
        };
        if is_supplied {
            return Ok(true);
        }
        let is_new = !before.bindings.contains(binding) && !before.approved.contains(binding);
        if is_new && !can_read {
            return Err(DeniedError { path: Path::clone(path), secret });
        }
        Ok(is_new && self.is_deliberate(binding, &secret))
    }

    /// Whether the author has chosen the destination of a new binding.
    ///
    /// A revert, a write to an unapproved document, or a write that restores a secret can keep
    /// destination fields that another user planted. Those count only if the destination was approved
    /// before or the author wrote it.
    fn is_deliberate(&self, binding: &Binding, secret: &Secret) -> bool {
        let Self { edit, guarded, before, .. } = self;
        if was_approved(self.replica, self.path, binding) {
            return true;
        }
        if self.author.is_revert {
            return guarded.had_legacy_binding(binding);
        }
        let restores_secret = match secret {
            Secret::Field(field) => {
                let stored = guarded.document.and_then(|document| document.value(field.as_str()));
                edit.set.get(field).is_some_and(|sealed| stored != Some(sealed))
            }
            Secret::Document(_) => before.was_detached,
            Secret::ImportedKey(_) => false,
            // A proxy that comes back may be one that version 0.1 stored.
            Secret::Proxied(_) => true,
        };
        let may_be_planted = restores_secret || !before.bindings.is_subset(&before.approved);
        !may_be_planted || guarded.untouched_destination_is_by(edit, self.author.name)
    }

    /// Whether the write extends the entry `source` of a template's `secrets` to the documents below
    /// it. An entry becomes a prefix when it is written, and stays one through other edits.
    fn approves_prefix(&self, binding: &Binding, source: &str) -> bool {
        let is_intended = if self.author.is_revert {
            was_approved(self.replica, self.path, binding)
        } else {
            self.edit.set.contains_key("secrets")
                || self.before.approved_prefixes.values().any(|previous| previous == source)
        };
        is_intended && (self.author.can_read_secrets_below)(source)
    }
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
