//! The `settings history --by` and `settings revert --by` commands, which list and revert the
//! changes made by one node.

use peerage_api::settings::audit::{
    AuditEntry, AuditEntryKind, ListAuditEntries, LostField, NodeRevertOutcome, RevertNodeChanges,
    RevertedDocument,
};
use peerage_api::{ApiError, ErrorCode};

use super::{CliResult, Client, Console, check_replication_reached, lag};
use crate::output::table::Table;
use crate::output::text::{describe_change, format_count, or_unknown, to_single_line};

pub(super) async fn list_audit_entries(
    request: ListAuditEntries,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let entries = console.with_progress("asking", client.call(&request)).await?;
    if console.wants_json() {
        return console.print_json(&entries);
    }
    if entries.is_empty() {
        console.print_info(format_args!("no changes signed by {} are stored", request.node));
        return Ok(());
    }
    console.print_table(&audit_table(&entries))?;
    console.print_info(format_args!(
        "to revert its changes to the settings: peerage settings revert --by {} --since TIME",
        request.node
    ));
    Ok(())
}

fn audit_table(entries: &[AuditEntry]) -> Table {
    let mut table = Table::new(&["AT", "ACTOR", "CURRENT", "CHANGE", "REVERT WITH"]);
    for entry in entries {
        let AuditEntry { change, path, .. } = entry;
        let description = match entry.kind {
            AuditEntryKind::Settings => {
                let wrote = describe_change(&change.set, &change.unset, change.removed);
                format!("{path}: {wrote}")
            }
            _ => entry.message.clone(),
        };
        let is_current = if entry.current { "yes" } else { "no" };
        let command = or_unknown(entry.command.as_deref());
        table.add_row([&*entry.at, &entry.actor, is_current, &description, command]);
    }
    table
}

pub(super) async fn revert_node_changes(
    request: &RevertNodeChanges,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let outcome = lag::with_replication_progress(client.call(request), client, console).await?;
    if console.wants_json() {
        console.print_json(&outcome)?;
    } else {
        for line in revert_report_lines(&outcome) {
            console.print_info(to_single_line(&line));
        }
    }
    if outcome.dry_run {
        return Ok(());
    }
    super::approve::warn_of_all_pending_approvals(client, console).await;
    check_replication_reached("the revert", &outcome.wait)?;
    match outcome.lost.len() {
        0 => Ok(()),
        lost => {
            let lost = format_count(lost as u64, "field");
            let message = format!("{lost} could not be reverted: see above");
            let hint = "set them by hand: `peerage settings set PATH FIELD=VALUE`";
            Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into())
        }
    }
}

/// Describes the revert of one document in one line.
pub(super) fn describe_revert(RevertedDocument { path, set, unset }: &RevertedDocument) -> String {
    let restored = (!set.is_empty()).then(|| format!("{} restored", set.join(", ")));
    let removed = (!unset.is_empty()).then(|| format!("{} unset", unset.join(", ")));
    let parts: Vec<_> = restored.into_iter().chain(removed).collect();
    format!("{path}: {}", parts.join("; "))
}

/// Formats the result of `settings revert --by`: one line per affected document, field, invitation
/// or member, then a summary.
fn revert_report_lines(outcome: &NodeRevertOutcome) -> Vec<String> {
    let NodeRevertOutcome { node, documents, lost, invites, members, commits, dry_run, .. } =
        outcome;
    let name = &node.name;
    let mut lines = Vec::new();
    lines.extend(documents.iter().map(describe_revert));
    for LostField { path, field } in lost {
        lines.push(format!(
            "{path}: {field} stays as {name} wrote it: the previous value is no longer stored"
        ));
    }
    for id in invites {
        lines.push(format!("invitation {id}: revoked"));
    }
    for member in members {
        lines.push(format!(
            "{name} admitted {member}, which is still a member: peerage node remove {member}"
        ));
    }
    let all = format_count(documents.len() as u64, "document");
    lines.push(match (dry_run, commits) {
        (true, _) => format!("{all} would be reverted; nothing was written"),
        (false, 0 | 1) => format!("{all} reverted"),
        (false, commits) => format!("{all} reverted, in {commits} commits"),
    });
    lines
}

#[cfg(test)]
mod tests {
    use peerage_api::{Named, WaitOutcome};
    use serde_json::json;

    use super::*;

    #[test]
    fn report_lists_reverted_and_unreverted_items() {
        let wait: WaitOutcome = serde_json::from_value(json!({
            "wanted": "local", "reached": 1, "of": 3, "met": true, "missing": [], "reasons": []
        }))
        .unwrap();
        let outcome = NodeRevertOutcome {
            node: Named { name: "pve-3".into(), id: "00".into() },
            documents: vec![RevertedDocument {
                path: "dns/lan".into(),
                set: vec!["server".into()],
                unset: vec!["mirror".into(), "port".into()],
            }],
            lost: vec![LostField { path: "dns/lan".into(), field: "zone".into() }],
            invites: vec!["0badcafe".into()],
            members: vec!["pve-9".into()],
            commits: 1,
            dry_run: false,
            wait,
        };
        let expected = [
            "dns/lan: server restored; mirror, port unset",
            "dns/lan: zone stays as pve-3 wrote it: the previous value is no longer stored",
            "invitation 0badcafe: revoked",
            "pve-3 admitted pve-9, which is still a member: peerage node remove pve-9",
            "1 document reverted",
        ];
        assert_eq!(revert_report_lines(&outcome), expected);
    }
}
