//! The `settings status` command, which shows whether a document is applied on each node, and
//! `settings test`, which sends a test message to a notification or metrics target.

use clap::Args;
use peerage_api::settings::GetDocument;
use peerage_api::settings::apply_status::{ListApplyStatus, NodeApplyStatus, TestTarget, Use};

use super::{CliResult, Client, Console, effect};
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, or_unknown};

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The document, such as storage/nas1
    path: String,
}

pub(super) async fn print_apply_status(
    args: StatusArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = ListApplyStatus { path: args.path };
    let statuses = console.with_progress("querying the nodes", client.call(&request)).await?;
    if console.wants_json() {
        console.print_json(&statuses)?;
    } else {
        console.print_table(&apply_status_table(&statuses))?;
    }
    console.print_info(summarize(&statuses));
    effect::warnings_of(&request.path, &statuses).iter().for_each(|warning| console.warn(warning));
    if let Ok(document) =
        client.call(&GetDocument { path: request.path, ..GetDocument::default() }).await
    {
        effect::warn_if_stored_only(&document.path, &document.fields, client, console).await;
    }
    Ok(())
}

/// Says on how many nodes the latest version of a document is in force. While it is not in force on
/// a node that uses it, the nodes that only store it are not counted, since they would hide that.
fn summarize(statuses: &[NodeApplyStatus]) -> String {
    let latest = statuses.iter().filter_map(|status| status.stamp.as_ref()).max();
    // Numbers of nodes. `current` includes those that only store the document; `applied` does not.
    let mut current = 0;
    let mut unused = 0;
    let mut applied = 0;
    let mut is_behind = false;
    for status in statuses {
        let is_current = status.answered && status.stamp.as_ref() == latest && status.is_in_force();
        let is_used = !status.uses.is_empty();
        current += usize::from(is_current);
        unused += usize::from(status.answered && !is_used);
        applied += usize::from(is_current && is_used);
        is_behind |= is_used && !is_current;
    }

    let total = statuses.len();
    if unused == 0 {
        return format!("applied on {current} of {total} nodes");
    }
    if !is_behind {
        return format!(
            "applied on {current} of {total} nodes; it is not used on {unused} of them"
        );
    }
    let others = total - unused;
    format!("applied on {applied} of {others} nodes; it is not used on {unused} more")
}

#[derive(Debug, Args)]
pub struct TestArgs {
    /// The path of the notification or metrics target, such as notify/ops or metrics/influx
    path: String,
}

pub(super) async fn test_target(
    args: TestArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    send_test(&TestTarget { path: args.path }, client, console).await
}

pub(super) async fn send_test(
    request: &TestTarget,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let tested = console.with_progress("sending", client.call(request)).await?;
    console.print_result(&tested, format!("{} sent a test to {}", tested.node, tested.path))
}

fn apply_status_table(statuses: &[NodeApplyStatus]) -> Table {
    let mut table = Table::new(&["NAME", "STORED", "APPLIED", "USED BY", "WHERE", "WHY"]);
    for status in statuses {
        let name = status.name.as_str();
        let stored = match (status.answered, &status.stamp) {
            (false, _) => UNKNOWN,
            (true, None) => "nothing",
            (true, Some(stamp)) => stamp,
        };
        if status.uses.is_empty() {
            let why = if status.answered { UNKNOWN } else { "it does not answer" };
            table.add_row([name, stored, UNKNOWN, UNKNOWN, UNKNOWN, why]);
        }
        for usage in status.uses.iter().filter(|usage| usage.by != Use::WARNING) {
            let applied = usage.stamp.as_deref().unwrap_or("nothing");
            let why = or_unknown(usage.why.as_deref());
            table.add_row([name, stored, applied, &usage.by, &usage.at, why]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_table_shows_stored_and_applied_stamps() {
        let statuses: Vec<NodeApplyStatus> = serde_json::from_value(json!([
            {"name": "pve-1", "id": "01", "answered": true, "stamp": "s2", "uses": [
                {"by": "mirror", "at": "/run/x", "stamp": "s1", "why": "the disk is full"}]},
            {"name": "pve-2", "id": "02", "answered": true, "stamp": "s2", "uses": []},
            {"name": "pve-3", "id": "03", "answered": false, "stamp": null, "uses": []},
        ]))
        .unwrap();
        let expected = "\
NAME   STORED  APPLIED  USED BY  WHERE   WHY
pve-1  s2      s1       mirror   /run/x  the disk is full
pve-2  s2      -        -        -       -
pve-3  -       -        -        -       it does not answer
";
        assert_eq!(apply_status_table(&statuses).to_string(), expected);
        assert!(!statuses[0].is_in_force() && statuses[1].is_in_force());
    }

    #[test]
    fn node_that_only_stores_a_document_does_not_hide_its_failure() {
        let summary = |why: Option<&str>| {
            let statuses = json!([
                {"name": "pve-1", "id": "01", "answered": true, "stamp": "s2", "uses": [
                    {"by": "network", "at": "vmbr0", "stamp": "s2", "why": why}]},
                {"name": "pve-2", "id": "02", "answered": true, "stamp": "s2", "uses": []},
            ]);
            summarize(&serde_json::from_value::<Vec<NodeApplyStatus>>(statuses).unwrap())
        };
        assert_eq!(
            summary(Some("eth0 is in use")),
            "applied on 0 of 1 nodes; it is not used on 1 more"
        );
        assert_eq!(summary(None), "applied on 2 of 2 nodes; it is not used on 1 of them");
    }
}
