//! Writes many documents at once, as one commit.

use std::collections::BTreeSet;

use peerage_api::apply::{Applied, ApplyDocuments, PlannedChange};
use peerage_api::settings::{Document, WrittenChange};
use peerage_api::{ApiError, WaitOutcome};
use peerage_crdt::{Edit, EditOutcome, Path, Replica, SignedChange};
use peerage_model::access::Caller;
use peerage_node::node::Node;
use peerage_node::replica::{Edits, Views, WriteFailure};

use super::failure::{bad_name, require_membership, write_error};
use super::write_options::WriteOptions;
use super::{Agent, ApiResult, Serve, VisibilityFilter, commit, settings, validation};

impl Serve<ApplyDocuments> for Agent {
    async fn serve(&self, caller: &Caller, request: ApplyDocuments) -> ApiResult<Applied> {
        apply(&self.node, &self.visibility(caller), request).await
    }
}

async fn apply(
    node: &Node,
    sight: &VisibilityFilter,
    request: ApplyDocuments,
) -> ApiResult<Applied> {
    let ApplyDocuments { documents, prune, dry_run, wait, timeout } = request;
    let wanted = documents.into_iter().map(document_edit).collect::<ApiResult<Edits>>()?;
    // Parsing rejects an empty path, which would otherwise prune all documents.
    let prune = prune.map(|path| Path::setting(path.trim_end_matches('/'))).transpose();
    let prune = prune.map_err(|e| bad_name(&e))?;
    let edits = move |replica: &Replica, sight: &VisibilityFilter| {
        let edits = with_pruned(wanted, prune, replica, sight)?;
        validation::prepare_edits(replica, edits, WriteOptions::new(sight))
    };
    if !dry_run {
        let decide =
            move |replica: &Replica, _: &Views, sight: &VisibilityFilter| edits(replica, sight);
        let committed = commit::transact(node, sight, wait, timeout, decide).await?;
        let done =
            committed.written.into_iter().map(|EditOutcome { path, change, .. }| DocumentOutcome {
                path,
                changed: change.is_some(),
                removed: change.is_some_and(|change| change.remove),
            });
        return Ok(summarize(done.collect(), dry_run, committed.wait, sight));
    }
    let (membership, now, viewer) = (require_membership(node)?, node.now(), sight.clone());
    let look = membership.replica.read(move |replica| {
        let mut edits = edits(replica, &viewer)?;
        edits.retain(|(path, _)| !path.is_reserved());
        let would = |(path, edit): &(Path, Edit)| DocumentOutcome {
            path: path.clone(),
            changed: false,
            removed: edit.remove,
        };
        let mut done: Vec<DocumentOutcome> = edits.iter().map(would).collect();
        let would = replica.would_write(edits, &viewer.caller.actor(), now);
        let would = would.map_err(|rule| viewer.write_error(WriteFailure::Rule(rule)))?;
        done.iter_mut().zip(&would).for_each(|(done, would)| done.changed = would.is_some());
        let planned = |change: &SignedChange| planned_change(replica, change, &viewer);
        let changes: Vec<_> = would.iter().flatten().map(planned).collect();
        Ok::<_, ApiError>((done, changes))
    });
    let (done, changes) = look.await.map_err(write_error)??;
    let wait = commit::local_outcome(&membership.roster(), wait);
    Ok(Applied { changes, ..summarize(done, dry_run, wait, sight) })
}

/// Returns the path to report for a changed document. The path of a pruned document is redacted if
/// the caller is not allowed to see it, because it did not come from the request.
fn reported_path(path: &Path, is_pruned: bool, sight: &VisibilityFilter) -> String {
    if is_pruned { sight.redact_path(path.as_str()) } else { path.as_str() }.to_owned()
}

/// The outcome for one document.
struct DocumentOutcome {
    path: Path,
    changed: bool,
    /// Whether the document was removed.
    removed: bool,
}

fn summarize(
    done: Vec<DocumentOutcome>,
    dry_run: bool,
    wait: WaitOutcome,
    sight: &VisibilityFilter,
) -> Applied {
    let changes = || done.iter().filter(|done| done.changed);
    let removed = changes().filter(|done| done.removed).count();
    Applied {
        changed: changes().count() - removed,
        unchanged: done.len() - changes().count(),
        removed,
        paths: changes().map(|done| reported_path(&done.path, done.removed, sight)).collect(),
        changes: Vec::new(),
        dry_run,
        wait,
    }
}

/// Describes the effect of a dry-run change.
fn planned_change(
    replica: &Replica,
    change: &SignedChange,
    sight: &VisibilityFilter,
) -> PlannedChange {
    let roster = &sight.policy.roster;
    let WrittenChange { set, unset, removed } = settings::written_change(change, roster);
    let now = replica.document(&change.path).filter(|_| sight.can_read(change.path.as_str()));
    let now = now.map(settings::snapshot_document).unwrap_or_default();
    let mut was = settings::fields_of(&now, roster);
    was.retain(|field, _| removed || set.contains_key(field) || unset.contains(field));
    PlannedChange { path: reported_path(&change.path, removed, sight), set, unset, removed, was }
}

/// Returns the edit that sets a document's fields to the given ones.
fn document_edit(document: Document) -> ApiResult<(Path, Edit)> {
    let path = Path::setting(&document.path).map_err(|e| bad_name(&e))?;
    let set = settings::parse_fields(document.fields)
        .map_err(|error| ApiError { message: format!("{path}: {}", error.message), ..error })?;
    Ok((path, Edit { set, ..Edit::default() }))
}

/// Adds a removal for each document at or below `prune` that `edits` does not mention. The caller
/// needs the privilege to remove each of them.
fn with_pruned(
    mut edits: Edits,
    prune: Option<Path>,
    replica: &Replica,
    sight: &VisibilityFilter,
) -> ApiResult<Edits> {
    let Some(prune) = prune else { return Ok(edits) };
    let named: BTreeSet<&Path> = edits.iter().map(|(path, _)| path).collect();
    let there = replica.documents(prune.as_str()).map(|(path, _)| path);
    let gone = there.filter(|path| path.is_at_or_below(&prune) && !named.contains(*path));
    let removal = |path: &Path| (path.clone(), Edit { remove: true, ..Edit::default() });
    let removals: Edits = gone.map(removal).collect();
    removals.iter().try_for_each(|(path, _)| sight.admit_indirect_write(path))?;
    edits.extend(removals);
    Ok(edits)
}
