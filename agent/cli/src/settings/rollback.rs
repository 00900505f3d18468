//! The `settings revert --all` and `settings verify` commands, which roll back all settings to an
//! earlier time and check the signatures of the history.

use peerage_api::audit::LostField;
use peerage_api::rollback::{
    RevertSettings, RollbackOutcome, Verified, VerifyHistory, WrongChange,
};
use peerage_api::{ApiError, ErrorCode};

use super::super::text::{count, one_line};
use super::audit::describe_revert;
use super::{CliResult, Client, Console, check_wait, lag};

pub(super) async fn roll_back(
    request: &RevertSettings,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let went = lag::with_replication_progress(client.call(request), client, console).await?;
    if console.wants_json() {
        console.json(&went)?;
    } else {
        let RollbackOutcome { documents, lost, dry_run, .. } = &went;
        documents.iter().for_each(|back| console.info(one_line(&describe_revert(back))));
        for LostField { path, field } in lost {
            console.info(one_line(&format!(
                "{path}: {field} is unchanged: its value at that time is no longer stored"
            )));
        }
        let all = count(documents.len() as u64, "document");
        console.info(match dry_run {
            true => format!("{all} would be rolled back; nothing was written"),
            false => format!("{all} rolled back"),
        });
    }
    if went.dry_run {
        return Ok(());
    }
    super::approve::warn_of_all_pending(client, console).await;
    check_wait("the rollback", &went.wait)
}

/// Asks the agent to verify the signature of every settings change that it stores, and prints the
/// result.
pub(super) async fn verify(client: &Client, console: &mut Console) -> CliResult {
    let verified =
        console.with_progress("checking signatures", client.call(&VerifyHistory {})).await?;
    let Verified { changes, nodes, wrong } = &verified;
    if console.wants_json() {
        console.json(&verified)?;
    }
    for WrongChange { path, stamp, writer, why } in wrong {
        console.info(one_line(&format!("{path}, change {stamp} by {writer}: {why}")));
    }
    let (changes, nodes) = (count(*changes as u64, "change"), count(*nodes as u64, "node"));
    let Some(first) = wrong.first() else {
        console.info(format_args!("{changes} by {nodes}: all signatures are valid"));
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
