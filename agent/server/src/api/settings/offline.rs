//! Serves the operations that read settings from a backup file, without a running agent.

use std::path::Path;

use peerage_api::cluster_backups::BackupContents;
use peerage_api::settings::{GetDocument, GetHistory, ListDocuments, StampedDocument};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation, Outline, is_sealed};
use peerage_crdt as replica;
use peerage_node::backup::Backup;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::failure::{backup_error, bad_name_error, bad_request, refused_error};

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
    let replica = &backup.replica;
    let roster = backup.roster.clone();
    if operation.path == ListDocuments::PATH {
        let ListDocuments { prefix, full, at } = parse_request(fields)?;
        if prefix.starts_with('@') {
            return Err(bad_name_error(&replica::NameError::Reserved));
        }
        if let Some(at) = at {
            // A relative time counts back from the backup's latest change.
            let latest = replica.changes().map(|change| change.at.wall_ms()).max().unwrap_or(0);
            return to_json(&super::documents_at(replica, &roster, &prefix, at.ms(latest), latest));
        }
        let look = super::snapshot_documents(replica, &prefix);
        return to_json(&super::snapshot_to_list(look, roster, full).all());
    }
    if operation.path == GetHistory::PATH {
        let GetHistory { path: named } = parse_request(fields)?;
        let path = replica::Path::setting(&named).map_err(|e| bad_name_error(&e))?;
        return to_json(&super::document_history(replica, roster, &path, &named)?.all());
    }
    if operation.path == GetDocument::PATH && operation.method.is_read_only() {
        let get: GetDocument = parse_request(fields)?;
        if get.reveal && !backup.has_secrets() {
            let message =
                "the secrets in this backup are encrypted, and it contains no key to decrypt them";
            return Err(refused_error(message));
        }
        let path = replica::Path::setting(&get.path).map_err(|e| bad_name_error(&e))?;
        let reveal = get.reveal;
        let get = GetDocument { reveal: false, ..get };
        let mut document = super::document_to_api(replica, roster, path.clone(), get)?.make();
        if reveal {
            reveal_secrets(&backup, &path, &mut document);
        }
        return to_json(&document);
    }
    Err(bad_request("this request is not supported for a backup")
        .hint("use `settings list`, `get` or `history` to read a backup"))
}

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
