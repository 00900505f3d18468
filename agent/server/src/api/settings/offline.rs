//! Serves the operations that read settings from a backup file, without a running agent.
//!
//! A backup contains a replica, so the responses are built by the same functions as the agent's.
//! No privileges are checked: whoever can read the file can read all of it.

use std::path::Path;

use peerage_api::cluster_backups::BackupContents;
use peerage_api::settings::{
    Document, GetDocument, GetHistory, HistoryEntry, ListDocuments, StampedDocument,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation, Outline, is_sealed};
use peerage_crdt as replica;
use peerage_node::backup::Backup;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::read::{document_history, document_to_api, documents_at};
use super::snapshot::{snapshot_documents, snapshot_to_list};
use crate::api::failure::{backup_error, bad_name_error, bad_request, parse_path, refused_error};

/// Returns a summary of a backup's contents.
///
/// # Errors
/// The backup cannot be read.
pub fn inspect_backup(path: &Path) -> ApiResult<BackupContents> {
    Ok(read_backup(path)?.contents())
}

/// Describes the secrets that a new cluster would not get from a backup.
///
/// # Errors
/// The backup cannot be read.
pub fn list_missing_secrets(path: &Path) -> ApiResult<Vec<String>> {
    Ok(read_backup(path)?.missing_secrets())
}

/// Runs a read operation against a backup. `fields` is the request, and the response has the same
/// format as the agent's.
///
/// # Errors
/// The backup cannot be read, or the operation fails.
pub fn query_backup(path: &Path, operation: Outline, fields: Value) -> ApiResult<Value> {
    let backup = read_backup(path)?;
    match operation.path {
        ListDocuments::PATH => to_json(&list_documents(&backup, parse_request(fields)?)?),
        GetHistory::PATH => to_json(&get_history(&backup, parse_request(fields)?)?),
        // Writes to a document have the same path.
        GetDocument::PATH if operation.method.is_read_only() => {
            to_json(&get_document(&backup, parse_request(fields)?)?)
        }
        _ => Err(bad_request("this request is not supported for a backup")
            .hint("use `settings list`, `get` or `history` to read a backup")),
    }
}

fn list_documents(backup: &Backup, request: ListDocuments) -> ApiResult<Vec<Document>> {
    let ListDocuments { prefix, full, at } = request;
    let Backup { replica, roster, .. } = backup;
    if prefix.starts_with('@') {
        return Err(bad_name_error(&replica::NameError::Reserved));
    }
    if let Some(at) = at {
        // A relative time counts back from the backup's latest change.
        let latest_ms = replica.changes().map(|change| change.at.wall_ms()).max().unwrap_or(0);
        return Ok(documents_at(replica, roster, &prefix, at.ms(latest_ms), latest_ms));
    }
    let snapshot = snapshot_documents(replica, &prefix);
    Ok(snapshot_to_list(snapshot, roster.clone(), full).all())
}

fn get_history(backup: &Backup, request: GetHistory) -> ApiResult<Vec<HistoryEntry>> {
    let path = parse_path(&request.path)?;
    Ok(document_history(&backup.replica, backup.roster.clone(), &path, &request.path)?.all())
}

fn get_document(backup: &Backup, mut request: GetDocument) -> ApiResult<StampedDocument> {
    // The secrets are decrypted below, by the backup instead of its replica.
    let reveal = request.reveal;
    request.reveal = false;
    if reveal && !backup.has_secrets() {
        let message =
            "the secrets in this backup are encrypted, and it contains no key to decrypt them";
        return Err(refused_error(message));
    }

    let path = parse_path(&request.path)?;
    let roster = backup.roster.clone();
    let mut document = document_to_api(&backup.replica, roster, path.clone(), request)?.make();
    if reveal {
        reveal_secrets(backup, &path, &mut document);
    }
    Ok(document)
}

/// Decrypts the document's secrets in place, and records why the others stay encrypted.
fn reveal_secrets(backup: &Backup, path: &replica::Path, document: &mut StampedDocument) {
    for (name, value) in document.fields.iter_mut().filter(|(_, value)| is_sealed(value)) {
        match name.parse().ok().and_then(|field| backup.secret(path, &field, value)) {
            Some(secret) => *value = secret,
            None => {
                let why = "the backup contains only the current secrets that the node could \
                     decrypt when it was made";
                document.unopened.insert(name.clone(), why.to_owned());
            }
        }
    }
}

fn read_backup(path: &Path) -> ApiResult<Backup> {
    Backup::read(path).map_err(|error| backup_error(&error))
}

fn parse_request<O: DeserializeOwned>(fields: Value) -> ApiResult<O> {
    serde_json::from_value(fields).map_err(bad_request)
}

fn to_json(output: &impl Serialize) -> ApiResult<Value> {
    serde_json::to_value(output).map_err(|e| ApiError::new(ErrorCode::Internal, e.to_string()))
}
