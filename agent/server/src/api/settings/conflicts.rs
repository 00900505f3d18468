//! Handlers that list and resolve conflicts: concurrent edits of the same field.

use peerage_access_proto::Caller;
use peerage_api::settings::{
    Conflict, Edit, ListConflicts, LosingEdit, SettleConflict, WriteOutcome,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt as replica;
use peerage_crdt::{Field, SignedChange};
use peerage_host::clock::rfc3339;
use peerage_node::node::Node;
use peerage_types::id::NodeId;
use serde_json::Value;

use super::template_syntax::check_templates;
use super::written_change_to_api;
use crate::api::failure::{
    bad_request, parse_field, parse_path, refused_error, write_error_to_api,
};
use crate::api::writes::commit::{commit_and_wait, single_write_outcome};
use crate::api::writes::validation;
use crate::api::writes::write_options::{RevertScope, WriteOptions};
use crate::api::{Agent, Lazy, List, Serve, VisibilityFilter};

impl Serve<SettleConflict> for Agent {
    async fn serve(&self, caller: &Caller, request: SettleConflict) -> ApiResult<WriteOutcome> {
        resolve_conflict(&self.node, &self.visibility_filter(caller), request).await
    }
}

async fn resolve_conflict(
    node: &Node,
    visibility: &VisibilityFilter,
    request: SettleConflict,
) -> ApiResult<WriteOutcome> {
    let SettleConflict { path, field, take, value, wait, timeout } = request;
    let at = parse_path(&path)?;
    let field = parse_field(&field)?;
    let me = node.id();
    let value_edit = replica::Edit {
        set: value.iter().map(|value| (field.clone(), value.clone())).collect(),
        ..replica::Edit::default()
    };
    check_templates(node, [(&at, &value_edit)]).await?;

    let commit = commit_and_wait(node, visibility, wait, timeout, move |replica, _, visibility| {
        let conflicts = replica.document(&at).map(replica::Document::conflicts).unwrap_or_default();
        let conflict = conflicts.into_iter().find(|conflict| conflict.field == field);
        let conflict = conflict.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("{field} of {path} has no conflict"))
                .hint("`peerage settings conflicts` lists the unresolved conflicts")
        })?;
        let value = match (take, value) {
            (Some(take), None) => chosen_conflict_value(&conflict, &take, me)?,
            (None, Some(value)) => Some(value),
            _ => {
                let message = "specify either `take` or `value` to choose the field's value";
                return Err(bad_request(message));
            }
        };

        let mut edit = replica::Edit::default();
        match value {
            Some(value) => drop(edit.set.insert(field, value)),
            None => drop(edit.unset.insert(field)),
        }
        let options =
            WriteOptions { revert: RevertScope::OneField, ..WriteOptions::new(visibility) };
        validation::prepare_edits(replica, vec![(at, edit)], options)
    });
    single_write_outcome(commit.await?)
}

/// Returns the value of the conflicting edit that `take` selects (`mine`, `theirs` or a change's
/// stamp), or `None` if that edit unset the field.
fn chosen_conflict_value(
    conflict: &replica::Conflict,
    take: &str,
    me: NodeId,
) -> ApiResult<Option<Value>> {
    let sides = std::iter::once(&conflict.winner).chain(&conflict.losers);
    let mut matching = sides.clone().filter(|side| match take {
        "mine" => side.change.dot.writer.node == me,
        "theirs" => side.change.dot.writer.node != me,
        stamp => side.change.stamp().to_string() == stamp,
    });
    match (matching.next(), matching.next()) {
        (Some(side), None) => Ok(side.value.clone()),
        (first, _) => {
            let message = match (take, first) {
                ("mine", None) => {
                    "none of the conflicting values was written on this node".to_owned()
                }
                ("theirs", None) => "all conflicting values were written on this node".to_owned(),
                (_, None) => format!("none of the conflicting changes has the stamp {take:?}"),
                (_, Some(_)) => "this matches more than one of the conflicting values".to_owned(),
            };
            let stamps: Vec<_> = sides.map(|side| side.change.stamp().to_string()).collect();
            Err(refused_error(message)
                .hint(format!("specify the value, or one of these stamps: {}", stamps.join(", "))))
        }
    }
}

/// A snapshot of a conflict: the field and the competing changes, winner first.
type ConflictSnapshot = (Field, Vec<SignedChange>);

impl Serve<ListConflicts> for Agent {
    async fn serve(&self, _: &Caller, _: ListConflicts) -> ApiResult<List<Conflict>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let snapshot = membership.replica.read(move |replica| {
            let mut snapshot: Vec<ConflictSnapshot> = Vec::new();
            for conflict in replica.conflicts().flat_map(|(_, list)| list) {
                let sides = std::iter::once(conflict.winner).chain(conflict.losers);
                snapshot.push((conflict.field, sides.map(|side| side.change).collect()));
            }
            snapshot
        });
        let snapshot = snapshot.await.map_err(write_error_to_api)?;

        let sides_bytes: usize = snapshot.iter().map(|(_, sides)| size_of_val(&**sides)).sum();
        let held_bytes = size_of_val(&*snapshot) + sides_bytes;
        let conflicts = snapshot.into_iter().map(move |(field, sides)| {
            let roster = roster.clone();
            // A losing value is in the response twice: in its edit, and in its whole change.
            let bytes = sides.iter().map(|change| 2 * change.size_bytes()).sum();
            Lazy::new(bytes, move || Conflict {
                path: sides[0].path.to_string(),
                winner: edit_to_api(&sides[0], &field, &roster),
                losers: sides[1..]
                    .iter()
                    .map(|change| LosingEdit {
                        edit: edit_to_api(change, &field, &roster),
                        change: written_change_to_api(change, &roster),
                    })
                    .collect(),
                field: field.to_string(),
            })
        });
        Ok(List::new(held_bytes, conflicts))
    }
}

/// Describes how a change sets a field. The value is `None` if the change unsets it.
fn edit_to_api(change: &SignedChange, field: &Field, roster: &Roster) -> Edit {
    Edit {
        stamp: change.stamp().to_string(),
        value: change
            .set
            .get(field)
            .map(|v| peerage_settings::display_value(&change.path, field, v, roster)),
        writer: roster.name_of(&change.dot.writer.node),
        actor: change.actor.who.clone(),
        at: rfc3339(change.at.wall_ms()),
    }
}
