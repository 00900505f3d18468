//! Handlers that read documents and their history. Each read uses one snapshot of the replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_access_proto::Caller;
use peerage_api::settings::commit_confirm::UnconfirmedChange;
use peerage_api::settings::{
    Document, Fields, GetDocument, GetHistory, HistoryEntry, ListDocuments, StampedDocument,
    WrittenChange,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt as replica;
use peerage_crdt::{Field, Path, Replica, TrialMode};
use peerage_host::clock::rfc3339;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::snapshot::{
    field_metadata, json_size_estimate, meta_bytes, snapshot_document, snapshot_documents,
    snapshot_to_fields, snapshot_to_list,
};
use super::{fields_to_api, no_document_error, written_change_to_api};
use crate::api::failure::{
    bad_name_error, parse_path, read_replica, refused_error, require_membership,
};
use crate::api::writes::{secrets, validation};
use crate::api::{Agent, Lazy, List, Serve};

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

/// Returns the fields that a document had right after an earlier change.
pub(super) fn fields_as_of(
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
