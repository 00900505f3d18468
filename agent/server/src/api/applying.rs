//! Writes many documents at once, as one commit.

use std::collections::BTreeSet;

use peerage_api::apply::{Applied, ApplyDocuments, PlannedChange};
use peerage_api::settings::{Document, WrittenChange};
use peerage_api::{ApiError, Operation as _, WaitOutcome};
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::is_epoch;
use peerage_crdt::{Edit, Path, Replica, SignedChange, Written};
use peerage_model::access::{Caller, Policy, Resource};
use peerage_node::node::Node;
use peerage_node::replica::{Edits, Views, WriteFailure};

use super::failure::{bad_name, member, not_written};
use super::fitting::{self, Manner};
use super::{Agent, Answer, Serve, admit, secrets, settings};

impl Serve<ApplyDocuments> for Agent {
    async fn serve(&self, caller: &Caller, request: ApplyDocuments) -> Answer<Applied> {
        apply(&self.node, self.sign_in.rights().policy(), caller, request).await
    }
}

async fn apply(
    node: &Node,
    policy: Policy,
    caller: &Caller,
    request: ApplyDocuments,
) -> Answer<Applied> {
    let ApplyDocuments { documents, prune, dry_run, wait, timeout } = request;
    let wanted = documents.into_iter().map(wanted).collect::<Answer<Edits>>()?;
    // An empty path would mean all documents.
    let prune = prune.map(|path| Path::setting(path.trim_end_matches('/'))).transpose();
    let prune = prune.map_err(|e| bad_name(&e))?;
    let by = caller.clone();
    let mut changes = Vec::new();
    let (done, wait) = match dry_run {
        false => {
            let decide = move |replica: &Replica, views: &Views| {
                let policy = settings::by_now(policy, views);
                let edits = with_pruned(wanted, prune, replica, &policy, &by)?;
                let sees = |path: &Path| settings::may_read(&policy, &by, path);
                let knows = |path: &Path| secrets::may_see(&policy, &by, path);
                fitting::fitted(
                    replica,
                    edits,
                    Manner { sees: &sees, knows: &knows, ..Manner::plain(&views.roster) },
                )
            };
            let (written, wait) = settings::transact(node, caller, wait, timeout, decide).await?;
            let done = written.into_iter().map(|Written { path, change, .. }| Done {
                path,
                changed: change.is_some(),
                removed: change.is_some_and(|change| change.remove),
            });
            (done.collect(), wait)
        }
        true => {
            let membership = member(node)?;
            let (actor, now) = (caller.actor(), node.now());
            let look = membership.replica.read(move |replica| {
                let edits = with_pruned(wanted, prune, replica, &policy, &by)?;
                let sees = |path: &Path| settings::may_read(&policy, &by, path);
                let knows = |path: &Path| secrets::may_see(&policy, &by, path);
                let manner = Manner { sees: &sees, knows: &knows, ..Manner::plain(&policy.roster) };
                let mut edits = fitting::fitted(replica, edits, manner)?;
                edits.retain(|(path, _)| !is_epoch(path));
                let would = |(path, edit): &(Path, Edit)| Done {
                    path: path.clone(),
                    changed: false,
                    removed: edit.remove,
                };
                let mut done: Vec<Done> = edits.iter().map(would).collect();
                let would = replica.would_write(edits, &actor, now);
                let would = would.map_err(|rule| not_written(WriteFailure::Rule(rule)))?;
                done.iter_mut()
                    .zip(&would)
                    .for_each(|(done, would)| done.changed = would.is_some());
                let planned = |change: &SignedChange| planned(replica, change, &policy.roster);
                let changes: Vec<_> = would.iter().flatten().map(planned).collect();
                Ok::<_, ApiError>((done, changes))
            });
            let (done, planned) = look.await.map_err(not_written)??;
            changes = planned;
            (done, settings::here_alone(&membership.roster(), wait))
        }
    };
    Ok(Applied { changes, ..applied(done, dry_run, wait) })
}

/// What became of a document.
struct Done {
    path: Path,
    changed: bool,
    /// Whether the change took it away.
    removed: bool,
}

fn applied(done: Vec<Done>, dry_run: bool, wait: WaitOutcome) -> Applied {
    let changes = || done.iter().filter(|done| done.changed);
    let removed = changes().filter(|done| done.removed).count();
    Applied {
        changed: changes().count() - removed,
        unchanged: done.len() - changes().count(),
        removed,
        paths: changes().map(|done| done.path.to_string()).collect(),
        changes: Vec::new(),
        dry_run,
        wait,
    }
}

/// What a change that is not written would do.
fn planned(replica: &Replica, change: &SignedChange, roster: &Roster) -> PlannedChange {
    let WrittenChange { set, unset, removed } = settings::written_change(change, roster);
    let now = replica.document(&change.path).map(settings::says).unwrap_or_default();
    let mut was = settings::fields_of(&now, roster);
    was.retain(|field, _| removed || set.contains_key(field) || unset.contains(field));
    PlannedChange { path: change.path.to_string(), set, unset, removed, was }
}

/// The edit that makes a document say what is given.
fn wanted(document: Document) -> Answer<(Path, Edit)> {
    let path = Path::setting(&document.path).map_err(|e| bad_name(&e))?;
    let set = settings::named(document.fields)
        .map_err(|error| ApiError { message: format!("{path}: {}", error.message), ..error })?;
    Ok((path, Edit { set, ..Edit::default() }))
}

/// The edits, and removals of the documents that lie at or below the path and are not among the
/// edits. The caller must have the right to remove each of them.
fn with_pruned(
    mut edits: Edits,
    prune: Option<Path>,
    replica: &Replica,
    policy: &Policy,
    caller: &Caller,
) -> Answer<Edits> {
    let Some(prune) = prune else { return Ok(edits) };
    let named: BTreeSet<&Path> = edits.iter().map(|(path, _)| path).collect();
    let there = replica.documents(prune.as_str()).map(|(path, _)| path);
    let gone = there.filter(|path| path.is_at_or_below(&prune) && !named.contains(*path));
    let removal = |path: &Path| (path.clone(), Edit { remove: true, ..Edit::default() });
    let removals: Edits = gone.map(removal).collect();
    for (path, _) in &removals {
        let right = ApplyDocuments::VERB.on(Resource::Setting(path.as_str()));
        admit(policy, caller, right)?;
    }
    edits.extend(removals);
    Ok(edits)
}
