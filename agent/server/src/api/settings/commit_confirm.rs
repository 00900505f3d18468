//! Confirmed commits: a trial change is rolled back unless it is confirmed in time.

use std::collections::BTreeSet;

use peerage_access_proto::Caller;
use peerage_api::settings::commit_confirm::ConfirmTrial;
use peerage_api::settings::{Fields, WriteOutcome, WrittenChange};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_crdt as replica;
use peerage_crdt::{Field, SignedChange};

use crate::api::failure::parse_path;
use crate::api::writes::commit::{commit_and_wait, single_write_outcome};
use crate::api::writes::secrets;
use crate::api::writes::write_options::WriteOptions;
use crate::api::{Agent, Serve};

impl Serve<ConfirmTrial> for Agent {
    async fn serve(&self, caller: &Caller, request: ConfirmTrial) -> ApiResult<WriteOutcome> {
        let node = &self.node;
        let visibility = &self.visibility_filter(caller);
        let ConfirmTrial { path: named, if_match, wait, timeout } = request;
        let path = parse_path(&named)?;
        let commit =
            commit_and_wait(node, visibility, wait, timeout, move |replica, _, visibility| {
                let fields = replica
                    .document(&path)
                    .map(replica::Document::confirmation_values)
                    .unwrap_or_default();
                if fields.is_empty() {
                    let message = format!("{named} has no trial in progress");
                    return Err(ApiError::new(ErrorCode::NotFound, message).hint(format!(
                        "`peerage settings history {named}` shows its earlier changes, also \
                     those of `settings try`"
                    )));
                }
                // Write the trial's values permanently. They need no validation here, because they were
                // validated when the trial started.
                let mut edit = replica::Edit { if_tag: if_match, ..replica::Edit::default() };
                for (field, value) in fields {
                    match value {
                        Some(value) => drop(edit.set.insert(field, value)),
                        None => drop(edit.unset.insert(field)),
                    }
                }
                secrets::encrypt_secrets(replica, vec![(path, edit)], WriteOptions::new(visibility))
            });
        single_write_outcome(commit.await?)
    }
}

/// Returns the current values of the fields that a trial change touched. They can differ from the
/// trial's values if it has expired or been overwritten.
pub(super) fn current_trial_fields(
    change: &SignedChange,
    current_fields: Option<&Fields>,
) -> WrittenChange {
    let touched: BTreeSet<String> = change.touched_fields().map(Field::to_string).collect();
    let current_fields =
        current_fields.into_iter().flatten().filter(|(field, _)| touched.contains(*field));
    let set: Fields = current_fields.map(|(field, value)| (field.clone(), value.clone())).collect();
    let unset = touched.into_iter().filter(|field| !set.contains_key(field)).collect();
    WrittenChange { set, unset, removed: false }
}
