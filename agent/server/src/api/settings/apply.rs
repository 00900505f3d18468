//! Writes many documents at once, as one commit.

use std::collections::BTreeSet;

use peerage_access_proto::Caller;
use peerage_api::settings::apply::{Applied, ApplyDocuments, PlannedChange};
use peerage_api::settings::{Document, WrittenChange};
use peerage_api::{ApiError, ApiResult, Wait, WaitOutcome};
use peerage_apply::HostUnderlay;
use peerage_crdt::{Edit, EditOutcome, Path, Replica, SignedChange};
use peerage_node::node::Node;
use peerage_node::replica::{Edits, WriteFailure};
use peerage_types::sealing::is_sealed;

use super::snapshot::{snapshot_document, snapshot_to_fields};
use super::template_syntax::check_templates;
use crate::api::failure::{parse_path, read_replica, require_membership};
use crate::api::writes::commit::commit_and_wait;
use crate::api::writes::network_records::with_network_records;
use crate::api::writes::write_options::WriteOptions;
use crate::api::writes::{commit, validation};
use crate::api::{Agent, Serve, VisibilityFilter};

impl Serve<ApplyDocuments> for Agent {
    async fn serve(&self, caller: &Caller, request: ApplyDocuments) -> ApiResult<Applied> {
        apply_documents(&self.node, &self.visibility_filter(caller), request).await
    }
}

async fn apply_documents(
    node: &Node,
    visibility: &VisibilityFilter,
    request: ApplyDocuments,
) -> ApiResult<Applied> {
    let ApplyDocuments { documents, prune, prune_fields, dry_run, wait, timeout } = request;
    let wanted = documents.into_iter().map(document_edit).collect::<ApiResult<Edits>>()?;
    check_templates(node, Vec::from_iter(wanted.iter().map(|(path, edit)| (path, edit)))).await?;
    let prune_fields = parse_prefix(prune_fields.or_else(|| prune.clone()))?;
    let prune = parse_prefix(prune)?;
    let plan_edits = move |replica: &Replica, visibility: &VisibilityFilter| {
        let wanted = with_pruned_fields(wanted, prune_fields, replica, visibility);
        let edits = with_prune_removals(wanted, prune, replica, visibility)?;
        let options = WriteOptions { dry_run, ..WriteOptions::new(visibility) };
        validation::prepare_edits(replica, edits, options)
    };
    if dry_run {
        return preview_edits(node, visibility, wait, plan_edits).await;
    }

    let underlay = HostUnderlay(require_membership(node)?);
    let commit =
        commit_and_wait(node, visibility, wait, timeout, move |replica, views, visibility| {
            Ok(with_network_records(plan_edits(replica, visibility)?, replica, views, &underlay))
        });
    let committed = commit.await?;
    let outcomes =
        committed.written.into_iter().map(|EditOutcome { path, change, .. }| DocumentOutcome {
            path,
            changed: change.is_some(),
            removed: change.is_some_and(|change| change.remove),
        });
    Ok(summarize_outcomes(outcomes.collect(), committed.wait, visibility))
}

/// Reports what the edits would change, without writing them.
async fn preview_edits(
    node: &Node,
    visibility: &VisibilityFilter,
    wait: Wait,
    plan_edits: impl FnOnce(&Replica, &VisibilityFilter) -> ApiResult<Edits> + Send + 'static,
) -> ApiResult<Applied> {
    let membership = require_membership(node)?;
    let now = node.now();
    let viewer = visibility.clone();
    let preview = read_replica(&membership, move |replica| {
        let mut edits = plan_edits(replica, &viewer)?;
        edits.retain(|(path, _)| !path.is_reserved());
        let mut outcomes = Vec::from_iter(edits.iter().map(|(path, edit)| DocumentOutcome {
            path: path.clone(),
            changed: false,
            removed: edit.remove,
        }));
        let changes = replica
            .would_write(edits, &viewer.caller.actor(), now)
            .map_err(|rule| viewer.redacted_write_error(WriteFailure::Rule(rule)))?;
        for (outcome, change) in outcomes.iter_mut().zip(&changes) {
            outcome.changed = change.is_some();
        }
        let planned =
            changes.iter().flatten().map(|change| planned_change(replica, change, &viewer));
        Ok::<_, ApiError>((outcomes, Vec::from_iter(planned)))
    });
    let (outcomes, changes) = preview.await??;
    let wait = commit::local_only_wait_outcome(&membership.roster(), wait);
    Ok(Applied { changes, dry_run: true, ..summarize_outcomes(outcomes, wait, visibility) })
}

/// Returns the path to report for a changed document. The path of a pruned document is redacted if
/// the caller is not allowed to see it, because it did not come from the request.
fn reported_path(path: &Path, is_pruned: bool, visibility: &VisibilityFilter) -> String {
    if is_pruned { visibility.redact_path(path.as_str()) } else { path.as_str() }.to_owned()
}

/// The outcome for one document.
struct DocumentOutcome {
    path: Path,
    changed: bool,
    /// Whether the document was removed.
    removed: bool,
}

fn summarize_outcomes(
    outcomes: Vec<DocumentOutcome>,
    wait: WaitOutcome,
    visibility: &VisibilityFilter,
) -> Applied {
    let changes = Vec::from_iter(outcomes.iter().filter(|outcome| outcome.changed));
    let removed = changes.iter().filter(|outcome| outcome.removed).count();
    let paths =
        changes.iter().map(|outcome| reported_path(&outcome.path, outcome.removed, visibility));
    Applied {
        changed: changes.len() - removed,
        unchanged: outcomes.len() - changes.len(),
        removed,
        paths: paths.collect(),
        changes: Vec::new(),
        dry_run: false,
        wait,
    }
}

/// Describes the effect of a dry-run change.
fn planned_change(
    replica: &Replica,
    change: &SignedChange,
    visibility: &VisibilityFilter,
) -> PlannedChange {
    let roster = &visibility.policy.roster;
    let WrittenChange { set, unset, removed } = super::written_change_to_api(change, roster);
    let readable =
        replica.document(&change.path).filter(|_| visibility.can_read(change.path.as_str()));
    let current = readable.map(snapshot_document).unwrap_or_default();
    let mut was = snapshot_to_fields(&current, roster);
    was.retain(|field, _| removed || set.contains_key(field) || unset.contains(field));
    PlannedChange {
        path: reported_path(&change.path, removed, visibility),
        set,
        unset,
        removed,
        was,
    }
}

/// Returns the edit that sets a document's fields to the given ones.
fn document_edit(document: Document) -> ApiResult<(Path, Edit)> {
    let path = parse_path(&document.path)?;
    let set =
        super::parse_fields(document.fields).map_err(|error| error.in_document(path.as_str()))?;
    Ok((path, Edit { set, ..Edit::default() }))
}

/// Parses the path below which to prune. It rejects an empty one, which would prune all documents.
fn parse_prefix(path: Option<String>) -> ApiResult<Option<Path>> {
    path.map(|path| parse_path(path.trim_end_matches('/'))).transpose()
}

/// Unsets the fields that `edits` lack in their documents at or below `prefix`. Secrets stay, because
/// people keep them out of such files.
fn with_pruned_fields(
    mut edits: Edits,
    prefix: Option<Path>,
    replica: &Replica,
    visibility: &VisibilityFilter,
) -> Edits {
    let Some(prefix) = prefix else { return edits };
    for (path, edit) in &mut edits {
        let Some(document) = replica.document(path) else { continue };
        if edit.set.is_empty() || !path.is_at_or_below(&prefix) {
            continue;
        }
        let kept =
            validation::normalize_edit(replica, path, edit.clone(), &visibility.policy.roster);
        for (field, value, _) in document.fields() {
            if !kept.set.contains_key(field) && !is_sealed(value) {
                edit.unset.insert(field.clone());
            }
        }
    }
    edits
}

/// Adds a removal for each document at or below `prune` that `edits` does not mention. The caller
/// needs the privilege to remove each of them.
fn with_prune_removals(
    mut edits: Edits,
    prune: Option<Path>,
    replica: &Replica,
    visibility: &VisibilityFilter,
) -> ApiResult<Edits> {
    let Some(prune) = prune else { return Ok(edits) };
    let listed: BTreeSet<Path> = edits.iter().map(|(path, _)| path.clone()).collect();
    for (path, _) in replica.documents(prune.as_str()) {
        if path.is_at_or_below(&prune) && !listed.contains(path) {
            visibility.authorize_indirect_write(path)?;
            edits.push((path.clone(), Edit { remove: true, ..Edit::default() }));
        }
    }
    Ok(edits)
}
