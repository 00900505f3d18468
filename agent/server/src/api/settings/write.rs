//! Handlers that set, remove and revert one document.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::settings::{RemoveDocument, Revert, SetFields, WriteOutcome};
use peerage_apply::HostUnderlay;
use peerage_crdt as replica;
use peerage_crdt::{Path, TrialMode};
use peerage_node::node::Node;

use super::read::fields_as_of;
use super::template_syntax::check_templates;
use super::{parse_fields, parse_trial_duration};
use crate::api::failure::{bad_request, parse_field, parse_path, read_replica, require_membership};
use crate::api::writes::commit::{commit_and_wait, single_write_outcome};
use crate::api::writes::network_records::with_network_records;
use crate::api::writes::validation;
use crate::api::writes::write_options::WriteOptions;
use crate::api::{Agent, Serve};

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
        crate::api::rights::authorize_operation(&self.sign_in.rights().policy(), caller, &request)?;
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
