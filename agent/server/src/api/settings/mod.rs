//! Handlers that read and write settings. Each read uses one snapshot of the replica.

mod apply;
mod apply_status;
mod approvals;
mod commit_confirm;
pub(crate) mod offline;
mod options;
pub(crate) mod schema;
mod section_status;
mod streams;
mod template_syntax;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::settings::commit_confirm::UnconfirmedChange;
use peerage_api::settings::{
    Conflict, Document, Edit, FieldMeta, Fields, GetDocument, GetHistory, HistoryEntry,
    ListConflicts, ListDocuments, LosingEdit, RemoveDocument, Revert, SetFields, SettleConflict,
    StampedDocument, WriteOutcome, WrittenChange,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Span};
use peerage_apply::HostUnderlay;
use peerage_cluster::roster::Roster;
use peerage_crdt as replica;
use peerage_crdt::change::INLINE_BYTES_MAX;
use peerage_crdt::{Dot, Field, Path, Replica, SignedChange, TRIAL_MAX, TrialMode};
use peerage_host::clock::rfc3339;
use peerage_node::node::Node;
use peerage_types::id::NodeId;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use self::template_syntax::check_templates;
use super::failure::{
    bad_name_error, bad_request, parse_field, parse_path, read_replica, refused_error,
    require_membership, write_error_to_api,
};
use super::writes::commit::{commit_and_wait, single_write_outcome};
use super::writes::network_records::with_network_records;
use super::writes::write_options::{RevertScope, WriteOptions};
use super::writes::{secrets, validation};
use super::{Agent, Lazy, List, Serve, VisibilityFilter};

/// Estimated size of one field's metadata (author and time), in bytes.
const META_BYTES: usize = 160;

impl Serve<ListDocuments> for Agent {
    async fn serve(&self, _: &Caller, request: ListDocuments) -> ApiResult<List<Document>> {
        let node = &self.node;
        let Some(membership) = node.membership() else { return Ok(List::from_vec(Vec::new())) };
        if request.prefix.starts_with('@') {
            return Err(bad_name_error(&replica::NameError::Reserved));
        }
        if let Some(at) = request.at {
            let now_ms = node.now().wall_ms;
            let roster = membership.roster();
            let at_ms = at.ms(now_ms);
            let read_documents = move |replica: &Replica| {
                documents_at(replica, &roster, &request.prefix, at_ms, now_ms)
            };
            return Ok(List::from_vec(read_replica(&membership, read_documents).await?));
        }
        let snapshot =
            read_replica(&membership, move |replica| snapshot_documents(replica, &request.prefix))
                .await?;
        Ok(snapshot_to_list(snapshot, membership.roster(), request.full))
    }
}

/// Returns the documents as of `at_ms`. Omits documents whose history has been discarded.
pub(super) fn documents_at(
    replica: &Replica,
    roster: &Roster,
    prefix: &str,
    at_ms: u64,
    now_ms: u64,
) -> Vec<Document> {
    let mut documents = Vec::new();
    for (path, document) in replica.stored_documents(prefix) {
        let (fields, lost) = document.at_time(at_ms, now_ms, TrialMode::AsThen);
        let lost: Vec<String> = lost.into_iter().map(Field::to_string).collect();
        let fields = fields_to_api(path, &fields, roster);
        if !fields.is_empty() || !lost.is_empty() {
            let path = path.to_string();
            documents.push(Document { path, fields, meta: None, faults: Vec::new(), lost });
        }
    }
    documents
}

/// Takes a snapshot of the documents below `prefix`.
pub(super) fn snapshot_documents(replica: &Replica, prefix: &str) -> Vec<DocumentFragment> {
    replica.documents(prefix).flat_map(|(_, document)| snapshot_document(document)).collect()
}

/// Converts a snapshot to a lazy list of documents. `full` adds the author of each field.
pub(super) fn snapshot_to_list(
    snapshot: Vec<DocumentFragment>,
    roster: Arc<Roster>,
    full: bool,
) -> List<Document> {
    let held_bytes =
        size_of_val(&*snapshot) + snapshot.iter().map(DocumentFragment::names_bytes).sum::<usize>();
    let mut snapshot = snapshot.into_iter().peekable();
    let documents = std::iter::from_fn(move || {
        let mut document = vec![snapshot.next()?];
        while let Some(more) = snapshot.next_if(|more| more.change.path == document[0].change.path)
        {
            document.push(more);
        }
        let roster = roster.clone();
        let bytes = json_size_estimate(&document) + if full { meta_bytes(&document) } else { 0 };
        Some(Lazy::new(bytes, move || {
            let path = document[0].change.path.to_string();
            let fields = snapshot_to_fields(&document, &roster);
            let meta = full.then(|| field_metadata(&document, &roster));
            let faults = validation::violation_messages(&path, &fields);
            let lost = Vec::new();
            Document { faults, path, fields, meta, lost }
        }))
    });
    List::new(held_bytes, documents)
}

impl Serve<GetDocument> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: GetDocument,
    ) -> ApiResult<Lazy<StampedDocument>> {
        let path = parse_path(&request.path)?;
        if request.reveal {
            self.authorize_reveal(caller, path.as_str())?;
        }
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        read_replica(&membership, move |replica| document_to_api(replica, roster, path, request))
            .await?
    }
}

/// Returns a document's current state, or its state right after an earlier change.
pub(super) fn document_to_api(
    replica: &Replica,
    roster: Arc<Roster>,
    path: Path,
    request: GetDocument,
) -> ApiResult<Lazy<StampedDocument>> {
    if let Some(stamp) = request.at {
        return document_as_of(replica, &roster, &path, &request.path, stamp, request.reveal);
    }
    let document = replica.document(&path).filter(|document| document.exists());
    let document = document.ok_or_else(|| no_document_error(&request.path))?;
    let stamp = document.stamp().ok_or_else(|| no_document_error(&request.path))?.to_string();
    let etag = document.tag();
    let last_valid = peerage_settings::last_valid_state(&path, document);
    let trials = unconfirmed_changes(document, &roster);

    let mut problems = validation::dangling_references(replica, &path, document);
    let violations = peerage_settings::validate_by_custom_schema(replica, &path, document);
    problems.extend(violations.iter().map(ToString::to_string));
    problems.extend(validation::stored_problems(&path, document, &roster));

    let snapshot = snapshot_document(document);
    let full = request.full;
    let bytes = json_size_estimate(&snapshot) + if full { meta_bytes(&snapshot) } else { 0 };
    let mut opened = Fields::new();
    let mut unopened = BTreeMap::new();
    if request.reveal {
        opened = snapshot_to_fields(&snapshot, &roster);
        opened.retain(|_, value| is_sealed(value));
        unopened = secrets::decrypt_fields(replica, &roster, &path, &mut opened);
    }
    Ok(Lazy::new(bytes, move || {
        let mut fields = snapshot_to_fields(&snapshot, &roster);
        fields.extend(opened);
        StampedDocument {
            stamp,
            etag,
            meta: full.then(|| field_metadata(&snapshot, &roster)),
            faults: [validation::violation_messages(path.as_str(), &fields), problems].concat(),
            in_force: last_valid.map(|fields| fields_to_api(&path, &fields, &roster)),
            tried: trials,
            unopened,
            path: path.to_string(),
            fields,
        }
    }))
}

/// Returns a document as it was after an earlier change. Per-field authors are omitted; the
/// document's history lists them.
fn document_as_of(
    replica: &Replica,
    roster: &Roster,
    path: &Path,
    requested_path: &str,
    stamp: String,
    reveal: bool,
) -> ApiResult<Lazy<StampedDocument>> {
    let document = replica.document(path);
    let old_fields = fields_as_of(document, requested_path, &stamp, TrialMode::AsThen)?;
    let mut fields = fields_to_api(path, &old_fields, roster);
    let mut unopened = BTreeMap::new();
    if reveal {
        unopened = secrets::decrypt_fields(replica, roster, path, &mut fields);
    }
    Ok(Lazy::from_value(StampedDocument {
        path: path.to_string(),
        stamp,
        etag: document.map(replica::Document::tag).unwrap_or_default(),
        faults: validation::violation_messages(path.as_str(), &fields),
        fields,
        meta: None,
        in_force: None,
        tried: Vec::new(),
        unopened,
    }))
}

impl Serve<SetFields> for Agent {
    async fn serve(&self, caller: &Caller, request: SetFields) -> ApiResult<WriteOutcome> {
        let node = &self.node;
        let visibility = &self.visibility_filter(caller);
        let SetFields { wait, timeout, secret, .. } = request;
        let edit = parse_edit(node, request).await?;
        let underlay = HostUnderlay(require_membership(node)?);
        let commit =
            commit_and_wait(node, visibility, wait, timeout, move |replica, views, visibility| {
                let options = WriteOptions { all_secret: secret, ..WriteOptions::new(visibility) };
                let edits = validation::prepare_edits(replica, vec![edit], options)?;
                Ok(with_network_records(edits, replica, views, &underlay))
            });
        single_write_outcome(commit.await?)
    }
}

impl Agent {
    /// Authorizes and validates a write, without committing it.
    ///
    /// # Errors
    /// The write would be rejected.
    pub async fn validate_write(&self, caller: &Caller, request: SetFields) -> ApiResult<()> {
        super::rights::authorize_operation(&self.sign_in.rights().policy(), caller, &request)?;
        let visibility = self.visibility_filter(caller);
        let secret = request.secret;
        let edit = parse_edit(&self.node, request).await?;
        read_replica(&require_membership(&self.node)?, move |replica| {
            let options = WriteOptions {
                all_secret: secret,
                dry_run: true,
                ..WriteOptions::new(&visibility)
            };
            validation::prepare_edits(replica, vec![edit], options).map(drop)
        })
        .await?
    }
}

async fn parse_edit(node: &Node, request: SetFields) -> ApiResult<(Path, replica::Edit)> {
    let SetFields { path, set, unset, if_match, try_for, .. } = request;
    if set.is_empty() && unset.is_empty() {
        return Err(bad_request("specify at least one field to set or unset"));
    }
    let duration = try_for.map(parse_trial_duration).transpose()?;
    let until_ms = duration.map(|duration| node.now().wall_ms + duration.as_millis() as u64);
    let mut edit = replica::Edit { if_tag: if_match, until_ms, ..replica::Edit::default() };
    edit.set = parse_fields(set)?;
    for name in unset {
        let field = parse_field(&name)?;
        if edit.set.contains_key(&field) {
            return Err(bad_request(format!("{field} cannot be both set and unset")));
        }
        edit.unset.insert(field);
    }
    let path = parse_path(&path)?;
    check_templates(node, [(&path, &edit)]).await?;
    Ok((path, edit))
}

/// Validates the requested duration of a trial.
pub(super) fn parse_trial_duration(span: Span) -> ApiResult<Duration> {
    let duration = span.duration();
    if duration.is_zero() || duration > TRIAL_MAX {
        let message = format!("a trial must last from one second to one day, not {span}");
        return Err(bad_request(message));
    }
    Ok(duration)
}

/// Returns a document's unconfirmed (trial) changes.
fn unconfirmed_changes(document: &replica::Document, roster: &Roster) -> Vec<UnconfirmedChange> {
    let mut changes = Vec::new();
    for replica::ActiveTrial { change, fields, .. } in document.trials() {
        let Some(trial) = &change.trial else { continue };
        let before = trial.before.iter().filter(|(field, _)| fields.contains(field));
        changes.push(UnconfirmedChange {
            until: rfc3339(trial.until_ms),
            before: fields_to_api(&change.path, before, roster),
            fields: fields.into_iter().map(Field::to_string).collect(),
            writer: roster.name_of(&change.dot.writer.node),
            actor: change.actor.who.clone(),
        });
    }
    changes
}

/// Parses the field names and converts them to their canonical form.
pub(super) fn parse_fields(fields: Fields) -> ApiResult<BTreeMap<Field, Value>> {
    let mut named = BTreeMap::new();
    for (name, value) in fields {
        let field = parse_field(&name)?;
        if named.insert(field, value).is_some() {
            // Two different strings can normalize to one name, such as a combining accent and the
            // precomposed letter.
            let message = format!("the field {name:?} is set twice, with different spellings");
            return Err(bad_request(message));
        }
    }
    Ok(named)
}

impl Serve<RemoveDocument> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveDocument) -> ApiResult<WriteOutcome> {
        let node = &self.node;
        let visibility = &self.visibility_filter(caller);
        let RemoveDocument { path, force, if_match, wait, timeout } = request;
        let path = parse_path(&path)?;
        let requested_path = path.clone();
        let commit =
            commit_and_wait(node, visibility, wait, timeout, move |replica, _, visibility| {
                let removal = replica::Edit { remove: true, ..replica::Edit::default() };
                let mut edits =
                    vec![(path.clone(), replica::Edit { if_tag: if_match, ..removal.clone() })];
                if force {
                    for referrer in validation::transitive_referrers(replica, &path) {
                        visibility.authorize_indirect_write(&referrer)?;
                        edits.push((referrer, removal.clone()));
                    }
                }
                validation::prepare_edits(replica, edits, WriteOptions::new(visibility))
            });
        let mut committed = commit.await?;
        committed.written.retain(|written| written.path == requested_path);
        single_write_outcome(committed)
    }
}

impl Serve<Revert> for Agent {
    async fn serve(&self, caller: &Caller, request: Revert) -> ApiResult<WriteOutcome> {
        let node = &self.node;
        let visibility = &self.visibility_filter(caller);
        let Revert { path, stamp, if_match, wait, timeout } = request;
        let at = parse_path(&path)?;
        let commit =
            commit_and_wait(node, visibility, wait, timeout, move |replica, _, visibility| {
                let edit = revert_edit(replica.document(&at), &path, &stamp)?;
                let edits = vec![(at, replica::Edit { if_tag: if_match, ..edit })];
                validation::prepare_edits(replica, edits, WriteOptions::for_revert(visibility))
            });
        single_write_outcome(commit.await?)
    }
}

impl Serve<SettleConflict> for Agent {
    async fn serve(&self, caller: &Caller, request: SettleConflict) -> ApiResult<WriteOutcome> {
        resolve_conflict(&self.node, &self.visibility_filter(caller), request).await
    }
}

async fn resolve_conflict(
    node: &Node,
    visibility: &VisibilityFilter,
    request: SettleConflict,
) -> ApiResult<WriteOutcome> {
    let SettleConflict { path, field, take, value, wait, timeout } = request;
    let at = parse_path(&path)?;
    let field = parse_field(&field)?;
    let me = node.id();
    let value_edit = replica::Edit {
        set: value.iter().map(|value| (field.clone(), value.clone())).collect(),
        ..replica::Edit::default()
    };
    check_templates(node, [(&at, &value_edit)]).await?;

    let commit = commit_and_wait(node, visibility, wait, timeout, move |replica, _, visibility| {
        let conflicts = replica.document(&at).map(replica::Document::conflicts).unwrap_or_default();
        let conflict = conflicts.into_iter().find(|conflict| conflict.field == field);
        let conflict = conflict.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("{field} of {path} has no conflict"))
                .hint("`peerage settings conflicts` lists the unresolved conflicts")
        })?;
        let value = match (take, value) {
            (Some(take), None) => chosen_conflict_value(&conflict, &take, me)?,
            (None, Some(value)) => Some(value),
            _ => {
                let message = "specify either `take` or `value` to choose the field's value";
                return Err(bad_request(message));
            }
        };

        let mut edit = replica::Edit::default();
        match value {
            Some(value) => drop(edit.set.insert(field, value)),
            None => drop(edit.unset.insert(field)),
        }
        let options =
            WriteOptions { revert: RevertScope::OneField, ..WriteOptions::new(visibility) };
        validation::prepare_edits(replica, vec![(at, edit)], options)
    });
    single_write_outcome(commit.await?)
}

/// Returns the value of the conflicting edit that `take` selects (`mine`, `theirs` or a change's
/// stamp), or `None` if that edit unset the field.
fn chosen_conflict_value(
    conflict: &replica::Conflict,
    take: &str,
    me: NodeId,
) -> ApiResult<Option<Value>> {
    let sides = std::iter::once(&conflict.winner).chain(&conflict.losers);
    let mut matching = sides.clone().filter(|side| match take {
        "mine" => side.change.dot.writer.node == me,
        "theirs" => side.change.dot.writer.node != me,
        stamp => side.change.stamp().to_string() == stamp,
    });
    match (matching.next(), matching.next()) {
        (Some(side), None) => Ok(side.value.clone()),
        (first, _) => {
            let message = match (take, first) {
                ("mine", None) => {
                    "none of the conflicting values was written on this node".to_owned()
                }
                ("theirs", None) => "all conflicting values were written on this node".to_owned(),
                (_, None) => format!("none of the conflicting changes has the stamp {take:?}"),
                (_, Some(_)) => "this matches more than one of the conflicting values".to_owned(),
            };
            let stamps: Vec<_> = sides.map(|side| side.change.stamp().to_string()).collect();
            Err(refused_error(message)
                .hint(format!("specify the value, or one of these stamps: {}", stamps.join(", "))))
        }
    }
}

/// Returns the edit that restores a document to its state after an earlier change.
fn revert_edit(
    document: Option<&replica::Document>,
    path: &str,
    stamp: &str,
) -> ApiResult<replica::Edit> {
    let old_fields = fields_as_of(document, path, stamp, TrialMode::Over)?;
    let current_fields =
        document.into_iter().flat_map(replica::Document::fields).map(|(field, _, _)| field);
    let unset = current_fields.filter(|field| !old_fields.contains_key(*field)).cloned().collect();
    Ok(replica::Edit { set: old_fields, unset, ..replica::Edit::default() })
}

/// Returns the fields that a document had right after an earlier change.
fn fields_as_of(
    document: Option<&replica::Document>,
    path: &str,
    stamp: &str,
    trials: TrialMode,
) -> ApiResult<BTreeMap<Field, Value>> {
    let document = document.ok_or_else(|| no_document_error(path))?;
    let old_fields = document.as_of(stamp, trials).ok_or_else(|| {
        let message = format!("{path} has no stored change {stamp:?}");
        ApiError::new(ErrorCode::NotFound, message)
            .hint(format!("`peerage settings history {path}` shows the stamp of each change"))
    })?;
    if let Some(field) = document.forgotten_as_of(stamp) {
        let message = format!(
            "the value of {field} in {path} at that time is no longer kept, so it cannot be \
             restored: history is discarded when space runs low, and by `peerage settings compact`"
        );
        return Err(refused_error(message).hint(format!(
            "`peerage settings history {path}` shows the stored changes; set the fields by hand"
        )));
    }
    Ok(old_fields)
}

impl Serve<GetHistory> for Agent {
    async fn serve(&self, _: &Caller, request: GetHistory) -> ApiResult<List<HistoryEntry>> {
        let path = parse_path(&request.path)?;
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let history = read_replica(&membership, move |replica| {
            document_history(replica, roster, &path, &request.path)
        });
        history.await?
    }
}

/// Returns a document's history, newest first.
pub(super) fn document_history(
    replica: &Replica,
    roster: Arc<Roster>,
    path: &Path,
    requested_path: &str,
) -> ApiResult<List<HistoryEntry>> {
    let document = replica.document(path).ok_or_else(|| no_document_error(requested_path))?;
    let mut snapshot =
        Vec::from_iter(document.history().map(|(change, current)| {
            (change.clone(), current && !document.is_expired_trial(change))
        }));
    snapshot.reverse();

    let held_bytes = size_of_val(&*snapshot);
    let entries = snapshot.into_iter().map(move |(change, current)| {
        let roster = roster.clone();
        Lazy::new(change.size_bytes(), move || {
            let WrittenChange { set, unset, removed } = written_change_to_api(&change, &roster);
            HistoryEntry {
                stamp: change.stamp().to_string(),
                at: rfc3339(change.at.wall_ms()),
                writer: roster.name_of(&change.dot.writer.node),
                actor: change.actor.who.clone(),
                set,
                unset,
                left_out: change.omitted_fields().map(Field::to_string).collect(),
                removed,
                current,
                tried_until: change.trial.as_ref().map(|trial| rfc3339(trial.until_ms)),
                new: change.based_on.is_empty(),
            }
        })
    });
    Ok(List::new(held_bytes, entries))
}

/// A snapshot of a conflict: the field and the competing changes, winner first.
type ConflictSnapshot = (Field, Vec<SignedChange>);

impl Serve<ListConflicts> for Agent {
    async fn serve(&self, _: &Caller, _: ListConflicts) -> ApiResult<List<Conflict>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let snapshot = membership.replica.read(move |replica| {
            let mut snapshot: Vec<ConflictSnapshot> = Vec::new();
            for conflict in replica.conflicts().flat_map(|(_, list)| list) {
                let sides = std::iter::once(conflict.winner).chain(conflict.losers);
                snapshot.push((conflict.field, sides.map(|side| side.change).collect()));
            }
            snapshot
        });
        let snapshot = snapshot.await.map_err(write_error_to_api)?;

        let sides: usize = snapshot.iter().map(|(_, sides)| size_of_val(&**sides)).sum();
        let held_bytes = size_of_val(&*snapshot) + sides;
        let conflicts = snapshot.into_iter().map(move |(field, sides)| {
            let roster = roster.clone();
            let bytes = sides.iter().map(|change| 2 * change.size_bytes()).sum();
            Lazy::new(bytes, move || Conflict {
                path: sides[0].path.to_string(),
                winner: edit_to_api(&sides[0], &field, &roster),
                losers: sides[1..]
                    .iter()
                    .map(|change| LosingEdit {
                        edit: edit_to_api(change, &field, &roster),
                        change: written_change_to_api(change, &roster),
                    })
                    .collect(),
                field: field.to_string(),
            })
        });
        Ok(List::new(held_bytes, conflicts))
    }
}

/// Describes how a change sets a field. The value is `None` if the change unsets it.
fn edit_to_api(change: &SignedChange, field: &Field, roster: &Roster) -> Edit {
    Edit {
        stamp: change.stamp().to_string(),
        value: change
            .set
            .get(field)
            .map(|v| peerage_settings::display_value(&change.path, field, v, roster)),
        writer: roster.name_of(&change.dot.writer.node),
        actor: change.actor.who.clone(),
        at: rfc3339(change.at.wall_ms()),
    }
}

/// Converts a change to its API representation.
pub(super) fn written_change_to_api(change: &SignedChange, roster: &Roster) -> WrittenChange {
    WrittenChange {
        set: fields_to_api(&change.path, &change.set, roster),
        unset: change.unset.iter().map(Field::to_string).collect(),
        removed: change.remove,
    }
}

/// The fields of a document that come from one change. The change is shared, so a snapshot of many
/// documents uses little memory.
pub(super) struct DocumentFragment {
    change: SignedChange,
    /// Whether the change was a trial that expired unconfirmed. If so, the fields have the values
    /// from before the trial.
    is_expired_trial: bool,
    /// The fields that the change contributes, sorted. `None` means all fields that it sets.
    field_subset: Option<Box<[Field]>>,
}

impl DocumentFragment {
    /// Returns the document's fields that come from this change, with their values.
    fn fields(&self) -> impl Iterator<Item = (&Field, &Value)> {
        let all = match self.change.trial.as_ref().filter(|_| self.is_expired_trial) {
            Some(trial) => &trial.before,
            None => &self.change.set,
        };
        all.iter().filter(move |(field, _)| {
            self.field_subset.as_ref().is_none_or(|only| only.binary_search(field).is_ok())
        })
    }

    /// Returns the memory used by the field names, in bytes.
    fn names_bytes(&self) -> usize {
        let only = self.field_subset.as_deref().unwrap_or_default();
        only.iter().map(|field| size_of::<Field>() + field.as_str().len()).sum()
    }
}

/// Takes a snapshot of a document. Returns one fragment for each change that provides current field
/// values. In a snapshot of several documents, the fragments of each document are adjacent.
pub(super) fn snapshot_document(document: &replica::Document) -> Vec<DocumentFragment> {
    let mut by_change: BTreeMap<Dot, (SignedChange, Vec<Field>)> = BTreeMap::new();
    for (field, _, change) in document.fields() {
        let fragment = by_change.entry(change.dot).or_insert_with(|| (change.clone(), Vec::new()));
        fragment.1.push(field.clone());
    }
    let fragments = by_change.into_values().map(|(change, fields)| {
        let is_expired_trial = document.is_expired_trial(&change);
        let provides_all_fields = !is_expired_trial && fields.len() == change.set.len();
        DocumentFragment {
            field_subset: (!provides_all_fields).then(|| fields.into()),
            is_expired_trial,
            change,
        }
    });
    fragments.collect()
}

/// Estimates the JSON size of these fields, in bytes.
pub(super) fn json_size_estimate(snapshot: &[DocumentFragment]) -> usize {
    let mut bytes = 0;
    for fragment in snapshot {
        for (field, _) in fragment.fields() {
            bytes +=
                field.as_str().len() + fragment.change.omittable_bytes(field).max(INLINE_BYTES_MAX);
        }
    }
    bytes
}

/// Estimates the size of the per-field metadata, in bytes.
fn meta_bytes(snapshot: &[DocumentFragment]) -> usize {
    snapshot.iter().map(|fragment| fragment.fields().count() * META_BYTES).sum()
}

/// Converts a document's snapshot to API fields.
pub(super) fn snapshot_to_fields(snapshot: &[DocumentFragment], roster: &Roster) -> Fields {
    snapshot
        .iter()
        .flat_map(|fragment| fields_to_api(&fragment.change.path, fragment.fields(), roster))
        .collect()
}

/// Converts stored fields to their API representation.
pub(super) fn fields_to_api<'f>(
    path: &Path,
    fields: impl IntoIterator<Item = (&'f Field, &'f Value)>,
    roster: &Roster,
) -> Fields {
    fields
        .into_iter()
        .map(|(field, value)| {
            (field.to_string(), peerage_settings::display_value(path, field, value, roster))
        })
        .collect()
}

fn field_metadata(snapshot: &[DocumentFragment], roster: &Roster) -> BTreeMap<String, FieldMeta> {
    let mut metadata = BTreeMap::new();
    for fragment in snapshot {
        let change = &fragment.change;
        for (field, _) in fragment.fields() {
            let meta = FieldMeta {
                stamp: change.stamp().to_string(),
                writer: roster.name_of(&change.dot.writer.node),
                actor: change.actor.who.clone(),
            };
            metadata.insert(field.to_string(), meta);
        }
    }
    metadata
}

pub(super) fn no_document_error(path: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no document {path}"))
        .hint("`peerage settings list` lists the documents")
}
