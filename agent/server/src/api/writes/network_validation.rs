//! Rejects writes that would make network documents conflict.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::{ApiError, ApiResult};
use peerage_crdt::{Path, Replica};
use peerage_network::{Documents, SECTION, find_conflicts};
use serde_json::Value;

use crate::api::VisibilityFilter;
use crate::api::failure::bad_request;

/// Checks the fields that documents have `after` a write; empty fields mean a removal. Existing
/// conflicts are tolerated, so that stored documents can still be changed.
pub(super) fn check_network(
    replica: &Replica,
    after: &BTreeMap<Path, BTreeMap<String, Value>>,
    visibility: &VisibilityFilter,
) -> ApiResult<()> {
    let written = Documents::from_iter(
        after.iter().filter_map(|(path, fields)| Some((network_id(path)?, fields.clone()))),
    );
    if written.is_empty() {
        return Ok(());
    }

    let mut documents =
        Documents::from_iter(replica.documents(SECTION).filter_map(|(path, document)| {
            let fields =
                document.fields().map(|(field, value, _)| (field.to_string(), value.clone()));
            Some((network_id(path)?, fields.collect()))
        }));
    let known = BTreeSet::from_iter(find_conflicts(&documents));
    documents.extend(written.clone());
    documents.retain(|_, fields| !fields.is_empty());
    let new = find_conflicts(&documents).into_iter().filter(|conflict| !known.contains(conflict));
    // Prefer a conflict in a written document: `false` sorts first.
    let Some(conflict) = new.min_by_key(|conflict| !written.contains_key(&conflict.document))
    else {
        return Ok(());
    };

    let paths = [Some(&conflict.document), conflict.other.as_ref()];
    let paths = Vec::from_iter(paths.into_iter().flatten().map(|id| format!("{SECTION}{id}")));
    let is_visible = paths.iter().all(|path| visibility.can_read(path));
    let message = if is_visible {
        format!("{}: {conflict}", paths[0])
    } else {
        "this conflicts with a network setting that you may not read".to_owned()
    };
    let error = bad_request(message).hint("`peerage guide network` has the rules");
    if is_visible && written.contains_key(&conflict.document) {
        return Err(ApiError { field: conflict.field, ..error });
    }
    Err(error)
}

fn network_id(path: &Path) -> Option<String> {
    path.as_str().strip_prefix(SECTION).map(str::to_owned)
}
