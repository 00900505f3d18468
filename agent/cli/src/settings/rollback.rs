//! The `settings revert --all` and `settings verify` commands, which roll back all settings to an
//! earlier time and check the signatures of the history.

use peerage_api::settings::audit::LostField;
use peerage_api::settings::rollback::{
    RevertSettings, RollbackOutcome, Verified, VerifyHistory, WrongChange,
};
use peerage_api::{ApiError, ErrorCode};

use super::audit::describe_revert;
use super::{CliResult, Client, Console, check_replication_reached, lag};
use crate::output::text::{format_count, to_single_line};

pub(super) async fn roll_back_settings(
    request: &RevertSettings,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let outcome = lag::with_replication_progress(client.call(request), client, console).await?;
    if console.wants_json() {
        console.print_json(&outcome)?;
    } else {
        let RollbackOutcome { documents, dry_run, .. } = &outcome;
        for document in documents {
            console.print_info(to_single_line(&describe_revert(document)));
        }
        let all = format_count(documents.len() as u64, "document");
        console.print_info(match dry_run {
            true => format!("{all} would be rolled back; nothing was written"),
            false => format!("{all} rolled back"),
        });
    }
    for LostField { path, field } in &outcome.lost {
        console.warn(to_single_line(&format!(
            "{path}: {field} is unchanged: its value at that time is no longer stored"
        )));
    }
    if outcome.dry_run {
        return Ok(());
    }
    super::approve::warn_of_all_pending_approvals(client, console).await;
    check_replication_reached("the rollback", &outcome.wait)
}

/// Asks the agent to verify the signature of every settings change that it stores, and prints the
/// result.
pub(super) async fn verify_signatures(client: &Client, console: &mut Console) -> CliResult {
    let verified =
        console.with_progress("checking signatures", client.call(&VerifyHistory {})).await?;
    let Verified { changes, nodes, wrong } = &verified;
    if console.wants_json() {
        console.print_json(&verified)?;
    }
    for WrongChange { path, stamp, writer, why } in wrong {
        console.print_info(to_single_line(&format!("{path}, change {stamp} by {writer}: {why}")));
    }
    let changes = format_count(*changes as u64, "change");
    let nodes = format_count(*nodes as u64, "node");
    let Some(first) = wrong.first() else {
        console.print_info(format_args!("{changes} by {nodes}: all signatures are valid"));
        return Ok(());
    };
    let message = format!(
        "some of {changes} have no valid signature of a member; the first is in {}",
        first.path
    );
    let hint =
        "`peerage settings history --by NODE` shows what a node wrote, and `revert` reverts it";
    Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into())
}
