//! `settings history --by` and `settings revert --by`: the audit log of one node.

use peerage_api::deeds::{
    Deed, DeedKind, DocumentBack, ListDeeds, LostField, RevertDeeds, TakenBack,
};
use peerage_api::{ApiError, ErrorCode};

use super::super::table::Table;
use super::super::text::{change, count, one_line, or_unknown};
use super::{Client, Console, Outcome, lag, reached};

pub(super) async fn list(request: ListDeeds, client: &Client, console: &mut Console) -> Outcome {
    let deeds = console.attend("asking", client.call(&request)).await?;
    if console.wants_json() {
        return console.json(&deeds);
    }
    if deeds.is_empty() {
        console.say(format_args!("no changes signed by {} are stored", request.node));
        return Ok(());
    }
    console.table(&table(&deeds))?;
    console.say(format_args!(
        "to revert its changes to the settings: peerage settings revert --by {} --since TIME",
        request.node
    ));
    Ok(())
}

fn table(deeds: &[Deed]) -> Table {
    let mut table = Table::new(&["AT", "ACTOR", "CURRENT", "CHANGE", "REVERT WITH"]);
    for deed in deeds {
        let Deed { change: wrote, path, .. } = deed;
        let did = match deed.kind {
            DeedKind::Settings => {
                let wrote = change(&wrote.set, &wrote.unset, wrote.removed);
                one_line(&format!("{path}: {wrote}"))
            }
            _ => one_line(&deed.message),
        };
        let holds = if deed.current { "yes" } else { "no" };
        table.row([&*deed.at, &deed.actor, holds, &did, or_unknown(deed.command.as_deref())]);
    }
    table
}

pub(super) async fn take_back(
    request: &RevertDeeds,
    client: &Client,
    console: &mut Console,
) -> Outcome {
    let taken = lag::attend(client.call(request), client, console).await?;
    if console.wants_json() {
        console.json(&taken)?;
    } else {
        told(&taken).iter().for_each(|line| console.say(one_line(line)));
    }
    if taken.dry_run {
        return Ok(());
    }
    super::approve::warn_of_all_pending(client, console).await;
    reached("the revert", &taken.wait)?;
    match taken.lost.len() {
        0 => Ok(()),
        lost => {
            let lost = count(lost as u64, "field");
            let message = format!("{lost} could not be reverted: see above");
            let hint = "set them by hand: `peerage settings set PATH FIELD=VALUE`";
            Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into())
        }
    }
}

/// Describes the revert of one document in one line.
pub(super) fn as_before(DocumentBack { path, set, unset }: &DocumentBack) -> String {
    let back = (!set.is_empty()).then(|| format!("{} restored", set.join(", ")));
    let gone = (!unset.is_empty()).then(|| format!("{} unset", unset.join(", ")));
    let what: Vec<_> = back.into_iter().chain(gone).collect();
    format!("{path}: {}", what.join("; "))
}

/// Describes a revert: one line per item, then a summary.
fn told(taken: &TakenBack) -> Vec<String> {
    let TakenBack { node, documents, lost, invites, members, commits, dry_run, .. } = taken;
    let name = &node.name;
    let mut lines = Vec::new();
    lines.extend(documents.iter().map(as_before));
    for LostField { path, field } in lost {
        lines.push(format!(
            "{path}: {field} stays as {name} wrote it: the previous value is no longer stored"
        ));
    }
    for id in invites {
        lines.push(format!("invitation {id}: revoked"));
    }
    for member in members {
        lines.push(format!("{name} admitted {member}, which is still a member: peerage remove {member}"));
    }
    let all = count(documents.len() as u64, "document");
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
    fn what_was_taken_back_is_told_by_name_and_what_was_not_too() {
        let wait: WaitOutcome = serde_json::from_value(json!({
            "wanted": "local", "reached": 1, "of": 3, "met": true, "missing": [], "reasons": []
        }))
        .unwrap();
        let texts = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let taken = TakenBack {
            node: Named { name: "pve-3".into(), id: "00".into() },
            documents: vec![DocumentBack {
                path: "dns/lan".into(),
                set: texts(&["server"]),
                unset: texts(&["mirror", "port"]),
            }],
            lost: vec![LostField { path: "dns/lan".into(), field: "zone".into() }],
            invites: texts(&["0badcafe"]),
            members: texts(&["pve-9"]),
            commits: 1,
            dry_run: false,
            wait,
        };
        let expected = [
            "dns/lan: server restored; mirror, port unset",
            "dns/lan: zone stays as pve-3 wrote it: the previous value is no longer stored",
            "invitation 0badcafe: revoked",
            "pve-3 admitted pve-9, which is still a member: peerage remove pve-9",
            "1 document reverted",
        ];
        assert_eq!(told(&taken), expected);
    }
}
