//! Reads and writes the settings documents for certificates, on behalf of callers with `cert.*`
//! privileges.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_access_proto::Caller;
use peerage_api::certs::Dropped;
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ApiResult, ErrorCode, is_sealed};
use peerage_certs::CertContext;
use peerage_crdt::{Edit, Path, Replica};
use peerage_node::replica::{Edits, Views};
use peerage_settings::{Section, TYPE};

use crate::api::failure::{
    bad_request, parse_field, parse_path, read_replica, require_membership, standalone_error,
};
use crate::api::settings::snapshot::{snapshot_document, snapshot_to_fields};
use crate::api::writes::validation::prepare_edits;
use crate::api::writes::write_options::{RevertScope, WriteOptions};
use crate::api::{Agent, settings};

impl Agent {
    pub(super) fn cert_context(&self) -> ApiResult<Arc<CertContext>> {
        require_membership(&self.node)?;
        self.certs.context().ok_or_else(standalone_error)
    }

    /// Returns the documents below `prefix` without their secrets, keyed by the last path segment.
    pub(super) async fn documents_without_secrets(
        &self,
        prefix: String,
    ) -> ApiResult<BTreeMap<String, Fields>> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        read_replica(&membership, move |replica| {
            let documents = replica.documents(&prefix).filter_map(|(path, document)| {
                let mut fields = snapshot_to_fields(&snapshot_document(document), &roster);
                fields.retain(|_, value| !is_sealed(value));
                Some((Section::of(path.as_str())?.id_in(path.as_str())?.to_owned(), fields))
            });
            documents.collect()
        })
        .await
    }

    /// Validates the edits that `decide` returns against the settings schema and writes them as one
    /// commit.
    pub(super) async fn commit_cert_edits(
        &self,
        caller: &Caller,
        decide: impl FnOnce(&Replica, &Views) -> ApiResult<Edits> + Send + 'static,
    ) -> ApiResult<()> {
        self.commit_locally(caller, move |replica, views, visibility| {
            // Relax validation so that the `type` field of a certificate or plugin, which is
            // normally immutable, can be changed.
            let options =
                WriteOptions { revert: RevertScope::OneField, ..WriteOptions::new(visibility) };
            prepare_edits(replica, decide(replica, views)?, options)
        })
        .await
    }

    /// Removes a document that nothing refers to.
    pub(super) async fn remove_document(
        &self,
        caller: &Caller,
        root: &str,
        name: String,
    ) -> ApiResult<Dropped> {
        let path = document_path(root, &name)?;
        let missing = not_found_error(root, &name);
        self.commit_cert_edits(caller, move |replica, _| {
            replica.document(&path).filter(|document| document.exists()).ok_or(missing)?;
            Ok(vec![(path, Edit { remove: true, ..Edit::default() })])
        })
        .await?;
        Ok(Dropped { name })
    }
}

/// Validates `name` and returns the path of that document in the section `root`.
pub(super) fn document_path(root: &str, name: &str) -> ApiResult<Path> {
    if let Some(form) =
        Section::of(root).and_then(|section| section.id).filter(|form| !form.fits(name))
    {
        return Err(bad_request(format!("{name:.80} is not a valid name: use {}", form.expected)));
    }
    parse_path(&format!("{root}{name}"))
}

/// Converts a JSON object to an edit. Members that are `null` are unset.
pub(super) fn json_to_edit(object: serde_json::Value) -> ApiResult<Edit> {
    let fields: Fields = serde_json::from_value(object).unwrap_or_default();
    let (unset, set): (BTreeMap<_, _>, _) =
        settings::parse_fields(fields)?.into_iter().partition(|(_, value)| value.is_null());
    Ok(Edit { set, unset: unset.into_keys().collect(), ..Edit::default() })
}

/// Builds an edit that sets and unsets fields. If the type changes, it also unsets the fields of
/// the old type.
pub(super) fn build_edit(
    replica: &Replica,
    path: &Path,
    set: Fields,
    unset: &[String],
) -> ApiResult<Edit> {
    let unset = unset.iter().map(|name| parse_field(name));
    let set = settings::parse_fields(set)?;
    let unset = unset.collect::<ApiResult<_>>()?;
    let mut edit = Edit { set, unset, ..Edit::default() };
    if let (Some(section), Some(document)) = (Section::of(path.as_str()), replica.document(path))
        && let Some(new_type) = edit.set.get(TYPE).and_then(|name| section.of_type(name.as_str()?))
    {
        let foreign = document.fields().map(|(field, ..)| field).filter(|field| {
            section.rule(field.as_str()).is_some()
                && section.rules(Some(new_type)).all(|rule| rule.name != field.as_str())
        });
        edit.unset.extend(foreign.cloned());
    }
    Ok(edit)
}

pub(super) fn not_found_error(root: &str, name: &str) -> ApiError {
    // The section `acme/accounts/` has the command `acme account`.
    let command = root.trim_end_matches("s/").replace('/', " ");
    ApiError::new(ErrorCode::NotFound, format!("there is no {root}{name:.80}"))
        .hint(format!("`peerage {command} list` shows the valid names"))
}
